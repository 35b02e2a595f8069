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

// A run that cannot renew its Lease stops before another run takes the Lease.
const (
	leaseRenewInterval = 2 * time.Second
	leaseRenewDeadline = 20 * time.Second
	leaseDuration      = 30 * time.Second
)

// migrationLock is the Lease that keeps other runs away.
type migrationLock struct{ *env }

// acquireAndRenew holds the lock until unlock is called. The context ends if the lock is lost.
func (l migrationLock) acquireAndRenew(ctx context.Context) (_ context.Context, unlock func(), err error) {
	host, _ := os.Hostname()
	holder := fmt.Sprintf("process %d on %s (%s)", os.Getpid(), host, rand.String(5))
	if err := l.acquireLease(ctx, holder); err != nil {
		return nil, nil, err
	}

	lockedCtx, cancelLocked := context.WithCancelCause(ctx)
	// The Lease is renewed after an interruption too, while the nodes in progress are finished.
	renewCtx, stopRenewing := context.WithCancel(context.WithoutCancel(ctx))
	renewDone := make(chan struct{})
	go func() { // ends with unlock
		defer close(renewDone)
		cancelLocked(l.renewLease(renewCtx, holder))
	}()

	return lockedCtx, func() {
		stopRenewing()
		<-renewDone
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaseRenewDeadline)
		defer cancel()
		api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
		if lease, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{}); err == nil && leaseHolder(lease) == holder {
			_ = api.Delete(ctx, lease.Name, *metav1.NewRVDeletionPrecondition(lease.ResourceVersion)) // or it expires
		}
	}, nil
}

func leaseHolder(lease *coordinationv1.Lease) string { return ptr.Deref(lease.Spec.HolderIdentity, "") }

// acquireLease takes the Lease. It watches whether one that exists is renewed, because the clocks of two users can differ.
func (l migrationLock) acquireLease(ctx context.Context, holder string) error {
	api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
	spec := coordinationv1.LeaseSpec{HolderIdentity: &holder, RenewTime: ptr.To(metav1.NowMicro())}
	var firstSeen *coordinationv1.Lease
	for start := time.Now(); ; {
		lease, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
			lease = &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: preflight.JournalName}, Spec: spec}
			if _, err = api.Create(ctx, lease, metav1.CreateOptions{}); err == nil {
				return nil
			}
		case err != nil:
		case firstSeen == nil:
			firstSeen = lease
			start = time.Now()
			l.logf("%s holds the lock; waiting up to %s to see whether it still runs", leaseHolder(lease), leaseDuration)
		case leaseHolder(lease) != leaseHolder(firstSeen) || !lease.Spec.RenewTime.Equal(firstSeen.Spec.RenewTime):
			return fmt.Errorf("another migration is in progress, run by %s; wait until it has finished", leaseHolder(lease))
		case time.Since(start) >= leaseDuration:
			lease.Spec = spec
			if _, err = api.Update(ctx, lease, metav1.UpdateOptions{}); err == nil {
				return nil
			}
		}

		if err != nil && !apierrors.IsAlreadyExists(err) && !apierrors.IsConflict(err) {
			return fmt.Errorf("take the Lease %s/%s: %w", preflight.SystemNamespace, preflight.JournalName, err)
		}
		if err := wake.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// renewLease keeps the Lease until ctx ends, and returns why it has stopped.
func (l migrationLock) renewLease(ctx context.Context, holder string) error {
	api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
	for deadline := time.Now().Add(leaseRenewDeadline); wake.Sleep(ctx, leaseRenewInterval) == nil; {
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
	return nil
}
