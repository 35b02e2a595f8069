package proxy

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"minato/internal/model"
	"minato/internal/proxy/filter"
	"minato/internal/route"
	"minato/internal/route/table"
)

// entryPoint holds the filter chain and the routes that serve one address. That is either the address that all
// Ingresses share, or the dedicated address of one IngressClass. A dedicated address has only its own class's routes,
// so no Host header or SNI can reach another class through it.
type entryPoint struct {
	class  string // empty for the shared address and for Gateway ports
	chain  *filter.Chain
	routes func() *filter.Routes
}

func (e *entryPoint) plan() *route.Plan { return e.routes().Plan }

// classEntryPoints holds the entry points of the classes with a dedicated address. None is ever removed, because the
// set of classes changes only with a restart.
type classEntryPoints struct {
	mu      sync.Mutex
	entries []*entryPoint
}

// entryPointFor returns the entry point of a class, and creates it on first use. The class "" is the shared address.
func (s *Server) entryPointFor(class string) *entryPoint {
	if class == "" {
		return &entryPoint{chain: s.chain, routes: s.routes.Load}
	}

	s.classEntryPoints.mu.Lock()
	defer s.classEntryPoints.mu.Unlock()

	for _, entry := range s.classEntryPoints.entries {
		if entry.class == class {
			return entry
		}
	}

	cfg := s.chain.Config
	cfg.Routes = s.classRoutesFunc(class)
	cfg.Class = class
	entry := &entryPoint{class: class, chain: filter.New(cfg), routes: cfg.Routes}
	s.classEntryPoints.entries = append(s.classEntryPoints.entries, entry)
	return entry
}

// allChains returns the filter chains of all entry points.
func (s *Server) allChains() []*filter.Chain {
	s.classEntryPoints.mu.Lock()
	defer s.classEntryPoints.mu.Unlock()

	chains := []*filter.Chain{s.chain}
	for _, entry := range s.classEntryPoints.entries {
		chains = append(chains, entry.chain)
	}
	return chains
}

// classRoutesFunc returns a function that yields the current routes of one class. That function caches its result, and
// allocates only after the routes have changed.
func (s *Server) classRoutesFunc(class string) func() *filter.Routes {
	type classView struct {
		filter.Routes
		derivedFrom *filter.Routes
	}

	var cached atomic.Pointer[classView]
	return func() *filter.Routes {
		current := s.routes.Load()
		view := cached.Load()
		if view == nil || view.derivedFrom != current {
			view = &classView{Routes: *current, derivedFrom: current}
			view.Plan = current.Plan.ClassView(class)
			cached.Store(view)
		}
		return &view.Routes
	}
}

// localListenAddr returns the address on which this proxy serves port 80 or 443 of a class, or the zero value if it is
// not listening there. It is the callback for upstream.Resolver.LocalListenAddr.
func (s *Server) localListenAddr(class string, port uint16) netip.AddrPort {
	// A class with a dedicated address is served on its target ports.
	if class != "" {
		targetPort := s.latestSnapshot.Load().ClassTargetPort(class, port)
		if listening, _ := s.ListensOnTargetPort(targetPort); !listening {
			return netip.AddrPort{}
		}
		return netip.AddrPortFrom(s.cfg.Addrs[0], targetPort)
	}

	// For the shared address, map 80 or 443 to the port that was actually bound.
	var listenPort uint16
	switch port {
	case route.DefaultPorts.HTTP:
		listenPort = s.listenState.Load().ports.HTTP
	case route.DefaultPorts.HTTPS:
		listenPort = s.listenState.Load().ports.HTTPS
	}
	if listenPort == 0 {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(s.cfg.Addrs[0], listenPort)
}

// isProxyAddr reports whether clients reach the proxies of a class at addr, either on a node or through a Service. It
// is the callback for upstream.Resolver.IsProxyAddr.
func (s *Server) isProxyAddr(class string, addr netip.AddrPort) bool {
	snapshot := s.latestSnapshot.Load()
	service := model.ClassService(class)
	// Check whether addr is on a node. A proxy that runs in a pod is reachable there only if it has host ports.
	if pod := s.cfg.Pod; pod != nil {
		service = pod.ProxyService
		usesHostPorts := pod.SourceRangesService == service
		if usesHostPorts && hasEndpointOnNode(snapshot, service, addr.Addr()) {
			return true
		}
	} else {
		local := s.localListenAddr(class, addr.Port())
		if local.Port() == addr.Port() && s.Plan().IsNodeAddr(addr.Addr()) {
			return true
		}
	}

	// Check whether addr belongs to the proxy's own Service, or to the Service of an ingress-nginx controller that minato
	// has replaced.
	if hasFrontend(snapshot.Service(service), addr) {
		return true
	}
	return slices.ContainsFunc(snapshot.TakenOverConfigs, func(cfg *model.ProxyConfig) bool {
		return cfg.IsServedAt(class) && hasFrontend(snapshot.Service(cfg.PublishService()), addr)
	})
}

// hasFrontend reports whether svc, which may be nil, is reachable at addr.
func hasFrontend(svc *model.Service, addr netip.AddrPort) bool {
	return svc != nil && slices.ContainsFunc(svc.Frontends, func(f model.Frontend) bool { return f.Addr == addr })
}

// hasEndpointOnNode reports whether a Service has an endpoint on the node that has the given address.
func hasEndpointOnNode(snapshot *model.Snapshot, name model.ServiceName, nodeAddr netip.Addr) bool {
	svc := snapshot.Service(name)
	if svc == nil {
		return false
	}

	for backend := range svc.AllBackends() {
		node := snapshot.NodeByName(backend.NodeName)
		if node != nil && slices.Contains(node.Addrs, nodeAddr) {
			return true
		}
	}
	return false
}

// diffClassPorts is the portDiffFunc for classes. It reports every target port that a class has in either plan.
func diffClassPorts(old, next *route.Plan, update func(uint16, *portOwner)) {
	// Mark all old ports as unused (nil). The second loop overwrites those that are still in use.
	owners := map[uint16]*portOwner{}
	for _, class := range old.DedicatedClasses() {
		if ports := old.TargetPorts(class); ports != (route.Ports{}) {
			owners[ports.HTTP] = nil
			owners[ports.HTTPS] = nil
		}
	}
	for _, class := range next.DedicatedClasses() {
		if ports := next.TargetPorts(class); ports != (route.Ports{}) {
			owners[ports.HTTP] = &portOwner{class: class}
			owners[ports.HTTPS] = &portOwner{class: class, useTLS: true}
		}
	}

	for number, owner := range owners {
		update(number, owner)
	}
}

// diffGatewayPorts is the portDiffFunc for Gateways. It reports the ports that differ between the two plans.
func diffGatewayPorts(old, next *route.Plan, update func(uint16, *portOwner)) {
	next.PortChanges(old, func(number uint16, port *table.Port) {
		if port == nil || !model.IsGatewayTargetPort(int(number)) {
			update(number, nil)
		} else {
			update(number, gatewayPortOwner(port))
		}
	})
}
