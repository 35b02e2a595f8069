// Package gateway writes the objects that the Gateway API needs: the Service and EndpointSlices of each Gateway, and
// the status of all Gateway API kinds. For each class, one process runs a Writer.
//
// A Writer compares the desired state of each changed object with the snapshot. Only if they differ does it read the
// object from the API and write it back with that resource version. Gateways and classes have their own queue, so they
// never wait behind routes.
//
//	writer.go        finds the objects that a change affects
//	queue.go         reconciles them at a limited rate, and retries
//	proxyservice.go  the Service of a Gateway, which package proxyservice writes
//	targetports.go   its target ports
//	endpoints.go     its EndpointSlices
//	programmed.go    the Programmed conditions of a Gateway and its listeners
//	gateway.go       the status of Gateways and ListenerSets
//	routestatus.go   the status of routes and policies
//	cluster.go       support for running in Ingress pods and agents
//	class.go         the GatewayClass
//	patch.go         reads and writes a status
package gateway

import (
	"context"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/statuswriter"
	"minato/internal/sys/wake"
)

// Config configures a Writer. Only API and ListensOnTargetPort are required.
type Config struct {
	statuswriter.API
	// ListensOnTargetPort reports whether the proxy of a node listens on a target port. known is false while that proxy is
	// starting. If ProxyService is set, it is called with an empty node name, and reports on this process's proxy.
	ListensOnTargetPort func(node string, port uint16) (listening, known bool)
	Changed             <-chan struct{} // signals that a result of ListensOnTargetPort has changed
	// ProxyService is the Service that selects the proxy pods. It is unset if the proxies run on every node instead.
	ProxyService model.ServiceName
	// HasServiceProxy reports whether minato replaces kube-proxy, which TCP and UDP listeners need. A nil function counts
	// as true.
	HasServiceProxy func(*model.Snapshot) bool
	// LoadBalancerClass is the loadBalancerClass of new Services, unless ProxyService is of type LoadBalancer.
	LoadBalancerClass string
	// GatewayClass is the GatewayClass to create if it is missing. If it is empty, none is created.
	GatewayClass string
}

// coalesceDelay postpones a reconcile so that a burst of changes, such as to attachedRoutes, causes only one write.
const coalesceDelay = 250 * time.Millisecond

// Writer reconciles the Gateway API objects with the snapshots. Create it with New, and call Run only once.
type Writer struct {
	cfg                     Config
	gatewayQueue, bulkQueue *queue
	classes                 *classWriter
	services                *serviceReconciler // used only by the worker of gatewayQueue

	// These fields are used only by the goroutine that watches the snapshots.
	lastSnapshot    *model.Snapshot
	gatewayByObject map[model.ObjectRef]model.ObjectName // maps Gateway Services and ListenerSets to their Gateway

	mu                  sync.Mutex
	pendingListenerSets map[model.ObjectRef]*desiredStatus // the desired status of the ListenerSets in bulkQueue
}

// New returns a Writer. It does nothing until Run is called.
func New(cfg Config) *Writer {
	return &Writer{
		cfg:                 cfg,
		lastSnapshot:        model.EmptySnapshot(),
		gatewayByObject:     map[model.ObjectRef]model.ObjectName{},
		pendingListenerSets: map[model.ObjectRef]*desiredStatus{},
	}
}

// Run writes until ctx ends, and then returns nil.
func (w *Writer) Run(ctx context.Context) error {
	w.gatewayQueue = newQueue("gateways", w.cfg.API)
	w.bulkQueue = newQueue("routes", w.cfg.API)
	w.classes = &classWriter{cfg: w.cfg, queue: w.gatewayQueue, crdMissing: wake.New()}
	w.services = newServiceReconciler(w.cfg, w.gatewayQueue.limiter)

	var workers sync.WaitGroup
	defer workers.Wait()

	workers.Go(func() { w.gatewayQueue.run(ctx, 1, w.reconcile) })
	workers.Go(func() { w.bulkQueue.run(ctx, bulkWorkers, w.reconcile) })
	workers.Go(func() { w.classes.createClassOnceCRDExists(ctx) })
	workers.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-w.cfg.Changed:
				w.enqueueServedGateways(w.cfg.Source.Current())
			}
		}
	})

	return w.cfg.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		if s.GatewayAPI.Synced {
			w.enqueueGateways(s)
			w.enqueueStatuses(&w.lastSnapshot.GatewayAPI, &s.GatewayAPI)
			w.lastSnapshot = s
		}
		return 0
	})
}

func (w *Writer) reconcile(ctx context.Context, ref model.ObjectRef) error {
	s := w.cfg.Source.Current()
	switch ref.Kind {
	case model.KindGatewayClass:
		return w.classes.reconcile(ctx, &s.GatewayAPI, ref)
	case model.KindGateway:
		return w.reconcileGateway(ctx, s, ref.ObjectName)
	case model.KindListenerSet:
		return w.reconcileListenerSet(ctx, &s.GatewayAPI, ref)
	case model.KindBackendTLSPolicy:
		return w.reconcilePolicy(ctx, &s.GatewayAPI, ref)
	}
	return w.reconcileRoute(ctx, &s.GatewayAPI, ref)
}

func gatewayRef(n model.ObjectName) model.ObjectRef {
	return model.ObjectRef{Kind: model.KindGateway, ObjectName: n}
}

func classRef(name string) model.ObjectRef {
	return model.ObjectRef{Kind: model.KindGatewayClass, ObjectName: model.ObjectName{Name: name}}
}

func serviceRef(n model.ServiceName) model.ObjectRef {
	return model.ObjectRef{Kind: "Service", ObjectName: n}
}

// enqueueGateways queues each Gateway that has changed, or whose Service or proxies have changed.
func (w *Writer) enqueueGateways(s *model.Snapshot) {
	s.GatewayAPI.Gateways.Diff(w.lastSnapshot.GatewayAPI.Gateways, func(n model.ObjectName, old, g *model.Gateway) {
		w.indexGateway(n, old, g)
		w.gatewayQueue.Add(gatewayRef(n))
	})

	if len(w.gatewayByObject) == 0 {
		return
	}

	changes := model.Diff(w.lastSnapshot, s)
	serviceProxyChanged := w.cfg.serviceProxyRuns(w.lastSnapshot) != w.cfg.serviceProxyRuns(s)
	proxyNodesChanged := changes.NodesChanged && w.cfg.ProxyService == model.ServiceName{}
	affectsAll := changes.LoadBalancingChanged || serviceProxyChanged || proxyNodesChanged
	for _, c := range changes.Services {
		affectsAll = affectsAll || c.Name == w.cfg.ProxyService
		if n, ok := w.gatewayByObject[serviceRef(c.Name)]; ok {
			w.gatewayQueue.Add(gatewayRef(n))
		}
	}

	if affectsAll {
		w.enqueueServedGateways(s)
	}
}

// enqueueServedGateways queues all Gateways that this process serves, once the initial sync has finished.
func (w *Writer) enqueueServedGateways(s *model.Snapshot) {
	for n, g := range s.GatewayAPI.Gateways.All() {
		if g.Served && s.Complete && s.GatewayAPI.Synced {
			w.gatewayQueue.Add(gatewayRef(n))
		}
	}
}

// indexGateway records which objects belong to a Gateway. old and g may be nil.
func (w *Writer) indexGateway(n model.ObjectName, old, g *model.Gateway) {
	if old != nil {
		delete(w.gatewayByObject, serviceRef(model.GatewayService(n)))
		for _, set := range old.ListenerSets {
			if w.gatewayByObject[set.Ref] == n { // skip a ListenerSet that another Gateway has already claimed
				delete(w.gatewayByObject, set.Ref)
			}
		}
	}

	if g != nil {
		w.gatewayByObject[serviceRef(model.GatewayService(n))] = n
		for _, set := range g.ListenerSets {
			w.gatewayByObject[set.Ref] = n
		}
	}
}

// enqueueStatuses queues the classes, routes and policies that have changed, and every object whose status has changed.
func (w *Writer) enqueueStatuses(old, api *model.GatewayAPI) {
	// enqueueGatewayOf queues a Gateway, or the Gateway that a ListenerSet belongs to.
	enqueueGatewayOf := func(owner model.ObjectRef) {
		if n, ok := w.gatewayByObject[owner]; ok {
			owner = gatewayRef(n)
		}
		if owner.Kind == model.KindGateway {
			w.gatewayQueue.AddAfter(owner, coalesceDelay)
		}
	}

	// After the initial sync, queue this process's class, so that it is created if it is missing.
	if !old.Synced && w.cfg.GatewayClass != "" {
		w.gatewayQueue.Add(classRef(w.cfg.GatewayClass))
	}

	api.Classes.Diff(old.Classes, func(name string, _, _ *model.GatewayClass) { w.gatewayQueue.Add(classRef(name)) })
	api.AttachedRoutes.Diff(old.AttachedRoutes, func(l model.ListenerRef, _, _ int) { enqueueGatewayOf(l.Owner) })
	api.Routes.Diff(old.Routes, func(ref model.ObjectRef, _, _ *model.Route) { w.bulkQueue.Add(ref) })
	api.BackendTLSPolicies.Diff(old.BackendTLSPolicies, func(n model.ObjectName, _, _ *model.BackendTLSPolicy) {
		w.bulkQueue.Add(model.ObjectRef{Kind: model.KindBackendTLSPolicy, ObjectName: n})
	})

	api.ReportedStatuses.Diff(old.ReportedStatuses, func(ref model.ObjectRef, _, _ *model.ReportedStatus) {
		switch ref.Kind {
		case model.KindGatewayClass:
			w.gatewayQueue.Add(ref)
		case model.KindGateway, model.KindListenerSet:
			enqueueGatewayOf(ref)
		default:
			w.bulkQueue.Add(ref)
		}
	})
}

func (c Config) serviceProxyRuns(s *model.Snapshot) bool {
	return c.HasServiceProxy == nil || c.HasServiceProxy(s)
}
