package controllers

import (
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	informers "k8s.io/client-go/informers/coordination/v1"
	listers "k8s.io/client-go/listers/coordination/v1"
)

// heartbeatInformer shows Leases to the node controller with renewal times that never go back. The controller counts only a
// renewal whose time is later than all before, so a clock that is set back would make every Node unreachable. It uses
// these times for nothing else.
type heartbeatInformer struct {
	informers.LeaseInformer
	renewals *renewalCounter
}

func (h heartbeatInformer) Lister() listers.LeaseLister {
	return heartbeatLister{h.LeaseInformer.Lister(), h.renewals}
}

type heartbeatLister struct {
	listers.LeaseLister
	renewals *renewalCounter
}

func (l heartbeatLister) Leases(namespace string) listers.LeaseNamespaceLister {
	return heartbeatGetter{l.LeaseLister.Leases(namespace), l.renewals}
}

type heartbeatGetter struct {
	listers.LeaseNamespaceLister
	renewals *renewalCounter
}

// Get returns a Lease whose renewal time is made from the number of renewals.
func (g heartbeatGetter) Get(name string) (*coordinationv1.Lease, error) {
	var ordered coordinationv1.Lease
	lease, err := g.LeaseNamespaceLister.Get(name)
	if err == nil { // the first Lease may be late too
		ordered = *lease
	}
	count := g.renewals.observe(name, ordered.ResourceVersion)
	if count == 0 {
		return lease, err
	}
	ordered.Spec.RenewTime = &metav1.MicroTime{Time: time.UnixMicro(count)}
	return &ordered, nil
}

// renewalCounter counts the signs of life of each Node.
type renewalCounter struct {
	isNodeAlive  func(name string) bool // Config.IsNodeAlive
	overdueAfter time.Duration          // after which alive is asked

	mu         sync.Mutex
	lastByNode map[string]renewal
}

type renewal struct {
	count           int64
	resourceVersion string // of the Lease; empty without one
	renewedAt       time.Time
}

func (r *renewalCounter) observe(name, version string) int64 {
	r.mu.Lock()
	last := r.lastByNode[name]
	r.mu.Unlock()
	renewed := version != "" && version != last.resourceVersion
	if renewed || (r.isNodeAlive != nil && time.Since(last.renewedAt) > r.overdueAfter && r.isNodeAlive(name)) {
		last = renewal{last.count + 1, version, time.Now()}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.lastByNode[name] = last
	}
	return last.count
}
