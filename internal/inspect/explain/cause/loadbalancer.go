package cause

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// LoadBalancers diagnoses why a LoadBalancer Service has no address, or why clients cannot reach it.
type LoadBalancers struct{ *Cluster }

// LoadBalancers returns the diagnostics for LoadBalancer Services.
func (c *Cluster) LoadBalancers() LoadBalancers { return LoadBalancers{c} }

// DiagnosePending says why a Service of type LoadBalancer has no address.
func (lb LoadBalancers) DiagnosePending(s *model.Service) (reason string, advice []string) {
	if lb.APIOnly {
		if reports := lb.Workloads.WarningEvents("Service", s.Name); len(reports) > 0 {
			return reports[0], reports[1:]
		}
	}

	if problem := lb.allocationProblems()[s.Name]; problem.Text != "" {
		return problem.Text, slices.DeleteFunc([]string{problem.Fix}, func(fix string) bool { return fix == "" })
	}

	switch config := lb.Snapshot.LoadBalancing; {
	case s.LoadBalancer.Class != "" && !config.Serves(s):
		return fmt.Sprintf("no controller of loadBalancerClass %q has given it one", s.LoadBalancer.Class),
			[]string{"run that controller, or create the Service again without the class"}
	case config != nil && len(config.Pools) > 0:
		return "a pool has a free address, but no controller has assigned it",
			[]string{"check that the load balancer's controller runs, and watches the namespace of the pools"}
	}

	return "no load balancer has given it one, and Kubernetes has none of its own",
		[]string{"install a load balancer and give it a pool of addresses (minato or MetalLB), or use the NodePort"}
}

// allocationProblems returns, for each Service, why it gets no address from the pools. The result is cached.
func (lb LoadBalancers) allocationProblems() map[model.ServiceName]model.Finding {
	if lb.allocationProblemsByService == nil {
		lb.allocationProblemsByService = map[model.ServiceName]model.Finding{}
		if p := ipam.Allocate(lb.Snapshot, nil); p != nil {
			for _, d := range p.Decisions {
				lb.allocationProblemsByService[d.Service] = d.Problem
			}
		}
	}
	return lb.allocationProblemsByService
}

// IsAnnouncedExternally reports whether a load balancer other than minato is responsible for an address. If so, explain
// cannot tell which node announces it.
func IsAnnouncedExternally(a *announce.Announcement) bool {
	return a.Reason == announce.NoPool || a.Reason == announce.OtherLoadBalancerActive ||
		a.Reason == announce.OwnedByOtherLoadBalancer
}

// DiagnoseUnreachable explains why machines on the LAN cannot reach a node through an address. The reason is empty if
// they can. certain is false if a route on the network could still make the address reachable.
func (lb LoadBalancers) DiagnoseUnreachable(s *model.Service, a *announce.Announcement) (reason string, advice []string,
	certain bool) {
	// stranded means that the address lies in a subnet that the nodes have left.
	cause, fix, stranded := ipam.ExplainOutsideSubnet(lb.Snapshot.LoadBalancing, lb.FormerNetworks, a.Addr)
	switch {
	case stranded:
		return cause, []string{fix}, true
	case a.Node == "":
		return lb.diagnoseUnannounced(s, a)
	}

	if reported := lb.Nodes.UnannouncedReason(a.Node, a.Addr); reported != "" {
		return reported, []string{"check the interfaces of " + a.Node + ", and those in the L2Advertisement"}, true
	}
	if cause != "" {
		return cause, []string{fix}, false
	}
	// No minato agent is known, so assume MetalLB. It skips nodes with the label exclude-from-external-load-balancers.
	if lb.APIOnly && !lb.HasNodeLocalDNS && !lb.Snapshot.AgentsKnown() &&
		lb.Snapshot.NodeByName(a.Node).ExcludedFromLoadBalancers {
		return fmt.Sprintf("all nodes have the %s, so MetalLB does not announce %s", announce.ExcludedByLabel, a.Addr),
			[]string{"remove the label from a node, or start MetalLB's speaker with --ignore-exclude-lb"}, false
	}

	// Guess whether the address is in the node's subnet. That is not needed if minato announces it, because the agent
	// knows the real subnets and would have reported a mismatch above.
	nodeAddr := lb.Snapshot.NodeByName(a.Node).Addr(false)
	mustGuess := lb.APIOnly && !lb.FromManifests && !lb.AgentsAnnounceAddresses
	if mustGuess && nodeAddr.IsValid() && a.Addr.Is4() &&
		!netip.PrefixFrom(nodeAddr, assumedLANPrefixBits).Contains(a.Addr) {
		return fmt.Sprintf("%s may be outside the network of %s, which has the address %s", a.Addr, a.Node, nodeAddr),
			[]string{fmt.Sprintf("give pool %q addresses of the nodes' network, or route them to a node", a.Pool)}, false
	}
	return "", nil, false
}

// DiagnoseSharedAddress handles a load balancer IP that several Services share. It returns a finding if the node that
// announces the IP is known to have no way to the pods of frontend f.
func (lb LoadBalancers) DiagnoseSharedAddress(
	s *model.Service, f model.Frontend, a *announce.Announcement,
) model.Finding {
	if !lb.IsDSRStateKnown(s) {
		return model.Finding{}
	}
	return a.UnreachableOnLANFinding(s, f)
}

// IsDSRStateKnown reports whether explain knows which nodes take part in direct server return for a Service. That needs
// the agents' heartbeats. It is always true for a Service that does not use DSR.
func (lb LoadBalancers) IsDSRStateKnown(s *model.Service) bool {
	return !s.DSR || lb.Snapshot.Liveness.HasStarted()
}

// assumedLANPrefixBits is the most common IPv4 prefix length. The API does not expose the nodes' real prefixes.
const assumedLANPrefixBits = 24

// diagnoseUnannounced explains why no node announces an address.
func (lb LoadBalancers) diagnoseUnannounced(s *model.Service, a *announce.Announcement) (reason string, advice []string,
	certain bool) {
	skippedNodes := model.Strings(a.SkippedNodes())
	l := lb.Snapshot.LoadBalancing
	switch pool := l.PoolByAddr(a.Addr); {
	case a.Reason == announce.NoAdvertisement && pool.IsBGPOnly():
		advice = append(advice, "let the serviceSelectors of a BGPAdvertisement of the pool select the Service")
	case a.Reason == announce.NoAdvertisement && len(pool.L2Advertisements) == 0 && len(l.Peers)+len(l.BGPNotes()) > 0:
		advice = append([]string{fmt.Sprintf("pool %s needs a valid BGPAdvertisement in its namespace, or an "+
			"L2Advertisement for clients on the LAN", a.Pool)}, bgpConfigProblemsOr(l)...)
	case a.Reason == announce.NoAdvertisement:
		advice = append(advice, fmt.Sprintf("create an L2Advertisement with `ipAddressPools: [%s]` in the namespace of "+
			"the pool", a.Pool))
	case s.ExternalTrafficPolicy == model.Local:
		advice = append(advice, "set externalTrafficPolicy: Cluster, so that every ready node can announce it")
		unselected := func(l announce.SkippedNode) bool { return l.Reason == announce.NotSelectedForL2 }
		if !s.DSR && slices.ContainsFunc(a.SkippedNodes(), unselected) {
			advice = append(advice, "or annotate it with "+model.DSRAnnotation+"=true, so that a selected node "+
				"without a pod can announce it")
		}
	}

	if !lb.APIOnly || lb.Snapshot.AgentsKnown() {
		advice = append(advice,
			"`minato show announcements` shows which node announces each address, and why the others do not")
	}

	details := strings.Join(skippedNodes[:min(len(skippedNodes), explain.MaxAddrs)], "; ")
	reason = fmt.Sprintf("%s: %s", lb.UnannouncedMessage(a), cmp.Or(details, a.Reason.String()))
	return reason, advice, true
}

// UnannouncedMessage returns the start of the message for an unannounced address. The wording depends on whether the
// pool uses only BGP.
func (lb LoadBalancers) UnannouncedMessage(a *announce.Announcement) string {
	if pool := lb.Snapshot.LoadBalancing.PoolByAddr(a.Addr); pool != nil && pool.IsBGPOnly() {
		return fmt.Sprintf("no node advertises %s by BGP", a.Addr)
	}
	return fmt.Sprintf("nobody announces %s on the LAN", a.Addr)
}

// BGPRouting combines the planned advertisers of an address with the state of their BGP sessions. It returns nil unless
// the address is advertised by BGP.
func (lb LoadBalancers) BGPRouting(a *announce.Announcement) *explain.BGPRouting {
	if a == nil || !a.UsesBGP() {
		return nil
	}

	entries, excluded := a.BGPAdvertisers()
	routing := &explain.BGPRouting{EntryNodes: []explain.EntryNode{}}
	for _, l := range excluded {
		routing.Excluded = append(routing.Excluded, explain.ExcludedNode{Node: l.Node, Reason: l.Reason.String()})
	}

	sessions := lb.sessionsByNodeAndPeer(entries)
	for _, e := range entries {
		entry := explain.EntryNode{Node: e.Node, Draining: e.Draining}
		for _, p := range lb.Snapshot.LoadBalancing.Peers {
			if slices.Contains(e.Peers, p.Name) {
				s := sessions[[2]string{e.Node, p.Name}]
				entry.Sessions = append(entry.Sessions, explain.Session{
					Node:    e.Node,
					Peer:    p.Name,
					Address: p.Session.Remote(),
					State:   cmp.Or(s.State, explain.SessionUnknown),
					Reason:  s.Reason,
				})
			}
		}
		routing.EntryNodes = append(routing.EntryNodes, entry)
	}
	return routing
}

func (lb LoadBalancers) sessionsByNodeAndPeer(entries []announce.BGPAdvertiser) map[[2]string]explain.Session {
	var nodes []string
	for _, e := range entries {
		nodes = append(nodes, e.Node)
	}
	sessions := map[[2]string]explain.Session{}
	for _, s := range lb.Nodes.Sessions(nodes) {
		sessions[[2]string{s.Node, s.Peer}] = s
	}
	return sessions
}

// DiagnoseUnadvertised explains why no router has a BGP route for addr. The reason is empty if one may have it.
func (lb LoadBalancers) DiagnoseUnadvertised(
	s *model.Service, addr netip.Addr, routing *explain.BGPRouting,
) (reason string, advice []string) {
	config := lb.Snapshot.LoadBalancing
	switch {
	case len(routing.UsableEntries()) > 0, config.OtherLoadBalancer != "", lb.NodesUnreadable:
		return "", nil
	// Nodes would advertise the address, but all their sessions are down. Show the first one as an example.
	case len(routing.EntryNodes) > 0:
		first := routing.EntryNodes[0].Sessions[0]
		detail := strings.TrimSuffix(first.Peer+": "+first.Reason, ": ")
		reason = fmt.Sprintf("no router gets a route for %s, because all BGP sessions for it are down; %s with %s",
			addr, first.Node, detail)
		return reason, []string{"compare the BGPPeer with the router's configuration; `minato status` shows all sessions"}
	case len(config.Peers) == 0:
		return fmt.Sprintf("no node advertises %s by BGP, because there is no valid BGPPeer", addr),
			bgpConfigProblemsOr(config, "create a BGPPeer for the router, in the namespace of the pool")
	}

	// There are peers, but every node is excluded from advertising the address.
	var reasons []string
	for _, n := range routing.Excluded[:min(len(routing.Excluded), explain.MaxAddrs)] {
		reasons = append(reasons, n.Node+": "+n.Reason)
	}

	advice = []string{"check the nodeSelectors of the BGPAdvertisement and the BGPPeers, and the advertisement's peers"}
	if !slices.ContainsFunc(config.Peers, func(p model.BGPPeer) bool { return p.Session.CarriesFamily(addr.Is6()) }) {
		advice = []string{"add a BGPPeer with an address of this IP family, or set dualStackAddressFamily in one"}
	}

	advice = append(advice, bgpConfigProblemsOr(config)...)
	if s.ExternalTrafficPolicy == model.Local {
		advice = append(advice, "set externalTrafficPolicy: Cluster, so that nodes without an endpoint advertise it too")
	}

	return fmt.Sprintf("no node advertises %s by BGP: %s", addr, cmp.Or(strings.Join(reasons, "; "), "there is no node")),
		advice
}

// bgpConfigProblemsOr returns the first few problems with the BGP configuration, or fallback if there are none.
func bgpConfigProblemsOr(l *model.LoadBalancing, fallback ...string) []string {
	if notes := l.BGPNotes(); len(notes) > 0 {
		return notes[:min(len(notes), explain.MaxAddrs)]
	}
	return fallback
}

// ReachesLAN reports whether an address that is advertised by BGP is also reachable on the LAN: it lies in the LAN's
// networks, and a node announces it there.
func (lb LoadBalancers) ReachesLAN(s *model.Service, a *announce.Announcement) bool {
	networks := lb.Snapshot.LoadBalancing.Networks
	if a.Node == "" || (networks != nil && !model.PrefixesContain(networks, a.Addr)) {
		return false
	}

	reason, _, _ := lb.DiagnoseUnreachable(s, a)
	return reason == ""
}
