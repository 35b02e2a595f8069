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

// front serves the requests at one address: the shared one, or that of a class. The filters and TLS of a class see only
// its own hosts, so no header or server name can lead to those of another.
type front struct {
	class  string // empty: the shared address, and the ports of Gateways
	chain  *filter.Chain
	routes func() *filter.Routes
}

func (f *front) plan() *route.Plan { return f.routes().Plan }

// classFronts has the fronts of the classes with their own addresses. Only a restart can bring other classes, so none
// is ever removed.
type classFronts struct {
	mu  sync.Mutex
	all []*front
}

// frontOf returns the front of a class, and makes it when it is first needed.
func (s *Server) frontOf(class string) *front {
	if class == "" {
		return &front{chain: s.chain, routes: s.routes.Load}
	}

	s.fronts.mu.Lock()
	defer s.fronts.mu.Unlock()

	if at := slices.IndexFunc(s.fronts.all, func(f *front) bool { return f.class == class }); at >= 0 {
		return s.fronts.all[at]
	}

	f := &front{class: class, routes: s.routesAt(class)}
	cfg := s.chain.Config
	cfg.Routes = f.routes
	cfg.Class = class
	f.chain = filter.New(cfg)
	s.fronts.all = append(s.fronts.all, f)
	return f
}

// chains returns the filters of all fronts.
func (s *Server) chains() []*filter.Chain {
	s.fronts.mu.Lock()
	defer s.fronts.mu.Unlock()
	all := []*filter.Chain{s.chain}
	for _, f := range s.fronts.all {
		all = append(all, f.chain)
	}
	return all
}

// routesAt returns a function for the current routes of a class. It allocates only after they have changed.
func (s *Server) routesAt(class string) func() *filter.Routes {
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

// own is for upstream.Resolver.
func (s *Server) own(class string, port uint16) netip.AddrPort {
	ports := s.state.Load().ports
	at := map[uint16]uint16{route.DefaultPorts.HTTP: ports.HTTP, route.DefaultPorts.HTTPS: ports.HTTPS}[port]
	listening := at != 0
	if class != "" {
		at = s.newest.Load().ClassTargetPort(class, port)
		listening, _ = s.ListensOnTargetPort(at)
	}
	if !listening {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(s.cfg.Addrs[0], at)
}

// leadsHere is for upstream.Resolver.
func (s *Server) leadsHere(class string, at netip.AddrPort) bool {
	now := s.newest.Load()
	front := model.ClassService(class)
	if pod := s.cfg.Pod; pod != nil {
		front = pod.ProxyService
		if pod.SourceRangesService == front && runsAt(now, front, at.Addr()) { // by its host ports
			return true
		}
	} else if s.own(class, at.Port()).Port() == at.Port() && s.Plan().IsNodeAddr(at.Addr()) {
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

// runsAt reports whether a Service has an endpoint on the node with an address.
func runsAt(s *model.Snapshot, name model.ServiceName, node netip.Addr) bool {
	if svc := s.Service(name); svc != nil {
		for b := range svc.AllBackends() {
			if n := s.NodeByName(b.NodeName); n != nil && slices.Contains(n.Addrs, node) {
				return true
			}
		}
	}
	return false
}

// classSockets calls follow for the target ports that classes have in one of two plans.
func classSockets(last, plan *route.Plan, follow func(uint16, *targetUse)) {
	uses := map[uint16]*targetUse{}
	for _, p := range []*route.Plan{last, plan} {
		for _, class := range p.Classes() {
			at := p.TargetPorts(class)
			if at == (route.Ports{}) {
				continue
			}
			uses[at.HTTP], uses[at.HTTPS] = nil, nil
			if p == plan {
				uses[at.HTTP], uses[at.HTTPS] = &targetUse{class: class}, &targetUse{class: class, secure: true}
			}
		}
	}

	for number, use := range uses {
		follow(number, use)
	}
}

// gatewaySockets calls follow for the target ports of Gateways that differ between two plans.
func gatewaySockets(last, plan *route.Plan, follow func(uint16, *targetUse)) {
	plan.PortChanges(last, func(number uint16, p *table.Port) {
		if p == nil || !model.IsGatewayTargetPort(int(number)) {
			follow(number, nil)
		} else {
			follow(number, gatewayUse(p))
		}
	})
}
