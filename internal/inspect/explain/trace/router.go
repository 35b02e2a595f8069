package trace

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// routed returns the node at which a connection arrives for an address with routes. It returns nil and true if the
// explanation has ended, and nil and false if that node is not known.
func (t *trace) routed(s *model.Service, f model.Frontend, a *announce.Announcement) (n *model.Node, known bool) {
	r := t.r.BGP
	why, advice := t.Balancers().Unadvertised(s, a.Addr, r)
	t.r.Advice = append(t.r.Advice, advice...)
	usable := r.Usable()
	if r.OnLAN = t.Balancers().ReachesLAN(s, a) || a.Node != "" && len(usable) == 0; r.OnLAN {
		if n = t.announcer(s, f, a); why != "" {
			t.r.SuspectOnly(model.AddressUnreachable.With("only clients on the nodes' LAN get there: "+why, cmp.Or(advice...)))
		}
		return n, true
	}
	if a.Layer2() {
		cause, _, _ := t.Balancers().Unreachable(s, a)
		t.r.Notef("an L2Advertisement selects the address too, but %s",
			cmp.Or(cause, a.Addr.String()+" is outside the nodes' network"))
	}
	switch {
	case why != "":
		t.r.Drop(model.AddressUnreachable, "%s", why)
		if len(r.Entries) > 0 && slices.ContainsFunc(t.Snapshot.LoadBalancing.Peers, restartsGracefully) {
			t.r.Uncheckedf("whether a router still keeps the routes, as it does for a while with graceful restart")
		}
		return nil, true
	case len(usable) == 0:
		t.r.BGP = nil
		t.r.Uncheckedf("which nodes advertise %s by BGP", a.Addr)
		return nil, false
	}
	e := slices.MinFunc(usable, func(x, y explain.Entry) int { return t.entryRank(x) - t.entryRank(y) })
	t.doubtRouter(a.Addr, e)
	return t.Snapshot.NodeNamed(e.Node), true
}

func restartsGracefully(p model.BGPPeer) bool { return p.Session.GracefulRestart }

// entryRank is lowest for the entries to which a router most likely sends connections.
func (t *trace) entryRank(e explain.Entry) (rank int) {
	for _, worse := range []bool{!e.Has(explain.SessionUp), !t.Snapshot.NodeNamed(e.Node).Ready, e.Draining} {
		if rank *= 2; worse {
			rank++
		}
	}
	return rank
}

// doubtRouter says what is not known about the way from the client to an entry node.
func (t *trace) doubtRouter(a netip.Addr, e explain.Entry) {
	if !e.Has(explain.SessionUp) {
		t.r.Uncheckedf("whether the BGP sessions are up")
	}
	t.r.Uncheckedf("whether the router accepts the route for %s, and the client's packets pass that router", a)
	if t.routesKnown() {
		hop := t.Outside.Gateway(a)
		isHop := func(p model.BGPPeer) bool { return p.Session.Addr == hop }
		if !hop.IsValid() || !slices.ContainsFunc(t.Snapshot.LoadBalancing.Peers, isHop) {
			t.r.Suspect(model.AddressUnreachable.Findingf("this machine has no route to %s through a node or a BGP peer", a).
				Fixf("connect from a machine behind the router, or route %s to the router", a))
		}
	}
	if t.Foreign && !t.LocalDNS && !t.Snapshot.AgentsKnown() && t.Snapshot.NodeNamed(e.Node).NoLoadBalancers {
		t.r.Suspect(model.AddressUnreachable.Findingf("all nodes have the %s, so MetalLB does not advertise %s",
			announce.Excluded, a).
			Fixf("remove the label from a node, or start MetalLB's speaker with --ignore-exclude-lb"))
	}
}
