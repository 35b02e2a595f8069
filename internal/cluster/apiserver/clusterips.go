package apiserver

import (
	"context"
	"time"

	networkinginformers "k8s.io/client-go/informers/networking/v1"
	"k8s.io/client-go/tools/cache"
	ipallocatorcontroller "k8s.io/kubernetes/pkg/registry/core/service/ipallocator/controller"
)

// clusterIPRepairInterval is the same as upstream's.
const clusterIPRepairInterval = 3 * time.Minute

// repairClusterIPs releases addresses whose Service was never created because of a crash. It runs until ctx ends. Call
// it before the informers start, because it registers some of its own.
func (s *Server) repairClusterIPs(ctx context.Context) {
	networking := s.informers.Networking().V1()
	repair := ipallocatorcontroller.NewRepairIPAddress(clusterIPRepairInterval, s.client, s.informers.Core().V1().Services(),
		networking.ServiceCIDRs(), delayedIPAddresses{networking.IPAddresses()})
	stop := make(chan struct{}) // upstream's signature does not accept the receive-only ctx.Done()
	context.AfterFunc(ctx, func() { close(stop) })
	s.running.Go(func() { repair.RunUntil(func() {}, stop) })
}

// serviceCreationDelay is ample time for a Service to be stored after its IPAddress. Upstream releases no address in
// its first minute anyway.
const serviceCreationDelay = 10 * time.Second

// delayedIPAddresses reports a new IPAddress only after serviceCreationDelay. Otherwise the repair loop would put
// nearly every address into its delaying queue. That queue never shrinks, and each leftover entry pins a page of the
// heap.
type delayedIPAddresses struct {
	networkinginformers.IPAddressInformer
}

func (a delayedIPAddresses) Informer() cache.SharedIndexInformer {
	return delayedAddInformer{a.IPAddressInformer.Informer()}
}

type delayedAddInformer struct{ cache.SharedIndexInformer }

func (i delayedAddInformer) AddEventHandlerWithResyncPeriod(h cache.ResourceEventHandler,
	period time.Duration) (cache.ResourceEventHandlerRegistration, error) {
	return i.SharedIndexInformer.AddEventHandlerWithResyncPeriod(cache.ResourceEventHandlerDetailedFuncs{
		AddFunc:    func(o any, initial bool) { time.AfterFunc(serviceCreationDelay, func() { h.OnAdd(o, initial) }) },
		UpdateFunc: h.OnUpdate,
		DeleteFunc: h.OnDelete,
	}, period)
}
