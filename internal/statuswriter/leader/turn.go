package leader

import (
	"context"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/wake"
)

// AwaitTurn waits until this process has the Lease, or until ctx ends. It keeps the Lease until done is called. If the
// Lease is missing or forbidden, as with manifests from before it, AwaitTurn returns that error. done is never nil.
func (e Election) AwaitTurn(ctx context.Context) (done func(), err error) {
	for {
		_, err = e.Client.CoordinationV1().Leases(e.Lease.Namespace).Get(ctx, e.Lease.Name, metav1.GetOptions{})
		if err == nil {
			break
		}
		if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) || wake.Sleep(ctx, retryPeriod) != nil {
			return func() {}, err
		}
	}
	standing, resign := context.WithCancel(context.WithoutCancel(ctx))
	won, win := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		defer win()
		_ = e.Run(standing, func(leading context.Context) { win(); <-leading.Done() }) // it only fails for wrong times
	})
	<-won.Done()
	return func() { resign(); running.Wait() }, nil
}
