package cutover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/preflight"
	"minato/internal/sys/wake"
)

// Timing of the lock's Lease. The renew deadline is shorter than the duration, so a run that cannot renew its Lease
// stops before another run can take it over.
const (
	leaseRenewInterval = 2 * time.Second
	leaseRenewDeadline = 20 * time.Second
	leaseDuration      = 30 * time.Second
)

// migrationLock is a Lease that prevents concurrent migrations.
type migrationLock struct{ *env }

// acquireAndRenew acquires the lock, and keeps renewing it until unlock is called. The returned context is canceled if
// the lock is lost.
func (l migrationLock) acquireAndRenew(ctx context.Context) (_ context.Context, unlock func(), err error) {
	host, _ := os.Hostname()
	holder := fmt.Sprintf("process %d on %s (%s)", os.Getpid(), host, rand.String(5))
	if err := l.acquireLease(ctx, holder); err != nil {
		return nil, nil, err
	}

	lockedCtx, cancelLocked := context.WithCancelCause(ctx)

	// Keep renewing after ctx is canceled, because an interrupted run still finishes the nodes that it is working on.
	renewCtx, stopRenewing := context.WithCancel(context.WithoutCancel(ctx))
	renewDone := make(chan struct{})
	go func() { // exits when unlock is called
		defer close(renewDone)
		cancelLocked(l.renewLease(renewCtx, holder))
	}()

	unlock = func() {
		stopRenewing()
		<-renewDone
		l.releaseLease(ctx, holder)
	}
	return lockedCtx, unlock, nil
}

// releaseLease deletes the Lease if holder still holds it, even if ctx is canceled. Errors are ignored, because the
// Lease expires anyway.
func (l migrationLock) releaseLease(ctx context.Context, holder string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaseRenewDeadline)
	defer cancel()

	api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
	lease, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{})
	if err == nil && leaseHolder(lease) == holder {
		_ = api.Delete(ctx, lease.Name, *metav1.NewRVDeletionPrecondition(lease.ResourceVersion))
	}
}

func leaseHolder(lease *coordinationv1.Lease) string { return ptr.Deref(lease.Spec.HolderIdentity, "") }

// acquireLease creates the Lease, or takes over a Lease that nobody renews for leaseDuration. It waits that long
// instead of comparing the renewal time with the local clock, because the holder's clock may differ.
func (l migrationLock) acquireLease(ctx context.Context, holder string) error {
	api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
	spec := coordinationv1.LeaseSpec{HolderIdentity: &holder, RenewTime: ptr.To(metav1.NowMicro())}

	var firstSeen *coordinationv1.Lease
	start := time.Now()
	for {
		lease, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
			lease = &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: preflight.JournalName}, Spec: spec}
			if _, err = api.Create(ctx, lease, metav1.CreateOptions{}); err == nil {
				return nil
			}
		case err != nil: // handled below
		// Somebody holds the Lease. Remember its state, to see whether it gets renewed.
		case firstSeen == nil:
			firstSeen = lease
			start = time.Now()
			l.logf("%s holds the lock; waiting up to %s to see whether it still runs", leaseHolder(lease), leaseDuration)
		// The Lease has changed, so its holder is alive.
		case leaseHolder(lease) != leaseHolder(firstSeen) || !lease.Spec.RenewTime.Equal(firstSeen.Spec.RenewTime):
			return fmt.Errorf("another migration is in progress, run by %s; wait until it has finished", leaseHolder(lease))
		// The Lease was not renewed in time, so take it over.
		case time.Since(start) >= leaseDuration:
			lease.Spec = spec
			if _, err = api.Update(ctx, lease, metav1.UpdateOptions{}); err == nil {
				return nil
			}
		}

		// AlreadyExists and Conflict mean that another run wrote first, so look again.
		if err != nil && !apierrors.IsAlreadyExists(err) && !apierrors.IsConflict(err) {
			return fmt.Errorf("take the Lease %s/%s: %w", preflight.SystemNamespace, preflight.JournalName, err)
		}
		if err := wake.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// renewLease renews the Lease until ctx is canceled. It returns an error if the Lease is lost or cannot be renewed
// within leaseRenewDeadline.
func (l migrationLock) renewLease(ctx context.Context, holder string) error {
	api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
	deadline := time.Now().Add(leaseRenewDeadline)
	for {
		if err := wake.Sleep(ctx, leaseRenewInterval); err != nil {
			return nil
		}

		attemptCtx, cancel := context.WithDeadline(ctx, deadline)
		now := metav1.NowMicro()
		lease, err := api.Get(attemptCtx, preflight.JournalName, metav1.GetOptions{})
		lost := apierrors.IsNotFound(err) || (err == nil && leaseHolder(lease) != holder)
		if err == nil && !lost {
			lease.Spec.RenewTime = &now
			_, err = api.Update(attemptCtx, lease, metav1.UpdateOptions{})
		}
		cancel()

		switch {
		case lost:
			return errors.New("another run has taken the lock")
		case err == nil:
			deadline = now.Add(leaseRenewDeadline)
		case !time.Now().Before(deadline):
			return fmt.Errorf("renew the lock: %w", err)
		}
	}
}
