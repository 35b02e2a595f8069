package announce

import (
	"maps"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Route is a prefix that a node advertises to a peer because of one advertisement.
type Route struct {
	Peer          string
	Prefix        netip.Prefix
	Advertisement *model.BGPAdvertisement
	// Draining says that the node will soon withdraw the route: it is leaving, or its endpoints are terminating.
	Draining bool
}

// BGPAdvertiser is a node that advertises an address by BGP.
type BGPAdvertiser struct {
	Node     string
	Peers    []string // sorted
	Draining bool     // see Route
}

// matchingBGPAdvertisements returns the BGP advertisements of a pool that select one of the Services.
func matchingBGPAdvertisements(pool *model.Pool, services []*model.Service) (all []*model.BGPAdvertisement) {
	if pool == nil {
		return nil
	}
	for i := range pool.BGP {
		if selectsAnyService(pool.BGP[i].Services, services) {
			all = append(all, &pool.BGP[i])
		}
	}
	return all
}

// UsesLayer2 reports whether the address is meant to be announced by ARP or NDP, and has endpoints.
func (a *Announcement) UsesLayer2() bool { return a.election != nil }

// UsesBGP reports whether the address is meant to be advertised by BGP, and has endpoints.
func (a *Announcement) UsesBGP() bool { return len(a.bgpAdvertisements) > 0 }

// CanDrainRoute reports whether a node may keep a route for a moment that is no longer planned: the node can still
// forward connections to the address, and the prefix is still in its pool.
func (a *Announcement) CanDrainRoute(node string, prefix netip.Prefix) bool {
	if !a.HasEndpointForNode(node) || !a.eligibility.servesOldestService(a.cluster.NodeByName(node)) {
		return false
	}
	pool := a.cluster.LoadBalancing.PoolByAddr(a.Addr)
	return pool != nil && pool.AggregatePrefix(a.Addr, prefix.Bits()) == prefix
}

// Routes returns the routes that a node advertises for the address.
func (a *Announcement) Routes(node string) []Route {
	n := a.cluster.NodeByName(node)
	if n == nil || !a.UsesBGP() {
		return nil
	}
	routes, _ := a.routesForNode(n)
	return routes
}

// BGPAdvertisers lists the nodes that advertise the address by BGP, and gives the reason for every other node.
func (a *Announcement) BGPAdvertisers() (entries []BGPAdvertiser, leftOut []SkippedNode) {
	if !a.UsesBGP() {
		return nil, nil
	}

	for n := range a.cluster.Nodes() {
		routes, why := a.routesForNode(n)
		if why == 0 && a.cluster.LacksAgent(n.Name) { // an agent that is not ready yet advertises all the same
			why = NoAgent
		}
		if why != 0 {
			leftOut = append(leftOut, SkippedNode{n.Name, why})
			continue
		}

		e := BGPAdvertiser{Node: n.Name, Draining: routes[0].Draining}
		for _, r := range routes {
			e.Peers = append(e.Peers, r.Peer)
		}

		slices.Sort(e.Peers)
		e.Peers = slices.Compact(e.Peers)
		entries = append(entries, e)
	}
	return entries, leftOut
}

// routesForNode returns the routes of a node, or the reason why it has none.
func (a *Announcement) routesForNode(n *model.Node) (all []Route, why Reason) {
	if why := a.cluster.bgpUnfitReason(n); why != 0 && (why != ExcludedByLabel || !a.eligibility.needsExcludedNodes(a.cluster)) {
		return nil, why
	}

	rank, serves := a.eligibility.rankNode(n)
	// With policy Cluster, terminating endpoints are the same for all nodes, so no other node would be better.
	draining := n.Leaving || (rank == rankTerminating && !a.eligibility.servedByAnyNode)
	l := a.cluster.LoadBalancing
	ipv6 := a.Addr.Is6()
	pool := l.PoolByAddr(a.Addr)
	why = NotSelectedForBGP
	for _, ad := range a.bgpAdvertisements {
		if !ad.Nodes.Match(n.Labels) {
			continue
		}
		why = NoBGPPeer
		length := ad.Length4
		if ipv6 {
			length = ad.Length6
		}
		for i := range l.Peers {
			if p := &l.Peers[i]; ad.AppliesToPeer(p.Name) && p.Nodes.Match(n.Labels) && p.Session.CarriesFamily(ipv6) {
				all = append(all, Route{p.Name, pool.AggregatePrefix(a.Addr, length), ad, draining})
			}
		}
	}

	switch {
	case len(all) == 0:
		return nil, why
	case !serves:
		return nil, NoLocalEndpoint
	case !a.eligibility.servesOldestService(n):
		return nil, OtherServiceHasPrecedence
	}
	return all, 0
}

// bgpUnfitReason says why a node advertises no address. As in MetalLB, neither heartbeats nor the condition Ready count:
// routers notice a failed node by themselves, and an outage of the control plane must not withdraw all routes.
func (c cluster) bgpUnfitReason(n *model.Node) Reason {
	switch {
	case !c.LoadBalancing.OwnsBGPSessions(n.Name):
		return OtherLoadBalancerActive
	case n.NoNetwork:
		return NetworkUnavailable
	case n.NoLoadBalancers && c.includedNodes > 0:
		return ExcludedByLabel
	}
	return 0
}

// NodeBGPPeers returns the peers with which a node has sessions.
func NodeBGPPeers(s *model.Snapshot, node string) (all []model.BGPPeer) {
	l, n := s.LoadBalancing, s.NodeByName(node)
	if l == nil || n == nil || !l.OwnsBGPSessions(node) {
		return nil
	}
	for _, p := range l.Peers {
		if p.Nodes.Match(n.Labels) {
			all = append(all, p)
		}
	}
	return all
}

// DiffRoutes calls changed for every address whose routes at a node may differ from those in an older plan; with nil if
// no Service has it any more. Changes of other nodes do not count.
func (p *Plan) DiffRoutes(older *Plan, node string, changed func(netip.Addr, *Announcement)) {
	everything := older.cluster.Snapshot == nil || p.cluster.Snapshot == nil ||
		!SameNodeRoutes(older.cluster.NodeByName(node), p.cluster.NodeByName(node))
	p.announcements.Diff(older.announcements, func(addr netip.Addr, old, new *Announcement) {
		if new == nil || (!everything && (old == nil || old.eligibility != new.eligibility)) {
			changed(addr, p.bindToCluster(new))
		}
	})
	if everything {
		for addr, a := range p.announcements.All() {
			changed(addr, p.bindToCluster(a))
		}
	}
}

// SameAdvertisers reports whether the change from an older announcement leaves the peers of every node as they are.
// That is certain if only the endpoints of Services with policy Cluster have changed. Both may be nil.
func (a *Announcement) SameAdvertisers(older *Announcement) bool {
	everywhere := func(a *Announcement) bool {
		return a != nil && a.UsesBGP() && !slices.ContainsFunc(a.eligibility.services,
			func(s *model.Service) bool { return s.ExternalTrafficPolicy == model.Local })
	}
	return everywhere(a) && everywhere(older) && a.cluster.LoadBalancing == older.cluster.LoadBalancing &&
		(a.cluster.includedNodes > 0) == (older.cluster.includedNodes > 0) && slices.Equal(a.bgpAdvertisements, older.bgpAdvertisements) &&
		slices.Equal(a.Services, older.Services)
}

// SameNodeRoutes reports whether two versions of a node have the same routes. Each may be nil.
func SameNodeRoutes(a, b *model.Node) bool {
	return a == b || (a != nil && b != nil && a.NoNetwork == b.NoNetwork && a.NoLoadBalancers == b.NoLoadBalancers &&
		a.Leaving == b.Leaving && maps.Equal(a.Labels, b.Labels))
}
