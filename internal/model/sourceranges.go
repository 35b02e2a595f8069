package model

import (
	"net/netip"
	"slices"
)

// AllowedSourceRanges returns the address ranges from which node n admits clients to a frontend, sorted and without
// overlaps. An empty list admits every client. spec.loadBalancerSourceRanges applies to load balancer addresses only,
// and a range that covers everything is the same as none. If a range contains the node itself, the frontend's own
// address is admitted too: the node uses that address as its source if it has it.
func (s *Service) AllowedSourceRanges(f Frontend, n *Node) []netip.Prefix {
	if f.Kind != LoadBalancer {
		return nil
	}

	var allowed []netip.Prefix
	includesNode := false
	for _, p := range s.SourceRanges {
		if p.Addr().Is6() != f.Addr.Addr().Is6() {
			continue
		}
		if p.Bits() == 0 {
			return nil
		}
		includesNode = includesNode || (n != nil && slices.ContainsFunc(n.Addrs, p.Contains))
		allowed = append(allowed, p.Masked())
	}

	if includesNode {
		allowed = append(allowed, netip.PrefixFrom(f.Addr.Addr(), f.Addr.Addr().BitLen()))
	}
	return DisjointPrefixes(allowed)
}

// IngressService is the Service in front of the Ingress proxies.
var IngressService = ServiceName{Namespace: "kube-system", Name: "minato-ingress"}

// ProxyServiceAdmits reports whether the Ingress proxies behind a Service take a connection from a client. They listen
// on the nodes' addresses, so they apply its source ranges themselves. Nodes and pods are always admitted, because the
// ranges are not for the ClusterIP, and masqueraded connections come from a node.
func (s *Snapshot) ProxyServiceAdmits(front ServiceName, client netip.Addr) bool {
	svc := s.Service(front)
	if svc == nil || len(svc.SourceRanges) == 0 || PrefixesContain(svc.SourceRanges, client) ||
		slices.Contains(svc.LoadBalancerAddrs, client) || slices.Contains(svc.ClusterIPs, client) { // see Clients
		return true
	}
	// A family without ranges is open, as at the load balancer address, but only if the Service has that family.
	if slices.ContainsFunc(svc.ClusterIPs, func(a netip.Addr) bool { return a.Is6() == client.Is6() }) &&
		!slices.ContainsFunc(svc.SourceRanges, func(p netip.Prefix) bool { return p.Addr().Is6() == client.Is6() }) {
		return true
	}
	return s.IsNodeOrPod(client)
}

// IsNodeOrPod reports whether a client has the address of a node, or one in a node's range for pods.
func (s *Snapshot) IsNodeOrPod(client netip.Addr) bool {
	for n := range s.Nodes() {
		if slices.Contains(n.Addrs, client) || PrefixesContain(n.PodCIDRs, client) {
			return true
		}
	}
	return false
}

// DisjointPrefixes sorts prefixes and drops those that lie within another one.
func DisjointPrefixes(prefixes []netip.Prefix) []netip.Prefix {
	slices.SortFunc(prefixes, netip.Prefix.Compare)
	var disjoint []netip.Prefix
	for _, p := range prefixes {
		if len(disjoint) == 0 || !disjoint[len(disjoint)-1].Overlaps(p) {
			disjoint = append(disjoint, p)
		}
	}
	return disjoint
}

// PrefixesContain reports whether an address lies in one of the ranges.
func PrefixesContain(ranges []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(a) })
}

// PrefixesCover reports whether each of the inner ranges lies in one of the outer ranges.
func PrefixesCover(outer, inner []netip.Prefix) bool {
	return !slices.ContainsFunc(inner, func(i netip.Prefix) bool {
		return !slices.ContainsFunc(outer, func(o netip.Prefix) bool { return o.Bits() <= i.Bits() && o.Contains(i.Addr()) })
	})
}
