package controllers

import (
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	informers "k8s.io/client-go/informers/coordination/v1"
	listers "k8s.io/client-go/listers/coordination/v1"
)

// monotonicLeaseInformer protects the node lifecycle controller from a clock that is set back. The controller ignores a
// Lease renewal whose time is not later than the previous one, so all Nodes would become unreachable. This informer
// replaces the renewal times with a counter, which works because the controller only compares them.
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

// Get returns a Node's Lease, with RenewTime replaced by the number of renewals so far.
func (g monotonicLeaseGetter) Get(name string) (*coordinationv1.Lease, error) {
	var synthetic coordinationv1.Lease
	lease, err := g.LeaseNamespaceLister.Get(name)
	if err == nil { // without a Lease, isNodeAlive can still count as a renewal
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
