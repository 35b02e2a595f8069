package announce

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// eligibility describes which nodes can serve an address, whether it is announced on the LAN or by BGP. It is
// immutable.
type eligibility struct {
	addr            netip.Addr
	services        []*model.Service
	servedByAnyNode bool     // a node needs no local endpoint, for example with traffic policy Cluster
	endpointNodes   []string // the nodes with endpoints of the Services with traffic policy Local, sorted
	// mayUseExcludedNodes is true if nodes with the exclude-from-external-load-balancers label may announce the address as
	// a last resort. This requires that every Service opts in, and that only nodes with local endpoints can serve it.
	mayUseExcludedNodes bool
	precedenceServices  []*model.Service // the Services whose pods decide which node announces a shared address
}

func newEligibility(addr netip.Addr, services []*model.Service) *eligibility {
	e := &eligibility{addr: addr, services: services, precedenceServices: selectPrecedenceServices(addr, services)}
	for _, svc := range services {
		if svc.ExternalTrafficPolicy != model.Local {
			e.servedByAnyNode = true
			continue
		}

		// With traffic policy Local, a node needs a local endpoint. The exception is a port that forwards to other Services'
		// endpoints (Shares), which any node can serve.
		e.servedByAnyNode = e.servedByAnyNode || len(svc.Shares) > 0
		for backend := range svc.AllBackends() {
			if backend.CanServe() {
				e.endpointNodes = append(e.endpointNodes, backend.NodeName)
			}
		}
	}
	slices.Sort(e.endpointNodes)
	e.endpointNodes = slices.Compact(e.endpointNodes)

	forbidsLastResort := func(svc *model.Service) bool { return !svc.LoadBalancer.AllowExcludedNodes }
	e.mayUseExcludedNodes = !e.servedByAnyNode && !slices.ContainsFunc(services, forbidsLastResort)
	return e
}

// needsExcludedNodes reports whether nodes with the exclude-from-external-load-balancers label must advertise the
// address as a last resort, because no other node has a ready endpoint.
func (e *eligibility) needsExcludedNodes(c cluster) bool {
	isIncludedAndReady := func(name string) bool {
		node := c.NodeByName(name)
		if node == nil || node.ExcludedFromLoadBalancers {
			return false
		}
		nodeRank, canServe := e.rankNode(node)
		return canServe && nodeRank == rankReady
	}
	return e.mayUseExcludedNodes && !slices.ContainsFunc(e.endpointNodes, isIncludedAndReady)
}

// hasLocalEndpoint reports whether the node runs a ready or serving endpoint of a Service with traffic policy Local.
func (e *eligibility) hasLocalEndpoint(cand candidate) bool {
	_, found := slices.BinarySearch(e.endpointNodes, cand.Name)
	return found
}

// rankNode ranks a node by the best backend to which it can send external connections, on any port of the address. It
// returns false if the node cannot serve any port.
func (e *eligibility) rankNode(node *model.Node) (rank, bool) {
	return e.rankNodeForServices(node, e.services)
}

// rankNodeForServices is like rankNode, but considers only the given Services.
func (e *eligibility) rankNodeForServices(node *model.Node, services []*model.Service) (rank, bool) {
	_, hasLocalEndpoint := slices.BinarySearch(e.endpointNodes, node.Name)

	var hasShares, hasTerminating bool
	for svc, frontend := range frontendsAt(e.addr, services) {
		// A port that forwards to other Services' endpoints (Shares) is handled by every node, so it does not help to rank
		// them.
		if svc.HasShares(frontend.PortName) {
			hasShares = true
			continue
		}
		if svc.ExternalTrafficPolicy == model.Local && !hasLocalEndpoint {
			continue
		}

		selection := model.Select(svc, frontend, node, model.Outside)
		if selection.Verdict != model.Forward {
			continue
		}
		if !selection.UsesTerminating {
			return rankReady, true
		}
		hasTerminating = true // Fallback means that no backend is ready
	}

	if hasTerminating {
		return rankTerminating, true
	}
	return rankDelegatedPortsOnly, hasShares
}

// frontendsAt iterates over the load balancer frontends that the Services have at addr.
func frontendsAt(addr netip.Addr, services []*model.Service) func(yield func(*model.Service, model.Frontend) bool) {
	return func(yield func(*model.Service, model.Frontend) bool) {
		for _, svc := range services {
			for _, frontend := range svc.Frontends {
				if frontend.Kind != model.LoadBalancer || frontend.Addr.Addr() != addr {
					continue
				}
				if !yield(svc, frontend) {
					return
				}
			}
		}
	}
}

// frontendStatus reports whether any of the Services has a frontend at addr, and whether any such frontend has a usable
// endpoint. A port that forwards to other Services (Shares) always counts as usable: even if that forwarding is
// misconfigured, the address must be announced so that clients get a refusal.
func frontendStatus(addr netip.Addr, services []*model.Service) (hasFrontend, hasEndpoint bool) {
	for svc, frontend := range frontendsAt(addr, services) {
		hasFrontend = true
		hasEndpoint = hasEndpoint || svc.HasShares(frontend.PortName) ||
			model.Select(svc, frontend, nil, model.Outside).Verdict != model.Reject
	}
	return hasFrontend, hasEndpoint
}
