package announce

import (
	"maps"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Route is a prefix that a node advertises to one BGP peer, with the BGPAdvertisement that asks for it.
type Route struct {
	Peer          string
	Prefix        netip.Prefix
	Advertisement *model.BGPAdvertisement
	// Draining is true if the node will soon withdraw the route, because the node is leaving or its endpoints are
	// terminating.
	Draining bool
}

// BGPAdvertiser is a node that advertises an address by BGP.
type BGPAdvertiser struct {
	Node     string
	Peers    []string // sorted
	Draining bool     // see Route.Draining
}

// matchingBGPAdvertisements returns the pool's BGPAdvertisements that select at least one of the Services.
func matchingBGPAdvertisements(pool *model.Pool, services []*model.Service) []*model.BGPAdvertisement {
	if pool == nil {
		return nil
	}

	var matching []*model.BGPAdvertisement
	for i := range pool.BGPAdvertisements {
		if selectsAnyService(pool.BGPAdvertisements[i].Services, services) {
			matching = append(matching, &pool.BGPAdvertisements[i])
		}
	}
	return matching
}

// UsesLayer2 reports whether the address is meant to be announced by ARP or NDP, and has endpoints.
func (a *Announcement) UsesLayer2() bool { return a.election != nil }

// UsesBGP reports whether the address is meant to be advertised by BGP, and has endpoints.
func (a *Announcement) UsesBGP() bool { return len(a.bgpAdvertisements) > 0 }

// CanDrainRoute reports whether a node may briefly keep advertising a route that is no longer planned. This requires
// that the node can still forward connections to the address, and that the prefix is still in the address's pool.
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

// BGPAdvertisers returns the nodes that advertise the address by BGP, and the other nodes with the reason why they do
// not.
func (a *Announcement) BGPAdvertisers() (advertisers []BGPAdvertiser, skipped []SkippedNode) {
	if !a.UsesBGP() {
		return nil, nil
	}

	for node := range a.cluster.Nodes() {
		routes, reason := a.routesForNode(node)
		// A node without a ready agent is listed as skipped. This is checked here and not in routesForNode, because agents
		// call that function too, and must advertise their routes before they are ready.
		if reason == 0 && a.cluster.LacksAgent(node.Name) {
			reason = NoAgent
		}
		if reason != 0 {
			skipped = append(skipped, SkippedNode{Node: node.Name, Reason: reason})
			continue
		}

		advertiser := BGPAdvertiser{Node: node.Name, Draining: routes[0].Draining}
		for _, route := range routes {
			advertiser.Peers = append(advertiser.Peers, route.Peer)
		}
		slices.Sort(advertiser.Peers)
		advertiser.Peers = slices.Compact(advertiser.Peers)
		advertisers = append(advertisers, advertiser)
	}
	return advertisers, skipped
}

// routesForNode returns the routes that a node advertises for the address, or the reason why it advertises none.
func (a *Announcement) routesForNode(node *model.Node) ([]Route, Reason) {
	// A node that is excluded by label may still advertise the address if no other node has a ready endpoint.
	unfitReason := a.cluster.bgpUnfitReason(node)
	isLastResort := unfitReason == ExcludedByLabel && a.eligibility.needsExcludedNodes(a.cluster)
	if unfitReason != 0 && !isLastResort {
		return nil, unfitReason
	}

	nodeRank, canServe := a.eligibility.rankNode(node)
	// Drain the routes if the node is leaving, or has only terminating endpoints. With traffic policy Cluster, all nodes
	// use the same endpoints, so terminating endpoints are no reason to prefer another node.
	draining := node.Terminating || (nodeRank == rankTerminating && !a.eligibility.servedByAnyNode)

	// Create one route for each combination of a BGPAdvertisement and a BGP peer that both apply to this node.
	lb := a.cluster.LoadBalancing
	pool := lb.PoolByAddr(a.Addr)
	ipv6 := a.Addr.Is6()
	var routes []Route
	selected := false
	for _, ad := range a.bgpAdvertisements {
		if !ad.Nodes.Match(node.Labels) {
			continue
		}
		selected = true

		prefixLen := ad.AggregationLengthV4
		if ipv6 {
			prefixLen = ad.AggregationLengthV6
		}
		for i := range lb.Peers {
			peer := &lb.Peers[i]
			if ad.AppliesToPeer(peer.Name) && peer.Nodes.Match(node.Labels) && peer.Session.CarriesFamily(ipv6) {
				prefix := pool.AggregatePrefix(a.Addr, prefixLen)
				routes = append(routes, Route{Peer: peer.Name, Prefix: prefix, Advertisement: ad, Draining: draining})
			}
		}
	}

	switch {
	case !selected:
		return nil, NotSelectedForBGP
	case len(routes) == 0:
		return nil, NoBGPPeer
	case !canServe:
		return nil, NoLocalEndpoint
	case !a.eligibility.servesOldestService(node):
		return nil, OtherServiceHasPrecedence
	}
	return routes, 0
}

// bgpUnfitReason returns the reason why a node should not advertise any address by BGP, or 0 if it may. As in MetalLB,
// heartbeats and the Ready condition are ignored: routers detect a failed node on their own, and a control plane outage
// must not withdraw all routes.
func (c cluster) bgpUnfitReason(n *model.Node) Reason {
	switch {
	case !c.LoadBalancing.OwnsBGPSessions(n.Name):
		return OtherLoadBalancerActive
	case n.NetworkUnavailable:
		return NetworkUnavailable
	case n.ExcludedFromLoadBalancers && c.numNonExcludedNodes > 0:
		return ExcludedByLabel
	}
	return 0
}

// NodeBGPPeers returns the BGP peers with which a node should have sessions.
func NodeBGPPeers(s *model.Snapshot, node string) []model.BGPPeer {
	lb := s.LoadBalancing
	n := s.NodeByName(node)
	if lb == nil || n == nil || !lb.OwnsBGPSessions(node) {
		return nil
	}

	var peers []model.BGPPeer
	for _, peer := range lb.Peers {
		if peer.Nodes.Match(n.Labels) {
			peers = append(peers, peer)
		}
	}
	return peers
}

// DiffRoutes calls changed for every address whose routes on the given node may have changed since the older Plan. The
// announcement is nil if no Service uses the address any more. Changes that only affect other nodes are not reported.
func (p *Plan) DiffRoutes(older *Plan, node string, changed func(netip.Addr, *Announcement)) {
	// A change of the node itself can affect the routes of every address.
	reportAll := older.cluster.Snapshot == nil || p.cluster.Snapshot == nil ||
		!SameRouteInputs(older.cluster.NodeByName(node), p.cluster.NodeByName(node))

	// Report the removed addresses, and the replanned ones unless all addresses are reported below. Replanning an address
	// replaces its eligibility, so a different pointer identifies it.
	p.announcements.Diff(older.announcements, func(addr netip.Addr, old, new *Announcement) {
		if new == nil {
			changed(addr, nil)
			return
		}
		replanned := old == nil || old.eligibility != new.eligibility
		if replanned && !reportAll {
			changed(addr, p.bindToCluster(new))
		}
	})

	if reportAll {
		for addr, a := range p.announcements.All() {
			changed(addr, p.bindToCluster(a))
		}
	}
}

// SameAdvertisers reports whether the same nodes certainly advertise the address to the same BGP peers as in older. It
// returns true only if all Services have traffic policy Cluster, and at most their endpoints have changed. Both a and
// older may be nil.
func (a *Announcement) SameAdvertisers(older *Announcement) bool {
	if !a.usesBGPWithClusterPolicy() || !older.usesBGPWithClusterPolicy() {
		return false
	}
	return a.cluster.LoadBalancing == older.cluster.LoadBalancing &&
		(a.cluster.numNonExcludedNodes > 0) == (older.cluster.numNonExcludedNodes > 0) &&
		slices.Equal(a.bgpAdvertisements, older.bgpAdvertisements) &&
		slices.Equal(a.Services, older.Services)
}

// usesBGPWithClusterPolicy reports whether the address is advertised by BGP and none of its Services has traffic policy
// Local. a may be nil.
func (a *Announcement) usesBGPWithClusterPolicy() bool {
	isLocal := func(svc *model.Service) bool { return svc.ExternalTrafficPolicy == model.Local }
	return a != nil && a.UsesBGP() && !slices.ContainsFunc(a.eligibility.services, isLocal)
}

// SameRouteInputs reports whether two versions of a node agree in all fields that affect its BGP routes. Either may be
// nil.
func SameRouteInputs(a, b *model.Node) bool {
	if a == b {
		return true
	}
	if a == nil || b == nil {
		return false
	}
	return a.NetworkUnavailable == b.NetworkUnavailable &&
		a.ExcludedFromLoadBalancers == b.ExcludedFromLoadBalancers &&
		a.Terminating == b.Terminating &&
		maps.Equal(a.Labels, b.Labels)
}
