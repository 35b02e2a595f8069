package model

import (
	"net/netip"
	"slices"
)

// SourceFilter says which clients may connect to a frontend. The zero value admits all clients.
type SourceFilter struct {
	// Ranges lists the client CIDRs that may connect, sorted and without overlaps. If it is empty, all clients may.
	Ranges []netip.Prefix
	// AdmitsCluster is true if nodes and pods may connect although they are outside Ranges.
	AdmitsCluster bool
}

// Admits reports whether client may connect. cluster is the result of Snapshot.ClusterSourceCIDRs.
func (f SourceFilter) Admits(client netip.Addr, cluster []netip.Prefix) bool {
	if len(f.Ranges) == 0 || PrefixesContain(f.Ranges, client) {
		return true
	}
	return f.AdmitsCluster && PrefixesContain(cluster, client)
}

// ForScope returns the filter for the clients of one scope. Every client of the scope Inside is a node or a pod.
func (f SourceFilter) ForScope(scope Scope) SourceFilter {
	if scope == Inside && f.AdmitsCluster {
		return SourceFilter{}
	}
	return f
}

// Covers reports whether f admits every client that other admits.
func (f SourceFilter) Covers(other SourceFilter) bool {
	if len(f.Ranges) == 0 {
		return true
	}
	return len(other.Ranges) > 0 && PrefixesCover(f.Ranges, other.Ranges) && (f.AdmitsCluster || !other.AdmitsCluster)
}

// SourceFilter returns the clients that node n admits to frontend f. n may be nil.
//
// As in kube-proxy, spec.loadBalancerSourceRanges restricts all clients at the load balancer addresses of the IP
// families that it lists. Everything else is the load balancer's job. Where that is minato, the ranges close every
// external frontend, but only to clients outside the cluster, because the others can use the ClusterIP anyway.
func (s *Service) SourceFilter(f Frontend, n *Node) SourceFilter {
	if len(s.SourceRanges) == 0 || !f.Kind.IsExternal() {
		return SourceFilter{}
	}

	addr := f.Addr.Addr()
	var allowed []netip.Prefix
	includesNode := false
	for _, p := range s.SourceRanges {
		if p.Addr().Is6() != addr.Is6() {
			continue
		}
		if p.Bits() == 0 {
			return SourceFilter{} // 0.0.0.0/0 or ::/0 lifts the restriction
		}
		if n != nil && slices.ContainsFunc(n.Addrs, p.Contains) {
			includesNode = true
		}
		allowed = append(allowed, p.Masked())
	}

	restrictsAllClients := f.Kind == LoadBalancer && len(allowed) > 0 && !s.SourceRangesFromAnnotation
	switch {
	case restrictsAllClients:
		// A node that has the load balancer IP on an interface uses that IP as its source address. If the node is allowed,
		// that IP must therefore be allowed too.
		if includesNode {
			allowed = append(allowed, netip.PrefixFrom(addr, addr.BitLen()))
		}
		return SourceFilter{Ranges: DisjointPrefixes(allowed)}
	case !s.GuardsAllFrontends:
		return SourceFilter{}
	case len(allowed) == 0:
		allowed = []netip.Prefix{NoClientRange(addr.Is6())}
	}
	return SourceFilter{Ranges: DisjointPrefixes(allowed), AdmitsCluster: true}
}

// NoClientRange returns a source range that contains no client: 0.0.0.0/32 or ::/128.
func NoClientRange(ipv6 bool) netip.Prefix {
	if ipv6 {
		return netip.PrefixFrom(netip.IPv6Unspecified(), 128)
	}
	return netip.PrefixFrom(netip.IPv4Unspecified(), 32)
}

// SpecSourceRanges returns the source ranges if they come from spec.loadBalancerSourceRanges, and nil otherwise.
func (s *Service) SpecSourceRanges() []netip.Prefix {
	if s.SourceRangesFromAnnotation {
		return nil
	}
	return s.SourceRanges
}

// SourceRangesAnnotation is the older form of spec.loadBalancerSourceRanges. It counts only if that field is empty.
const SourceRangesAnnotation = "service.beta.kubernetes.io/load-balancer-source-ranges"

// SourceRangesSetting names the setting that holds the source ranges, for messages.
func (s *Service) SourceRangesSetting() string {
	if s.SourceRangesFromAnnotation {
		return "the annotation load-balancer-source-ranges"
	}
	return "spec.loadBalancerSourceRanges"
}

// ClusterSourceCIDRs returns the source addresses by which node n recognizes all nodes and pods, sorted and without
// overlaps. n may be nil.
func (s *Snapshot) ClusterSourceCIDRs(n *Node) []netip.Prefix {
	var cidrs []netip.Prefix
	if n != nil && n.KubeProxy != nil { // some CNI plugins ignore the Nodes' pod CIDRs
		cidrs = slices.Clone(n.KubeProxy.ClusterCIDRs)
	}
	for node := range s.Nodes() {
		cidrs = append(cidrs, node.PodCIDRs...)
		for _, addr := range node.Addrs {
			cidrs = append(cidrs, netip.PrefixFrom(addr, addr.BitLen()))
		}
	}

	for i, cidr := range cidrs {
		cidrs[i] = cidr.Masked()
	}
	return DisjointPrefixes(cidrs)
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

	// A node that has one of the Service's IPs on an interface may use it as its source address.
	if slices.Contains(svc.LoadBalancerAddrs, client) || slices.Contains(svc.ClusterIPs, client) {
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
