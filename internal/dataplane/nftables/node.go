package nftables

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// NodePlan is the part of the plan that depends only on the node, and not on any Service.
type NodePlan struct {
	Name string
	Zone string

	// InsideCIDRs and PodInterfaces define scope Inside. A connection has that scope if it starts on the node, if its
	// source is in InsideCIDRs, or if it arrives on one of PodInterfaces. As in kube-proxy, connections that start on
	// the node with a source outside InsideCIDRs are masqueraded.
	InsideCIDRs   []netip.Prefix
	PodInterfaces model.InterfaceMatcher

	// NodeIPv4 and NodeIPv6 are the node's own addresses. They answer pings to LoadBalancer IPs. They are also the source
	// of masqueraded connections over the pod interfaces of `minato up`, which have only link-local addresses.
	NodeIPv4, NodeIPv6 netip.Addr
	// SNATInsideToNodeIP makes masqueraded connections to InsideCIDRs use the node's own IP as their source, instead of
	// the address of the outgoing interface.
	SNATInsideToNodeIP bool

	// NodePortCIDRs limits NodePorts to the machine's addresses within these ranges.
	NodePortCIDRs []netip.Prefix

	// ClusterSourceCIDRs recognizes all nodes and pods, for the frontends with AdmitsCluster. PlanNode leaves it empty,
	// because it grows with the cluster, and most clusters have no such frontend.
	ClusterSourceCIDRs []netip.Prefix

	node *model.Node // the node for which the plan was computed
}

// PlanNode computes the part of the plan that does not depend on Services.
func PlanNode(node *model.Node) NodePlan {
	plan := NodePlan{Name: node.Name, Zone: node.Zone, NodeIPv4: node.Addr(false), NodeIPv6: node.Addr(true), node: node}
	podCIDRs, podInterfaces := node.PodTrafficSources()
	for _, cidr := range podCIDRs {
		plan.InsideCIDRs = append(plan.InsideCIDRs, cidr.Masked())
	}

	if node.KubeProxy == nil { // a node of `minato up`
		// Masqueraded connections to the node itself must come from the node's IP. Plain masquerading would pick the cluster
		// DNS address, which is assigned to the loopback interface.
		plan.SNATInsideToNodeIP = true
		plan.InsideCIDRs = append(plan.InsideCIDRs, netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128"))
		for _, addr := range node.Addrs {
			plan.InsideCIDRs = append(plan.InsideCIDRs, netip.PrefixFrom(addr, addr.BitLen()))
		}
	} else {
		plan.NodePortCIDRs = nodePortCIDRs(node)
	}

	plan.InsideCIDRs = model.DisjointPrefixes(plan.InsideCIDRs)
	plan.PodInterfaces = podInterfaces
	return plan
}

// nodePortCIDRs returns the ranges in which the node serves NodePorts. An IP family without a configured range gets
// one that contains all its addresses.
func nodePortCIDRs(node *model.Node) []netip.Prefix {
	cidrs := slices.Clone(node.NodePortRanges())
	for _, unspecified := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		sameFamily := func(cidr netip.Prefix) bool { return cidr.Addr().Is6() == unspecified.Is6() }
		if !slices.ContainsFunc(cidrs, sameFamily) {
			cidrs = append(cidrs, netip.PrefixFrom(unspecified, 0))
		}
	}
	return cidrs
}

// WithAddrs returns a copy of the plan whose NodePortCIDRs are narrowed to localRanges, the machine's current
// addresses.
func (p NodePlan) WithAddrs(localRanges []netip.Prefix) NodePlan {
	var limited []netip.Prefix
	for _, local := range localRanges {
		for _, allowed := range p.NodePortCIDRs {
			// Of two overlapping prefixes, one contains the other. Keep the narrower one.
			if local.Overlaps(allowed) && local.Bits() >= allowed.Bits() {
				limited = append(limited, local)
			} else if local.Overlaps(allowed) {
				limited = append(limited, allowed)
			}
		}
	}

	p.NodePortCIDRs = limited
	return p
}

// MatchesNode reports whether node equals the plan's node in every field that affects planning. If so, this plan and
// the Service plans computed for its node are still valid.
func (p NodePlan) MatchesNode(node *model.Node) bool {
	planned := p.node
	if planned == node {
		return true
	}

	return planned.Name == node.Name &&
		planned.Zone == node.Zone &&
		planned.KubeProxy == node.KubeProxy &&
		slices.Equal(planned.Addrs, node.Addrs) &&
		slices.Equal(planned.PodCIDRs, node.PodCIDRs) &&
		slices.Equal(planned.NodePortCIDRs, node.NodePortCIDRs)
}

// FrontendAddrs returns the addresses under which a frontend is stored in nftables. For a NodePort, minato-agent uses
// 0.0.0.0 or :: as a wildcard, because the machine's addresses can change at any time. `minato up` uses the addresses
// in the Node object.
func FrontendAddrs(svc *model.Service, f model.Frontend, node *model.Node) []netip.Addr {
	if f.Kind != model.NodePort || node.KubeProxy != nil {
		return []netip.Addr{f.Addr.Addr()}
	}

	addrs := node.NodePortAddrs(f.Addr.Addr().Is6())
	return slices.DeleteFunc(addrs, func(addr netip.Addr) bool {
		return svc.IsNodePortShadowed(netip.AddrPortFrom(addr, f.Addr.Port()), f.Protocol)
	})
}

// WithUnspecifiedAddr returns k with its address replaced by 0.0.0.0 or ::, which is how NodePorts are stored.
func (k Key) WithUnspecifiedAddr() Key {
	if k.Addr.Is6() {
		k.Addr = netip.IPv6Unspecified()
	} else {
		k.Addr = netip.IPv4Unspecified()
	}
	return k
}
