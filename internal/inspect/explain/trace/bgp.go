package trace

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// bgpEntryNode returns the node that receives connections to an address advertised over BGP. If the connection fails
// before it reaches a node, node is nil and known is true. If the node cannot be determined, known is false.
func (t *trace) bgpEntryNode(
	svc *model.Service, frontend model.Frontend, announcement *announce.Announcement,
) (node *model.Node, known bool) {
	routing := t.result.BGP
	why, advice := t.LoadBalancers().DiagnoseUnadvertised(svc, announcement.Addr, routing)
	t.result.Advice = append(t.result.Advice, advice...)

	// Trace the layer 2 path (ARP or NDP) instead if that path works, or if it is configured and BGP has no usable route.
	usable := routing.UsableEntries()
	routing.OnLAN = t.LoadBalancers().ReachesLAN(svc, announcement) || (announcement.Node != "" && len(usable) == 0)
	if routing.OnLAN {
		node = t.announcingNode(svc, frontend, announcement)
		if why != "" {
			t.result.AddDoubtWithoutAdvice(model.AddressUnreachable.Finding("only clients on the nodes' LAN get there: "+why,
				cmp.Or(advice...)))
		}
		return node, true
	}

	if announcement.UsesLayer2() {
		cause, _, _ := t.LoadBalancers().DiagnoseUnreachable(svc, announcement)
		t.result.Notef("an L2Advertisement selects the address too, but %s",
			cmp.Or(cause, announcement.Addr.String()+" is outside the nodes' network"))
	}

	switch {
	case why != "":
		t.result.Drop(model.AddressUnreachable, "%s", why)
		if len(routing.EntryNodes) > 0 && slices.ContainsFunc(t.Snapshot.LoadBalancing.Peers, restartsGracefully) {
			t.result.Uncheckedf("whether a router still keeps the routes, as it does for a while with graceful restart")
		}
		return nil, true
	case len(usable) == 0:
		t.result.BGP = nil
		t.result.Uncheckedf("which nodes advertise %s by BGP", announcement.Addr)
		return nil, false
	}

	entry := slices.MinFunc(usable, func(x, y explain.EntryNode) int { return t.rankEntryNode(x) - t.rankEntryNode(y) })
	t.checkRouterPath(announcement.Addr, entry)
	return t.Snapshot.NodeByName(entry.Node), true
}

func restartsGracefully(p model.BGPPeer) bool { return p.Session.GracefulRestart }

// rankEntryNode estimates how likely a router is to use a node: the lower the rank, the more likely. An established BGP
// session matters most, then that the node is Ready, then that it is not draining.
func (t *trace) rankEntryNode(e explain.EntryNode) (rank int) {
	// Build a 3-bit number. A missing session adds 4, a node that is not Ready adds 2, and draining adds 1.
	for _, worse := range []bool{!e.HasSession(explain.SessionUp), !t.Snapshot.NodeByName(e.Node).Ready, e.Draining} {
		rank *= 2
		if worse {
			rank++
		}
	}
	return rank
}

// checkRouterPath records doubts and unchecked assumptions about the path from the client through the router to an
// entry node.
func (t *trace) checkRouterPath(addr netip.Addr, entry explain.EntryNode) {
	if !entry.HasSession(explain.SessionUp) {
		t.result.Uncheckedf("whether the BGP sessions are up")
	}

	t.result.Uncheckedf("whether the router accepts the route for %s, and the client's packets pass that router", addr)
	if t.clientIsLocalMachine() {
		hop := t.LANClient.NextHop(addr)
		isHop := func(p model.BGPPeer) bool { return p.Session.Addr == hop }
		if !hop.IsValid() || !slices.ContainsFunc(t.Snapshot.LoadBalancing.Peers, isHop) {
			t.result.AddDoubt(model.AddressUnreachable.Findingf("this machine has no route to %s through a node or a BGP peer",
				addr).
				Fixf("connect from a machine behind the router, or route %s to the router", addr))
		}
	}

	// No minato agent is known, so assume MetalLB. It skips nodes with the label exclude-from-external-load-balancers.
	if t.APIOnly && !t.HasNodeLocalDNS && !t.Snapshot.AgentsKnown() &&
		t.Snapshot.NodeByName(entry.Node).ExcludedFromLoadBalancers {
		t.result.AddDoubt(model.AddressUnreachable.Findingf("all nodes have the %s, so MetalLB does not advertise %s",
			announce.ExcludedByLabel, addr).
			Fixf("remove the label from a node, or start MetalLB's speaker with --ignore-exclude-lb"))
	}
}
