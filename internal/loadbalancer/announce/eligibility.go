package announce

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// eligibility knows which nodes can serve an address, whatever announces it. It is immutable.
type eligibility struct {
	addr            netip.Addr
	services        []*model.Service
	servedByAnyNode bool     // a Service has policy Cluster, or shares
	endpointNodes   []string // nodes with endpoints of the Services that have policy Local, sorted
	// lastResort says that only the hosts can serve the address, and that all its Services allow excluded ones then.
	lastResort       bool
	decidingServices []*model.Service // nil unless the address is shared; see sharing.go
}

func newEligibility(addr netip.Addr, services []*model.Service) *eligibility {
	r := &eligibility{addr: addr, services: services, decidingServices: selectDecidingServices(addr, services)}
	for _, s := range services {
		if s.ExternalTrafficPolicy != model.Local {
			r.servedByAnyNode = true
			continue
		}
		r.servedByAnyNode = r.servedByAnyNode || len(s.Shares) > 0
		for b := range s.AllBackends() {
			if b.Ready || b.Serving {
				r.endpointNodes = append(r.endpointNodes, b.NodeName)
			}
		}
	}

	slices.Sort(r.endpointNodes)
	r.endpointNodes = slices.Compact(r.endpointNodes)
	r.lastResort = !r.servedByAnyNode &&
		!slices.ContainsFunc(services, func(s *model.Service) bool { return !s.LoadBalancer.LastResort })
	return r
}

// needsExcludedNodes reports whether excluded nodes advertise the address, because no other node has a ready endpoint.
func (r *eligibility) needsExcludedNodes(in cluster) bool {
	return r.lastResort && !slices.ContainsFunc(r.endpointNodes, func(name string) bool {
		n := in.NodeByName(name)
		if n == nil || n.NoLoadBalancers {
			return false
		}
		rank, serves := r.rankNode(n)
		return serves && rank == rankReady
	})
}

func (r *eligibility) hasLocalEndpoint(n candidate) bool {
	_, host := slices.BinarySearch(r.endpointNodes, n.Name)
	return host
}

// rankNode ranks a node by the backends that it has for connections from outside, at any port of the address. ok is false
// if it has none. A port with shares is served by any node, if only to refuse connections, so the other ports decide.
func (r *eligibility) rankNode(n *model.Node) (_ rank, ok bool) {
	return r.rankNodeForServices(n, r.services)
}

// rankNodeForServices is like serves, for some of the Services.
func (r *eligibility) rankNodeForServices(n *model.Node, services []*model.Service) (_ rank, ok bool) {
	_, host := slices.BinarySearch(r.endpointNodes, n.Name)
	shares := false
	for svc, f := range frontendsAt(r.addr, services) {
		if svc.HasShares(f.PortName) {
			shares = true
			continue
		}
		if svc.ExternalTrafficPolicy == model.Local && !host {
			continue
		}
		if sel := model.Select(svc, f, n, model.Outside); sel.Verdict == model.Forward {
			if !sel.Fallback {
				return rankReady, true
			}
			ok = true
		}
	}

	if ok {
		return rankTerminating, true
	}
	return rankSharesOnly, shares
}

// frontendsAt goes over the frontends that Services have at an address.
func frontendsAt(addr netip.Addr, services []*model.Service) func(yield func(*model.Service, model.Frontend) bool) {
	return func(yield func(*model.Service, model.Frontend) bool) {
		for _, s := range services {
			for _, f := range s.Frontends {
				if f.Kind == model.LoadBalancer && f.Addr.Addr() == addr && !yield(s, f) {
					return
				}
			}
		}
	}
}

// frontendStatus reports whether any Service has a frontend at an address, and whether one of them has a ready endpoint or
// shares. Clients of invalid shares must be refused, so such an address is announced too.
func frontendStatus(addr netip.Addr, services []*model.Service) (served, ready bool) {
	for s, f := range frontendsAt(addr, services) {
		served = true
		ready = ready || s.HasShares(f.PortName) || model.Select(s, f, nil, model.Outside).Verdict != model.Reject
	}
	return served, ready
}
