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

// client is the source of a connection, as seen by the node that handles the connection.
type client struct {
	explain.Origin
	cluster *cause.Cluster
	// entryNode is the node that receives the connection from another node or through a route. It is nil if the
	// connection starts at Origin.
	entryNode *model.Node
	// skipKernelState is set for secondary traces, such as that of a DNS query, which do not read the kernel's rules.
	skipKernelState bool
}

// startsOn reports whether the connection starts on a node.
func (c client) startsOn(n *model.Node) bool { return c.entryNode == nil && c.Node == n.Name }

// lacksRouteToCluster reports whether the connection comes from the LAN, and no route leads it to a node.
func (c client) lacksRouteToCluster() bool { return c.Kind == explain.FromLAN && c.entryNode == nil }

// ownAddr returns the client's IPv4 or IPv6 address. The result is invalid if the address is unknown.
func (c client) ownAddr(ipv6 bool) netip.Addr {
	if c.Kind == explain.FromNode {
		if n := c.cluster.Snapshot.NodeByName(c.Node); n != nil {
			return n.Addr(ipv6)
		}
	}

	addrs := []netip.Addr{c.Addr}
	if c.Name == explain.FromLAN {
		addrs = c.cluster.LANAddrs
	}

	for _, a := range addrs {
		if a.IsValid() && a.Is6() == ipv6 {
			return a
		}
	}
	return netip.Addr{}
}

// sourceAtBackend returns the client address that a backend sees, and the reason if it differs from the client's own.
// It follows kube-proxy's masquerade rules, and the masquerading of connections that leave the cluster.
func (c client) sourceAtBackend(
	svc *model.Service, f model.Frontend, node *model.Node, backend netip.Addr,
) (addr, why string) {
	ownAddr := c.ownAddr(backend.Is6())
	local := c.startsOn(node)
	switch {
	case slices.Contains(node.Addrs, backend): // the backend is the node itself, so no SNAT is needed
		return c.describeAddr(backend.Is6()), explain.SourceUnchanged
	case c.Kind == explain.FromNode && local:
		why = explain.SourceUnchanged
	case ownAddr == backend && c.masqueradesHairpin(svc, node, backend):
		why = "masqueraded because the pod reaches itself through the Service"
	case f.Kind == model.ClusterIP && local && c.cluster.MasqueradesAll():
		why = "masqueraded because the proxy has masqueradeAll"
	case f.Kind == model.ClusterIP && !local:
		why = "masqueraded because the connection does not start on " + node.Name
	case f.Kind.IsExternal() && svc.HasShares(f.PortName):
		why = "masqueraded because a Gateway forwards TCP and UDP to the backends of all nodes"
	case f.Kind.IsExternal() && svc.ExternalTrafficPolicy == model.Cluster:
		why = "masqueraded because externalTrafficPolicy is Cluster"
	case local && ownAddr != backend && c.cluster.IsOutsideCluster(backend):
		why = explain.SourceLeavesCluster
	default:
		return c.describeAddr(backend.Is6()), explain.SourceUnchanged
	}

	// The backend sees the node's address. An external backend may see that of a NAT gateway in front of the nodes.
	nodeAddr := node.Addr(backend.Is6())
	if c.cluster.IsOutsideCluster(backend) {
		if exit := c.egressAddr(node, backend); exit != nodeAddr {
			return exit.String(), explain.SourceLeavesCluster
		}
	}

	if !nodeAddr.IsValid() {
		return "an address of " + node.Name, why
	}
	return nodeAddr.String(), why
}

// masqueradesHairpin reports whether node n masquerades connections from the endpoint addr back to itself. Any Service
// with that endpoint can cause this, because a node has a single set of hairpin addresses. The Service checkFirst
// usually decides it, which avoids searching all Services.
func (c client) masqueradesHairpin(checkFirst *model.Service, n *model.Node, addr netip.Addr) bool {
	hasHairpinIP := func(s *model.Service) bool {
		for b := range s.AllBackends() {
			if b.Addr.Addr() == addr {
				p := nftables.PlanService(s, n, c.cluster.HasNodeLocalDNS && s.Name == c.cluster.DNSService)
				return p != nil && slices.Contains(p.HairpinIPs, addr)
			}
		}
		return false
	}
	return hasHairpinIP(checkFirst) || slices.ContainsFunc(slices.Collect(c.cluster.Snapshot.Services()), hasHairpinIP)
}

// describeAddr returns the client's own address of a family, or a description if it is unknown.
func (c client) describeAddr(ipv6 bool) string {
	addr := c.ownAddr(ipv6)
	switch {
	case addr.IsValid():
		return addr.String()
	case c.Kind == explain.FromPod:
		return "the pod's own address"
	}
	return "the client's own address"
}

// sourceOutsideCluster returns the client address that a machine outside the cluster sees in this connection, with the
// reason.
func (c client) sourceOutsideCluster(n *model.Node, to netip.Addr) (addr, why string) {
	exit := c.egressAddr(n, to)
	if c.Kind == explain.FromNode && exit == n.Addr(to.Is6()) {
		return exit.String(), explain.SourceUnchanged
	}
	return exit.String(), explain.SourceLeavesCluster
}

// egressAddr returns the source address that machines outside the cluster see in connections from a node or its pods.
func (c client) egressAddr(n *model.Node, to netip.Addr) netip.Addr {
	return cmp.Or(c.cluster.Nodes.EgressAddr(to), n.Addr(to.Is6()))
}

// passesProxySourceRanges applies the loadBalancerSourceRanges of the Ingress proxy's Service to a client that reaches
// the proxy with its own address. If the proxy refuses the client, it sets the verdict and returns false.
func (c client) passesProxySourceRanges(r *explain.Result, class string) bool {
	svc := c.cluster.Snapshot.Service(model.ClassService(class))
	if svc == nil || len(svc.SourceRanges) == 0 {
		return true
	}

	from := c.ownAddr(r.Addr.Addr().Is6())
	if !from.IsValid() && c.Kind == explain.FromLAN {
		r.Notef("%s of Service %s lets only %s in: --from ADDRESS says whether somebody is",
			svc.SourceRangesSetting(), svc.Name, explain.Join(svc.SourceRanges))
	}
	if !from.IsValid() || c.cluster.Snapshot.ProxyServiceAdmits(svc.Name, from) {
		return true
	}

	r.Refuse(model.SourceDenied,
		"the Ingress proxy closes the connection: %s of Service %s lets only %s in, and %s is not in there",
		svc.SourceRangesSetting(), svc.Name, explain.Join(svc.SourceRanges), from)
	r.Advise("add %s to %s", netip.PrefixFrom(from, from.BitLen()), svc.SourceRangesSetting())
	return false
}
