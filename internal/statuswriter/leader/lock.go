package leader

import (
	"context"
	"sync"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/wake"
)

// AcquireLock blocks until this process holds the Lease or ctx is canceled, and keeps the Lease until done is called.
// It returns an error if the Lease cannot be read or created. done is never nil.
func (e Election) AcquireLock(ctx context.Context) (done func(), err error) {
	if err := e.ensureLeaseExists(ctx); err != nil {
		return func() {}, err
	}

	// The election must outlive ctx, because the Lease is held until done is called. The context won is canceled as soon
	// as the Lease is acquired, the election fails, or ctx is canceled.
	electionCtx, resign := context.WithCancel(context.WithoutCancel(ctx))
	won, win := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		defer win()
		_ = e.Run(electionCtx, func(leading context.Context) { // fails only for invalid durations
			win()
			<-leading.Done()
		})
	})

	<-won.Done()
	return func() {
		resign()
		running.Wait()
	}, nil
}

// ensureLeaseExists creates the Lease if it is missing. It retries until ctx is canceled, except after a NotFound or
// Forbidden error.
func (e Election) ensureLeaseExists(ctx context.Context) error {
	leases := NewLeaseClient(e.Client).Leases(e.Lease.Namespace)
	for {
		_, err := leases.Get(ctx, e.Lease.Name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Namespace: e.Lease.Namespace, Name: e.Lease.Name}}
			_, err = leases.Create(ctx, lease, metav1.CreateOptions{})
		}
		if err == nil || apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
			return err
		}

		if wake.Sleep(ctx, retryPeriod) != nil {
			return err
		}
	}
}
