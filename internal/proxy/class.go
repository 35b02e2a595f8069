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

// entryPoint serves the requests at one address: the shared one, or that of a class. The filters and TLS of a class see only
// its own hosts, so no header or server name can lead to those of another.
type entryPoint struct {
	class  string // empty: the shared address, and the ports of Gateways
	chain  *filter.Chain
	routes func() *filter.Routes
}

func (e *entryPoint) plan() *route.Plan { return e.routes().Plan }

// classEntryPoints has the fronts of the classes with their own addresses. Only a restart can bring other classes, so none
// is ever removed.
type classEntryPoints struct {
	mu      sync.Mutex
	entries []*entryPoint
}

// entryPointFor returns the front of a class, and makes it when it is first needed.
func (s *Server) entryPointFor(class string) *entryPoint {
	if class == "" {
		return &entryPoint{chain: s.chain, routes: s.routes.Load}
	}

	s.classEntries.mu.Lock()
	defer s.classEntries.mu.Unlock()

	if at := slices.IndexFunc(s.classEntries.entries, func(f *entryPoint) bool { return f.class == class }); at >= 0 {
		return s.classEntries.entries[at]
	}

	f := &entryPoint{class: class, routes: s.classRoutesFunc(class)}
	cfg := s.chain.Config
	cfg.Routes = f.routes
	cfg.Class = class
	f.chain = filter.New(cfg)
	s.classEntries.entries = append(s.classEntries.entries, f)
	return f
}

// allChains returns the filters of all fronts.
func (s *Server) allChains() []*filter.Chain {
	s.classEntries.mu.Lock()
	defer s.classEntries.mu.Unlock()
	chains := []*filter.Chain{s.chain}
	for _, f := range s.classEntries.entries {
		chains = append(chains, f.chain)
	}
	return chains
}

// classRoutesFunc returns a function for the current routes of a class. It allocates only after they have changed.
func (s *Server) classRoutesFunc(class string) func() *filter.Routes {
	type view struct {
		filter.Routes
		of *filter.Routes
	}

	var last atomic.Pointer[view]
	return func() *filter.Routes {
		all := s.routes.Load()
		v := last.Load()
		if v == nil || v.of != all {
			v = &view{*all, all}
			v.Plan = all.Plan.ClassView(class)
			last.Store(v)
		}
		return &v.Routes
	}
}

// localListenAddr is for upstream.Resolver.
func (s *Server) localListenAddr(class string, port uint16) netip.AddrPort {
	ports := s.state.Load().ports
	at := map[uint16]uint16{route.DefaultPorts.HTTP: ports.HTTP, route.DefaultPorts.HTTPS: ports.HTTPS}[port]
	listening := at != 0
	if class != "" {
		at = s.latestSnapshot.Load().ClassTargetPort(class, port)
		listening, _ = s.ListensOnTargetPort(at)
	}
	if !listening {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(s.cfg.Addrs[0], at)
}

// isProxyAddr is for upstream.Resolver.
func (s *Server) isProxyAddr(class string, at netip.AddrPort) bool {
	now := s.latestSnapshot.Load()
	front := model.ClassService(class)
	if pod := s.cfg.Pod; pod != nil {
		front = pod.ProxyService
		if pod.SourceRangesService == front && hasEndpointOnNode(now, front, at.Addr()) { // by its host ports
			return true
		}
	} else if s.localListenAddr(class, at.Port()).Port() == at.Port() && s.Plan().IsNodeAddr(at.Addr()) {
		return true
	}

	has := func(name model.ServiceName) bool {
		svc := now.Service(name)
		return svc != nil && slices.ContainsFunc(svc.Frontends, func(f model.Frontend) bool { return f.Addr == at })
	}

	return has(front) || slices.ContainsFunc(now.TakenOverConfigs, func(c *model.ProxyConfig) bool {
		return c.IsServedAt(class) && has(c.PublishService())
	})
}

// hasEndpointOnNode reports whether a Service has an endpoint on the node with an address.
func hasEndpointOnNode(s *model.Snapshot, name model.ServiceName, node netip.Addr) bool {
	if svc := s.Service(name); svc != nil {
		for b := range svc.AllBackends() {
			if n := s.NodeByName(b.NodeName); n != nil && slices.Contains(n.Addrs, node) {
				return true
			}
		}
	}
	return false
}

// diffClassPorts calls follow for the target ports that classes have in one of two plans.
func diffClassPorts(last, plan *route.Plan, follow func(uint16, *portOwner)) {
	uses := map[uint16]*portOwner{}
	for _, p := range []*route.Plan{last, plan} {
		for _, class := range p.Classes() {
			at := p.TargetPorts(class)
			if at == (route.Ports{}) {
				continue
			}
			uses[at.HTTP], uses[at.HTTPS] = nil, nil
			if p == plan {
				uses[at.HTTP], uses[at.HTTPS] = &portOwner{class: class}, &portOwner{class: class, useTLS: true}
			}
		}
	}

	for number, use := range uses {
		follow(number, use)
	}
}

// diffGatewayPorts calls follow for the target ports of Gateways that differ between two plans.
func diffGatewayPorts(last, plan *route.Plan, follow func(uint16, *portOwner)) {
	plan.PortChanges(last, func(number uint16, p *table.Port) {
		if p == nil || !model.IsGatewayTargetPort(int(number)) {
			follow(number, nil)
		} else {
			follow(number, gatewayPortOwner(p))
		}
	})
}
