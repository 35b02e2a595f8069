package verify

import (
	"context"
	"net/netip"
	"slices"

	"minato/internal/inspect/verify/probe"
)

// outsideAccess records which node addresses a client outside the cluster can reach.
type outsideAccess struct {
	reachable  map[netip.Addr]bool
	skipReason string // why no probes can run from outside
}

// findOutsideAccess tests which node addresses this machine can reach. Only an answer with the name of a probe pod
// counts, because a node's private address may belong to another machine on the local network.
func (s *Session) findOutsideAccess(ctx context.Context) outsideAccess {
	l := &s.layout
	if s.cfg.DialExternal == nil {
		if why := l.outsideSkipReason(); why != "" {
			return outsideAccess{skipReason: why}
		}
	}

	var checks []*check
	for _, f := range l.ipFamilies() {
		for _, node := range l.nodes {
			for _, a := range l.nodePortAddrs(node, f) {
				// With Config.DialExternal, assume that every address is reachable. An address that has answered once is not tested
				// again, so that a later outage fails its probes instead of skipping them.
				s.reachedNodeAddrs[a] = s.reachedNodeAddrs[a] || s.cfg.DialExternal != nil
				if !s.reachedNodeAddrs[a] {
					p := planner{layout: l, family: f}
					addrs := []netip.Addr{a}
					p.addHostBaseline(node, addrs)
					p.addCheck(kindNodePort, "", tcp, p.nodePortTarget(node.objectName(clusterPolicyService), tcp, addrs),
						expectAnswerFrom(node, backendPod, sourceRuleAny))
					checks = append(checks, p.checks...)
				}
			}
		}
	}

	checks = slices.DeleteFunc(checks, func(c *check) bool { return !c.isRunnable() })
	run := runner{runProbes: s.runProbes, layout: l}
	run.runOnce(ctx, checks)
	for _, c := range checks {
		if a, err := netip.ParseAddrPort(c.Address); err == nil && c.Outcome == Answered {
			s.reachedNodeAddrs[a.Addr()] = true
		}
	}
	return outsideAccess{reachable: s.reachedNodeAddrs}
}

// outsideSkipReason returns a message if this machine is one of the tested nodes and so cannot act as an external
// client. Otherwise it returns "".
func (l *layout) outsideSkipReason() string {
	localAddrs, _ := probe.InterfaceAddrs() // on error, assume that this machine is outside
	for _, node := range l.nodes {
		if slices.ContainsFunc(localAddrs, func(link probe.InterfaceAddr) bool {
			return slices.Contains(node.statusAddrs, link.Address)
		}) {
			return "this machine is the node " + node.name + "; run the command on another machine"
		}
	}
	return ""
}

func planOutside(l *layout, access outsideAccess) (checks []*check) {
	if access.skipReason != "" {
		return []*check{newSkippedCheck(fromOutside, "everything", "", access.skipReason)}
	}

	for _, f := range l.ipFamilies() {
		p := planner{layout: l, family: f, clientName: fromOutside}
		// Add the direct connections to all nodes first, because the probes of one node use its neighbor's as a baseline.
		addrsByNode := map[*testNode][]netip.Addr{}
		for _, node := range l.nodes {
			addrs := slices.DeleteFunc(l.nodePortAddrs(node, f), func(a netip.Addr) bool { return !access.reachable[a] })
			if len(addrs) == 0 {
				checks = append(checks, newSkippedCheck(fromOutside, "node "+node.name+", "+string(f), kindNodePort,
					unreachableReason(f)))
				continue
			}
			addrsByNode[node] = addrs
			p.addHostBaseline(node, addrs)
		}

		for _, node := range l.nodes {
			if addrs := addrsByNode[node]; addrs != nil {
				p.addOutsideNodeChecks(node, addrs)
			}
		}

		if len(addrsByNode) > 0 || l.balancersRequired {
			p.addBalancerAndIngressChecks(p.expectLocalBalancer())
			p.addDSRCheck()
		} else if l.ingressClass != "" {
			checks = append(checks, newSkippedCheck(fromOutside, "Ingress, "+string(f), kindIngress,
				unreachableReason(f)))
		}
		checks = append(checks, p.checks...)
	}
	return checks
}

func unreachableReason(f family) string {
	return "no probe pod answers this machine at the " + string(f) + " addresses of the Node"
}

// addOutsideNodeChecks adds the probes from outside the cluster to one node's reachable addresses.
func (p *planner) addOutsideNodeChecks(node *testNode, addrs []netip.Addr) {
	for _, endpointNode := range p.nodeAndNeighbor(node) {
		baseline := p.findCheck(kindBaseline, "node "+endpointNode.name)
		p.addNodePortChecks(node, addrs, endpointNode, sourceRuleMasqueraded, baseline)
		e := expectDropped()
		if endpointNode == node {
			e = expectation{source: sourceRulePreserved, baseline: p.findCheck(kindBaseline, "node "+endpointNode.name)}
		}
		p.addLocalNodePortCheck(node, addrs, endpointNode, e)
	}

	p.addNoEndpointsNodePortCheck(node, addrs)
	p.addHealthChecks(node, addrs)

	// NodePorts must work on Config.ExtraNodeAddresses. On other secondary addresses, any result is accepted.
	for _, a := range node.extraAddrs {
		if familyOf(a) == p.family {
			p.addSecondaryAddrCheck(node, a, "")
		}
	}

	for _, a := range addrs[1:] {
		if !slices.Contains(node.extraAddrs, a) {
			p.addSecondaryAddrCheck(node, a, reasonNodePortAddresses)
		}
	}
}

// expectLocalBalancer returns the expectation for a real load balancer with externalTrafficPolicy Local. The client IP
// must be preserved, unless the user asked for load balancers explicitly: those may be cloud proxies.
func (p *planner) expectLocalBalancer() expectation {
	if p.balancersRequired {
		return expectation{}
	}
	return expectation{
		source:   sourceRulePreserved,
		baseline: p.findCheck(kindBaseline, "node "+p.balancerEndpointNode().name),
	}
}
