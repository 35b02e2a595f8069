package leader

import (
	"context"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// AwaitTurn waits until this process has the Lease, or until ctx ends. It keeps the Lease until done is called. If the
// Lease cannot be read, as with manifests from before it, AwaitTurn returns the error at once. done is never nil.
func (e Election) AwaitTurn(ctx context.Context) (done func(), err error) {
	_, err = e.Client.CoordinationV1().Leases(e.Lease.Namespace).Get(ctx, e.Lease.Name, metav1.GetOptions{})
	if err != nil {
		return func() {}, err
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
