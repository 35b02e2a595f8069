package model

import (
	"net/netip"
	"slices"
)

// Node is one node of the cluster.
type Node struct {
	Name string `json:"Name"`
	// Netns is the mount point of the node's network namespace, or empty for the host's namespace. It is known only for
	// nodes that run on this machine.
	Netns string       `json:"Netns"`
	Addrs []netip.Addr `json:"Addrs"` // node addresses, primary first
	// ExternalAddrs lists the node's ExternalIPs that are not in Addrs. A router may translate them, so they need not be
	// assigned to any interface.
	ExternalAddrs []netip.Addr   `json:"External"`
	PodCIDRs      []netip.Prefix `json:"PodCIDRs"`
	// NodePortCIDRs lists the address ranges in which NodePorts are open. As in kube-proxy, an IP family without a range
	// has them open on all addresses.
	NodePortCIDRs []netip.Prefix `json:"NodePorts"`
	// KubeProxy holds kube-proxy's settings, which take precedence over the NodePorts field. Only minato-agent sets it,
	// and only for its own node.
	KubeProxy *KubeProxySettings `json:"Proxy"`
	Zone      string             `json:"Zone"`
	Labels    map[string]string  `json:"Labels"` // only the labels that load balancer selectors use
	Ready     bool               `json:"Ready"`
	// ReadyUnknown is true if the node has the condition Ready=Unknown, which means that its kubelet has stopped
	// reporting.
	ReadyUnknown bool `json:"Unknown"`
	// ExcludedFromLoadBalancers is true if the node has the label node.kubernetes.io/exclude-from-external-load-balancers.
	ExcludedFromLoadBalancers bool `json:"NoLoadBalancers"`
	NetworkUnavailable        bool `json:"NoNetwork"` // the node has the condition NetworkUnavailable
	// Terminating is true if the node is being deleted, or if the cluster autoscaler is about to delete it (taint
	// ToBeDeletedByClusterAutoscaler). Existing connections continue, but load balancers should send new ones elsewhere
	// (KEP-3836).
	Terminating bool `json:"Leaving"`
}

// Addr returns the node's first address of the given IP family, or the zero Addr if there is none.
func (n *Node) Addr(ipv6 bool) netip.Addr {
	for _, a := range n.Addrs {
		if a.Is6() == ipv6 {
			return a
		}
	}
	return netip.Addr{}
}

// NodePortAddrs returns the addresses of the given IP family at which the node serves NodePorts.
func (n *Node) NodePortAddrs(ipv6 bool) (addrs []netip.Addr) {
	for _, a := range n.Addrs {
		if a.Is6() == ipv6 && n.ServesNodePortsAt(a) {
			addrs = append(addrs, a)
		}
	}
	return addrs
}

// NodePortRanges returns the address ranges in which NodePorts are open. An IP family without a range has them open on
// all addresses.
func (n *Node) NodePortRanges() []netip.Prefix {
	if n.KubeProxy == nil {
		return n.NodePortCIDRs
	}
	if !n.KubeProxy.NodePortAddresses.Primary {
		return n.KubeProxy.NodePortAddresses.Ranges
	}

	ranges := slices.Clone(n.KubeProxy.NodePortAddresses.Ranges)
	for _, primary := range []netip.Addr{n.Addr(false), n.Addr(true)} {
		// If the node has no address in this family, add no range. As in kube-proxy, that opens NodePorts on all addresses.
		if primary.IsValid() {
			ranges = append(ranges, netip.PrefixFrom(primary, primary.BitLen()))
		}
	}
	return ranges
}

// ServesNodePortsAt reports whether the node serves NodePorts at addr, which is one of its addresses.
func (n *Node) ServesNodePortsAt(addr netip.Addr) bool {
	familyHasRange := false
	for _, prefix := range n.NodePortRanges() {
		if prefix.Contains(addr) {
			return true
		}
		if prefix.Addr().Is6() == addr.Is6() {
			familyHasRange = true
		}
	}
	return !familyHasRange
}

// IsLocal reports whether a packet from addr comes from this node or from one of its pods.
func (n *Node) IsLocal(addr netip.Addr) bool {
	if addr.IsLoopback() {
		return true
	}
	for _, nodeAddr := range n.Addrs {
		if nodeAddr == addr {
			return true
		}
	}
	for _, p := range n.PodCIDRs {
		if p.Contains(addr) {
			return true
		}
	}
	return false
}
