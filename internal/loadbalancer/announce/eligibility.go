package announce

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// reach knows which nodes can serve an address, whatever announces it. It is immutable.
type reach struct {
	addr     netip.Addr
	services []*model.Service
	anywhere bool     // a Service has policy Cluster, or shares
	hosts    []string // nodes with endpoints of the Services that have policy Local, sorted
	// lastResort says that only the hosts can serve the address, and that all its Services allow excluded ones then.
	lastResort bool
	deciding   []*model.Service // nil unless the address is shared; see sharing.go
}

func newReach(addr netip.Addr, services []*model.Service) *reach {
	r := &reach{addr: addr, services: services, deciding: deciding(addr, services)}
	for _, s := range services {
		if s.ExternalTrafficPolicy != model.Local {
			r.anywhere = true
			continue
		}
		r.anywhere = r.anywhere || len(s.Shares) > 0
		for b := range s.AllBackends() {
			if b.Ready || b.Serving {
				r.hosts = append(r.hosts, b.NodeName)
			}
		}
	}

	slices.Sort(r.hosts)
	r.hosts = slices.Compact(r.hosts)
	r.lastResort = !r.anywhere &&
		!slices.ContainsFunc(services, func(s *model.Service) bool { return !s.LoadBalancer.LastResort })
	return r
}

// needsExcluded reports whether excluded nodes advertise the address, because no other node has a ready endpoint.
func (r *reach) needsExcluded(in cluster) bool {
	return r.lastResort && !slices.ContainsFunc(r.hosts, func(name string) bool {
		n := in.NodeByName(name)
		if n == nil || n.NoLoadBalancers {
			return false
		}
		rank, serves := r.serves(n)
		return serves && rank == ready
	})
}

func (r *reach) isHost(n candidate) bool {
	_, host := slices.BinarySearch(r.hosts, n.Name)
	return host
}

// serves ranks a node by the backends that it has for connections from outside, at any port of the address. ok is false
// if it has none. A port with shares is served by any node, if only to refuse connections, so the other ports decide.
func (r *reach) serves(n *model.Node) (_ rank, ok bool) { return r.rank(n, r.services) }

// rank is like serves, for some of the Services.
func (r *reach) rank(n *model.Node, services []*model.Service) (_ rank, ok bool) {
	_, host := slices.BinarySearch(r.hosts, n.Name)
	shares := false
	for svc, f := range frontends(r.addr, services) {
		if svc.HasShares(f.PortName) {
			shares = true
			continue
		}
		if svc.ExternalTrafficPolicy == model.Local && !host {
			continue
		}
		if sel := model.Select(svc, f, n, model.Outside); sel.Verdict == model.Forward {
			if !sel.Fallback {
				return ready, true
			}
			ok = true
		}
	}

	if ok {
		return terminating, true
	}
	return onlyShares, shares
}

// frontends goes over the frontends that Services have at an address.
func frontends(addr netip.Addr, services []*model.Service) func(yield func(*model.Service, model.Frontend) bool) {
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

// state reports whether any Service has a frontend at an address, and whether one of them has a ready endpoint or
// shares. Clients of invalid shares must be refused, so such an address is announced too.
func state(addr netip.Addr, services []*model.Service) (served, ready bool) {
	for s, f := range frontends(addr, services) {
		served = true
		ready = ready || s.HasShares(f.PortName) || model.Select(s, f, nil, model.Outside).Verdict != model.Reject
	}
	return served, ready
}
