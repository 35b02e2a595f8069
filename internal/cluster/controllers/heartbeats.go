package controllers

import (
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	informers "k8s.io/client-go/informers/coordination/v1"
	listers "k8s.io/client-go/listers/coordination/v1"
)

// monotonicLeaseInformer gives the node lifecycle controller Leases whose renewal times never decrease. The controller
// counts a renewal only if its time is later than all earlier ones, so setting the clock back would make every Node
// unreachable. The controller only compares these times, so they can be synthetic.
type monotonicLeaseInformer struct {
	informers.LeaseInformer
	renewals *renewalCounter
}

func (h monotonicLeaseInformer) Lister() listers.LeaseLister {
	return monotonicLeaseLister{h.LeaseInformer.Lister(), h.renewals}
}

type monotonicLeaseLister struct {
	listers.LeaseLister
	renewals *renewalCounter
}

func (l monotonicLeaseLister) Leases(namespace string) listers.LeaseNamespaceLister {
	return monotonicLeaseGetter{l.LeaseLister.Leases(namespace), l.renewals}
}

type monotonicLeaseGetter struct {
	listers.LeaseNamespaceLister
	renewals *renewalCounter
}

// Get returns the Lease with a synthetic renewal time that is derived from the number of renewals.
func (g monotonicLeaseGetter) Get(name string) (*coordinationv1.Lease, error) {
	var synthetic coordinationv1.Lease
	lease, err := g.LeaseNamespaceLister.Get(name)
	if err == nil { // continue without a Lease too, because its Node may be known to be alive
		synthetic = *lease
	}

	count := g.renewals.observe(name, synthetic.ResourceVersion)
	if count == 0 {
		return lease, err
	}

	synthetic.Spec.RenewTime = &metav1.MicroTime{Time: time.UnixMicro(count)}
	return &synthetic, nil
}

// renewalCounter counts the Lease renewals of each Node.
type renewalCounter struct {
	isNodeAlive  func(name string) bool // Config.IsNodeAlive
	overdueAfter time.Duration          // how old a renewal must be before isNodeAlive is called

	mu         sync.Mutex
	lastByNode map[string]renewal
}

type renewal struct {
	count           int64
	resourceVersion string // the Lease's version; empty if there is no Lease
	renewedAt       time.Time
}

// observe returns the number of renewals of a Node. It counts one more if the Lease has a new resource version, or if
// the Lease is overdue but the Node is known to be alive.
func (r *renewalCounter) observe(name, version string) int64 {
	r.mu.Lock()
	last := r.lastByNode[name]
	r.mu.Unlock()

	renewed := version != "" && version != last.resourceVersion
	if renewed || (r.isNodeAlive != nil && time.Since(last.renewedAt) > r.overdueAfter && r.isNodeAlive(name)) {
		last = renewal{count: last.count + 1, resourceVersion: version, renewedAt: time.Now()}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.lastByNode[name] = last
	}
	return last.count
}
