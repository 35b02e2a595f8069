package model

import (
	"net/netip"
	"slices"
)

// AllowedSourceRanges returns the client ranges that node n admits to frontend f, sorted and without overlaps. An empty
// result admits every client. spec.loadBalancerSourceRanges applies only to load balancer addresses.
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
			return nil // 0.0.0.0/0 or ::/0 lifts the restriction
		}
		if n != nil && slices.ContainsFunc(n.Addrs, p.Contains) {
			includesNode = true
		}
		allowed = append(allowed, p.Masked())
	}

	// A node that has the load balancer IP on an interface uses that IP as its source address. If the node is allowed,
	// that IP must therefore be allowed too.
	if includesNode {
		allowed = append(allowed, netip.PrefixFrom(f.Addr.Addr(), f.Addr.Addr().BitLen()))
	}
	return DisjointPrefixes(allowed)
}

// IngressService is the Service that exposes the Ingress proxies.
var IngressService = ServiceName{Namespace: "kube-system", Name: "minato-ingress"}

// ProxyServiceAdmits reports whether the named Service's source ranges allow client to connect to the Ingress proxy.
// The proxy must check this itself, because it listens on node addresses that clients can reach directly.
//
// Nodes and pods are always allowed, because source ranges do not apply to the ClusterIP, and because masqueraded
// connections come from a node.
func (s *Snapshot) ProxyServiceAdmits(name ServiceName, client netip.Addr) bool {
	svc := s.Service(name)
	if svc == nil || len(svc.SourceRanges) == 0 || PrefixesContain(svc.SourceRanges, client) {
		return true
	}

	// A node may use the Service's own address as its source; see AllowedSourceRanges.
	if slices.Contains(svc.LoadBalancerAddrs, client) || slices.Contains(svc.ClusterIPs, client) {
		return true
	}
	// A node that has one of the Service's IPs on an interface may use it as its source address.

	// If there are no ranges for the client's IP family, that family is unrestricted, provided that the Service has it.
	isClientFamily := func(addr netip.Addr) bool { return addr.Is6() == client.Is6() }
	isClientFamilyRange := func(p netip.Prefix) bool { return p.Addr().Is6() == client.Is6() }
	if slices.ContainsFunc(svc.ClusterIPs, isClientFamily) && !slices.ContainsFunc(svc.SourceRanges, isClientFamilyRange) {
		return true
	}

	return s.IsNodeOrPod(client)
}

// IsNodeOrPod reports whether client is the address of a node, or lies in the pod CIDR of a node.
func (s *Snapshot) IsNodeOrPod(client netip.Addr) bool {
	for n := range s.Nodes() {
		if slices.Contains(n.Addrs, client) || PrefixesContain(n.PodCIDRs, client) {
			return true
		}
	}
	return false
}

// DisjointPrefixes sorts prefixes in place, and returns those that are not contained in another one.
func DisjointPrefixes(prefixes []netip.Prefix) []netip.Prefix {
	slices.SortFunc(prefixes, netip.Prefix.Compare)
	var disjoint []netip.Prefix
	for _, p := range prefixes {
		// In sorted order, only the last kept prefix can contain p.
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
	for _, prefix := range inner {
		containsPrefix := func(o netip.Prefix) bool { return o.Bits() <= prefix.Bits() && o.Contains(prefix.Addr()) }
		if !slices.ContainsFunc(outer, containsPrefix) {
			return false
		}
	}
	return true
}
