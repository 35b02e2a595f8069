package apiserver

import (
	"context"
	"time"

	networkinginformers "k8s.io/client-go/informers/networking/v1"
	"k8s.io/client-go/tools/cache"
	ipallocatorcontroller "k8s.io/kubernetes/pkg/registry/core/service/ipallocator/controller"
)

// clusterIPRepairInterval is how often leaked ClusterIPs are searched for. It is upstream's value.
const clusterIPRepairInterval = 3 * time.Minute

// repairClusterIPs starts the loop that releases ClusterIPs whose Service was never created because of a crash. The
// loop runs until ctx ends. Call this before the informers start, because it registers new ones.
func (s *Server) repairClusterIPs(ctx context.Context) {
	networking := s.informers.Networking().V1()
	repair := ipallocatorcontroller.NewRepairIPAddress(clusterIPRepairInterval, s.client,
		s.informers.Core().V1().Services(),
		networking.ServiceCIDRs(), delayedIPAddresses{networking.IPAddresses()})
	stop := make(chan struct{}) // upstream's signature does not accept the receive-only ctx.Done()
	context.AfterFunc(ctx, func() { close(stop) })
	s.running.Go(func() { repair.RunUntil(func() {}, stop) })
}

// serviceCreationDelay is how long the repair loop ignores a new IPAddress, so that its Service can be stored first.
// The delay is harmless, because upstream never releases an address that is less than a minute old.
const serviceCreationDelay = 10 * time.Second

// delayedIPAddresses is an informer that reports a new IPAddress only after serviceCreationDelay. This saves memory.
// The repair loop would otherwise see most addresses before their Services, and put them into a retry queue that never
// shrinks.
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
