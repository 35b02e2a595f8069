package controllers

import (
	"strconv"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	informers "k8s.io/client-go/informers/coordination/v1"
	listers "k8s.io/client-go/listers/coordination/v1"
)

// heartbeats shows Leases to the node controller with renewal times that never go back. The controller counts only a
// renewal whose time is later than all before, so a clock that is set back would make every Node unreachable. It uses
// these times for nothing else.
type heartbeats struct{ informers.LeaseInformer }

func (h heartbeats) Lister() listers.LeaseLister { return heartbeatLister{h.LeaseInformer.Lister()} }

type heartbeatLister struct{ listers.LeaseLister }

func (l heartbeatLister) Leases(namespace string) listers.LeaseNamespaceLister {
	return heartbeatGetter{l.LeaseLister.Leases(namespace)}
}

type heartbeatGetter struct{ listers.LeaseNamespaceLister }

// Get returns a Lease whose renewal time is made from its resourceVersion, which grows with every renewal.
func (g heartbeatGetter) Get(name string) (*coordinationv1.Lease, error) {
	lease, err := g.LeaseNamespaceLister.Get(name)
	if err != nil {
		return nil, err
	}
	version, err := strconv.ParseInt(lease.ResourceVersion, 10, 64)
	if err != nil {
		return nil, err
	}
	ordered := *lease
	ordered.Spec.RenewTime = &metav1.MicroTime{Time: time.UnixMicro(version)}
	return &ordered, nil
}
