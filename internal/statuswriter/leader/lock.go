package leader

import (
	"context"
	"sync"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/wake"
)

// AcquireLock waits until this process has the Lease, or until ctx ends. It keeps the Lease until done is called. If
// the Lease may not be read or created, as with older manifests, AwaitTurn returns that error. done is never nil.
func (e Election) AcquireLock(ctx context.Context) (done func(), err error) {
	for leases := NewLeaseClient(e.Client).Leases(e.Lease.Namespace); ; {
		if _, err = leases.Get(ctx, e.Lease.Name, metav1.GetOptions{}); apierrors.IsNotFound(err) {
			_, err = leases.Create(ctx, &coordinationv1.Lease{
				ObjectMeta: metav1.ObjectMeta{Namespace: e.Lease.Namespace, Name: e.Lease.Name}}, metav1.CreateOptions{})
		}
		if err == nil {
			break
		}
		if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) || wake.Sleep(ctx, retryPeriod) != nil {
			return func() {}, err
		}
	}

	electionCtx, resign := context.WithCancel(context.WithoutCancel(ctx))
	won, win := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		defer win()
		_ = e.Run(electionCtx, func(leading context.Context) { win(); <-leading.Done() }) // it only fails for wrong times
	})

	<-won.Done()
	return func() { resign(); running.Wait() }, nil
}
