package trace

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// client is the source of a connection, as the node sees it that handles the connection.
type client struct {
	explain.Origin
	world  *cause.Cluster
	enters *model.Node // the node that the connection enters from another node or by a route; nil: it starts at Origin
	// indirect says that the question is about another connection, so no kernel is asked about this one.
	indirect bool
}

// startsOn reports whether the connection starts on a node.
func (c client) startsOn(n *model.Node) bool { return c.enters == nil && c.Node == n.Name }

// unrouted reports whether the connection comes from the LAN, and no route leads it to a node.
func (c client) unrouted() bool { return c.Kind == explain.FromLAN && c.enters == nil }

// own returns the origin's address of a family, invalid if unknown.
func (c client) own(ipv6 bool) netip.Addr {
	if c.Kind == explain.FromNode {
		if n := c.world.Snapshot.NodeByName(c.Node); n != nil {
			return n.Addr(ipv6)
		}
	}

	addrs := []netip.Addr{c.Addr}
	if c.Name == explain.FromLAN {
		addrs = c.world.LANAddrs
	}

	for _, a := range addrs {
		if a.IsValid() && a.Is6() == ipv6 {
			return a
		}
	}
	return netip.Addr{}
}

// source returns the client address that a backend sees, and the reason if it differs from the client's own. It follows
// kube-proxy's masquerade rules, and the masquerading of connections that leave the cluster.
func (c client) source(s *model.Service, f model.Frontend, n *model.Node, backend netip.Addr) (addr, why string) {
	own := c.own(backend.Is6())
	local := c.startsOn(n)
	switch {
	case slices.Contains(n.Addrs, backend): // replies pass through the node anyway
		return c.address(backend.Is6()), explain.SourceUnchanged
	case c.Kind == explain.FromNode && local:
		why = explain.SourceUnchanged
	case own == backend && c.hairpins(s, n, backend):
		why = "masqueraded because the pod reaches itself through the Service"
	case f.Kind == model.ClusterIP && local && c.world.MasqueradesAll():
		why = "masqueraded because the proxy has masqueradeAll"
	case f.Kind == model.ClusterIP && !local:
		why = "masqueraded because the connection does not start on " + n.Name
	case f.Kind.IsExternal() && s.HasShares(f.PortName):
		why = "masqueraded because a Gateway forwards TCP and UDP to the backends of all nodes"
	case f.Kind.IsExternal() && s.ExternalTrafficPolicy == model.Cluster:
		why = "masqueraded because externalTrafficPolicy is Cluster"
	case local && own != backend && c.world.IsOutsideCluster(backend):
		why = explain.SourceLeavesCluster
	default:
		return c.address(backend.Is6()), explain.SourceUnchanged
	}

	sees := n.Addr(backend.Is6())
	if c.world.IsOutsideCluster(backend) {
		if exit := c.exit(n, backend); exit != sees {
			return exit.String(), explain.SourceLeavesCluster
		}
	}

	if !sees.IsValid() {
		return "an address of " + n.Name, why
	}
	return sees.String(), why
}

// hairpins reports whether a node masquerades the connections of an endpoint to itself. The node has one set of such
// addresses, so the endpoint of any Service counts.
func (c client) hairpins(likely *model.Service, n *model.Node, a netip.Addr) bool {
	adds := func(s *model.Service) bool {
		for b := range s.AllBackends() {
			if b.Addr.Addr() == a {
				p := nftables.PlanService(s, n, c.world.LocalDNS && s.Name == c.world.DNSService)
				return p != nil && slices.Contains(p.HairpinIPs, a)
			}
		}
		return false
	}
	return adds(likely) || slices.ContainsFunc(slices.Collect(c.world.Snapshot.Services()), adds)
}

// address returns the client's own address of a family, or a description if it is unknown.
func (c client) address(ipv6 bool) string {
	switch own := c.own(ipv6); {
	case own.IsValid():
		return own.String()
	case c.Kind == explain.FromPod:
		return "the pod's own address"
	}
	return "the client's own address"
}

// outward returns the client address that a machine outside the cluster sees in this connection, with the reason.
func (c client) outward(n *model.Node, to netip.Addr) (addr, why string) {
	exit := c.exit(n, to)
	if c.Kind == explain.FromNode && exit == n.Addr(to.Is6()) {
		return exit.String(), explain.SourceUnchanged
	}
	return exit.String(), explain.SourceLeavesCluster
}

// exit returns the source address that machines outside the cluster see in connections from a node or its pods.
func (c client) exit(n *model.Node, to netip.Addr) netip.Addr {
	return cmp.Or(c.world.Nodes.EgressAddr(to), n.Addr(to.Is6()))
}

// passesProxyRanges applies the source ranges of the Service in front to a client whose own address an Ingress proxy
// sees. It ends the result and returns false if the proxy refuses the client.
func (c client) passesProxyRanges(r *explain.Result, class string) bool {
	s := c.world.Snapshot.Service(model.ClassService(class))
	if s == nil || len(s.SourceRanges) == 0 {
		return true
	}

	from := c.own(r.Addr.Addr().Is6())
	if !from.IsValid() && c.Kind == explain.FromLAN {
		r.Notef("spec.loadBalancerSourceRanges of Service %s lets only %s in: --from ADDRESS says whether somebody is",
			s.Name, explain.Join(s.SourceRanges))
	}
	if !from.IsValid() || c.world.Snapshot.ProxyServiceAdmits(s.Name, from) {
		return true
	}

	r.Refuse(model.SourceDenied,
		"the Ingress proxy closes the connection: spec.loadBalancerSourceRanges of Service %s lets only %s "+
			"in, and %s is not in there", s.Name, explain.Join(s.SourceRanges), from)
	r.Advise("add %s to spec.loadBalancerSourceRanges", netip.PrefixFrom(from, from.BitLen()))
	return false
}
