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
	renewEvery  = 2 * time.Second
	giveUpAfter = 20 * time.Second
	takeAfter   = 30 * time.Second
)

// lock is the Lease that keeps other runs away.
type lock struct{ *env }

// take holds the lock until unlock is called. The context ends if the lock is lost.
func (l lock) take(ctx context.Context) (_ context.Context, unlock func(), err error) {
	host, _ := os.Hostname()
	holder := fmt.Sprintf("process %d on %s (%s)", os.Getpid(), host, rand.String(5))
	if err := l.acquire(ctx, holder); err != nil {
		return nil, nil, err
	}

	locked, lose := context.WithCancelCause(ctx)
	// The Lease is renewed after an interruption too, while the nodes in progress are finished.
	renewing, stop := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan struct{})
	go func() { // ends with unlock
		defer close(ended)
		lose(l.renew(renewing, holder))
	}()

	return locked, func() {
		stop()
		<-ended
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), giveUpAfter)
		defer cancel()
		api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
		if lease, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{}); err == nil && holderOf(lease) == holder {
			_ = api.Delete(ctx, lease.Name, *metav1.NewRVDeletionPrecondition(lease.ResourceVersion)) // or it expires
		}
	}, nil
}

func holderOf(lease *coordinationv1.Lease) string { return ptr.Deref(lease.Spec.HolderIdentity, "") }

// acquire takes the Lease. It watches whether one that exists is renewed, because the clocks of two users can differ.
func (l lock) acquire(ctx context.Context, holder string) error {
	api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
	own := coordinationv1.LeaseSpec{HolderIdentity: &holder, RenewTime: ptr.To(metav1.NowMicro())}
	var first *coordinationv1.Lease
	for start := time.Now(); ; {
		lease, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
			lease = &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: preflight.JournalName}, Spec: own}
			if _, err = api.Create(ctx, lease, metav1.CreateOptions{}); err == nil {
				return nil
			}
		case err != nil:
		case first == nil:
			first = lease
			start = time.Now()
			l.say("%s holds the lock; waiting up to %s to see whether it still runs", holderOf(lease), takeAfter)
		case holderOf(lease) != holderOf(first) || !lease.Spec.RenewTime.Equal(first.Spec.RenewTime):
			return fmt.Errorf("another migration is in progress, run by %s; wait until it has finished", holderOf(lease))
		case time.Since(start) >= takeAfter:
			lease.Spec = own
			if _, err = api.Update(ctx, lease, metav1.UpdateOptions{}); err == nil {
				return nil
			}
		}

		if err != nil && !apierrors.IsAlreadyExists(err) && !apierrors.IsConflict(err) {
			return fmt.Errorf("take the Lease %s/%s: %w", preflight.SystemNamespace, preflight.JournalName, err)
		}
		if err := wake.Sleep(ctx, pollEvery); err != nil {
			return err
		}
	}
}

// renew keeps the Lease until ctx ends, and returns why it has stopped.
func (l lock) renew(ctx context.Context, holder string) error {
	api := l.Client.CoordinationV1().Leases(preflight.SystemNamespace)
	for deadline := time.Now().Add(giveUpAfter); wake.Sleep(ctx, renewEvery) == nil; {
		attempt, cancel := context.WithDeadline(ctx, deadline)
		now := metav1.NowMicro()
		lease, err := api.Get(attempt, preflight.JournalName, metav1.GetOptions{})
		lost := apierrors.IsNotFound(err) || (err == nil && holderOf(lease) != holder)
		if err == nil && !lost {
			lease.Spec.RenewTime = &now
			_, err = api.Update(attempt, lease, metav1.UpdateOptions{})
		}

		cancel()
		switch {
		case lost:
			return errors.New("another run has taken the lock")
		case err == nil:
			deadline = now.Add(giveUpAfter)
		case !time.Now().Before(deadline):
			return fmt.Errorf("renew the lock: %w", err)
		}
	}
	return nil
}
