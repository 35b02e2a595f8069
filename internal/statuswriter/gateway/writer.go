// Package gateway writes what the Gateway API needs: the Service in front of each Gateway with its EndpointSlices, and
// the status of all kinds. One process runs a Writer for each class.
//
// A Writer compares each changed object with the snapshot. Only if they differ, it reads the object from the API, and
// writes it with the resource version that it has read. Gateways and classes have a queue of their own, so they never
// wait behind routes.
//
//	writer.go      finds the objects that a change concerns
//	queue.go       reconciles them at a limited rate, and retries
//	proxyservice.go       the Service of a Gateway, which package proxyservice writes
//	targetports.go     its target ports
//	endpoints.go   its EndpointSlices
//	programmed.go  whether a Gateway and its listeners work
//	gateway.go     the status of Gateways and ListenerSets
//	routestatus.go     the status of routes and policies
//	cluster.go     what differs for pods and agents
//	class.go       the GatewayClass
//	patch.go       reads and writes a status
package gateway

import (
	"context"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/statuswriter"
	"minato/internal/sys/wake"
)

// Config is what a Writer works with. All but API and Listens may be left out.
type Config struct {
	statuswriter.API
	// ListensOnTargetPort reports whether the proxy of a node listens at a target port; known is false while the proxy has
	// only just started. With Proxies, node is empty, and the question is about the proxy of this process.
	ListensOnTargetPort func(node string, port uint16) (listening, known bool)
	Changed             <-chan struct{} // receives when a result of Listens has changed
	// ProxyService is the Service whose endpoints are the proxies. Zero: every node has a proxy.
	ProxyService model.ServiceName
	// HasServiceProxy reports whether minato's proxy component runs, which TCP and UDP listeners need. nil: it does.
	HasServiceProxy func(*model.Snapshot) bool
	// LoadBalancerClass is the loadBalancerClass of new Services if Proxies is no LoadBalancer.
	LoadBalancerClass string
	// GatewayClass is the GatewayClass to create if it is missing; empty: none.
	GatewayClass string
}

// coalesceDelay is how long the changes of attachedRoutes are collected.
const coalesceDelay = 250 * time.Millisecond

// Writer keeps the objects of the Gateway API as the snapshots say. New makes one; Run runs it once.
type Writer struct {
	cfg                     Config
	gatewayQueue, bulkQueue *queue
	classes                 *classWriter
	services                *serviceReconciler // only the worker of the queue gateways uses them

	// Only the goroutine that follows the snapshots uses these.
	lastSnapshot    *model.Snapshot
	gatewayByObject map[model.ObjectRef]model.ObjectName // the Gateway of each Service in front, and of each ListenerSet

	mu          sync.Mutex
	pendingSets map[model.ObjectRef]*listenerOwner // the ListenerSets that wait in the queue bulk
}

// New makes a Writer. It does nothing before Run.
func New(cfg Config) *Writer {
	return &Writer{
		cfg:             cfg,
		lastSnapshot:    model.EmptySnapshot(),
		gatewayByObject: map[model.ObjectRef]model.ObjectName{},
		pendingSets:     map[model.ObjectRef]*listenerOwner{},
	}
}

// Run writes until ctx ends, and then returns nil.
func (w *Writer) Run(ctx context.Context) error {
	w.gatewayQueue, w.bulkQueue = newQueue("gateways", w.cfg.API), newQueue("routes", w.cfg.API)
	w.classes = &classWriter{cfg: w.cfg, queue: w.gatewayQueue, kindMissing: wake.New()}
	w.services = newServiceReconciler(w.cfg, w.gatewayQueue.limiter)
	var workers sync.WaitGroup
	defer workers.Wait()

	workers.Go(func() { w.gatewayQueue.run(ctx, 1, w.reconcile) })
	workers.Go(func() { w.bulkQueue.run(ctx, bulkWorkers, w.reconcile) })
	workers.Go(func() { w.classes.awaitClassKind(ctx) })
	workers.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-w.cfg.Changed:
				w.enqueueServed(w.cfg.Source.Current())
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

// enqueueGateways finds the Gateways that have changed, or whose Service or proxies have.
func (w *Writer) enqueueGateways(s *model.Snapshot) {
	s.GatewayAPI.Gateways.Diff(w.lastSnapshot.GatewayAPI.Gateways, func(n model.ObjectName, old, g *model.Gateway) {
		w.indexGateway(n, old, g)
		w.gatewayQueue.Add(gatewayRef(n))
	})

	if len(w.gatewayByObject) == 0 {
		return
	}

	changes := model.Diff(w.lastSnapshot, s)
	affectsAll := changes.LoadBalancing || w.cfg.serviceProxyRuns(w.lastSnapshot) != w.cfg.serviceProxyRuns(s) ||
		(changes.Nodes && w.cfg.ProxyService == model.ServiceName{})
	for _, c := range changes.Services {
		affectsAll = affectsAll || c.Name == w.cfg.ProxyService
		if n, ok := w.gatewayByObject[serviceRef(c.Name)]; ok {
			w.gatewayQueue.Add(gatewayRef(n))
		}
	}

	if affectsAll {
		w.enqueueServed(s)
	}
}

func (w *Writer) enqueueServed(s *model.Snapshot) {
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
			if w.gatewayByObject[set.Ref] == n { // it may have moved to a Gateway that was indexed before this one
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

// enqueueStatuses finds the other objects that have changed, and all whose status has.
func (w *Writer) enqueueStatuses(old, api *model.GatewayAPI) {
	enqueueGatewayOf := func(owner model.ObjectRef) {
		if n, ok := w.gatewayByObject[owner]; ok {
			owner = gatewayRef(n)
		}
		if owner.Kind == model.KindGateway {
			w.gatewayQueue.AddAfter(owner, coalesceDelay)
		}
	}
	if !old.Synced && w.cfg.GatewayClass != "" {
		w.gatewayQueue.Add(classRef(w.cfg.GatewayClass))
	}

	api.Classes.Diff(old.Classes, func(name string, _, _ *model.GatewayClass) { w.gatewayQueue.Add(classRef(name)) })
	api.AttachedRoutes.Diff(old.AttachedRoutes, func(l model.ListenerRef, _, _ int) { enqueueGatewayOf(l.Owner) })
	api.Routes.Diff(old.Routes, func(ref model.ObjectRef, _, _ *model.Route) { w.bulkQueue.Add(ref) })
	api.BackendTLSPolicies.Diff(old.BackendTLSPolicies, func(n model.ObjectName, _, _ *model.BackendTLSPolicy) {
		w.bulkQueue.Add(model.ObjectRef{Kind: model.KindBackendTLSPolicy, ObjectName: n})
	})

	api.Reported.Diff(old.Reported, func(ref model.ObjectRef, _, _ *model.ReportedStatus) {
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
