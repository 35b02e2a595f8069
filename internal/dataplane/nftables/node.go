package nftables

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// NodePlan contains everything that follows from the node itself, and not from a Service.
type NodePlan struct {
	Name string
	Zone string
	// A connection has scope Inside if it starts on the node, if its source is in Inside, or if it arrives at
	// PodInterfaces. The node's own connections from other sources than Inside are masqueraded, as kube-proxy does it.
	InsideCIDRs   []netip.Prefix
	PodInterfaces model.InterfaceMatcher
	// Source4 and Source6 answer pings to load balancers. They are also the source of masqueraded connections over the
	// pod links of `minato up`, which have only link-local addresses, and with UseSourceForInside of all to Inside.
	Source4, Source6   netip.Addr
	UseSourceForInside bool
	// NodePortCIDRs contains the machine's addresses at which frontends with an unspecified address answer.
	NodePortCIDRs []netip.Prefix

	node *model.Node
}

// PlanNode returns the plan for the node itself.
func PlanNode(node *model.Node) NodePlan {
	plan := NodePlan{Name: node.Name, Zone: node.Zone, Source4: node.Addr(false), Source6: node.Addr(true), node: node}
	podCIDRs, podInterfaces := node.PodTrafficSources()
	for _, cidr := range podCIDRs {
		plan.InsideCIDRs = append(plan.InsideCIDRs, cidr.Masked())
	}

	if node.Proxy == nil {
		plan.UseSourceForInside = true // also to the node itself: masquerading would choose the address of DNS on lo
		plan.InsideCIDRs = append(plan.InsideCIDRs, netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128"))
		for _, a := range node.Addrs {
			plan.InsideCIDRs = append(plan.InsideCIDRs, netip.PrefixFrom(a, a.BitLen()))
		}
	} else {
		plan.NodePortCIDRs = slices.Clone(node.NodePortRanges())
		for _, unspecified := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
			if !slices.ContainsFunc(plan.NodePortCIDRs, func(r netip.Prefix) bool { return r.Addr().Is6() == unspecified.Is6() }) {
				plan.NodePortCIDRs = append(plan.NodePortCIDRs, netip.PrefixFrom(unspecified, 0))
			}
		}
	}

	plan.InsideCIDRs = model.DisjointPrefixes(plan.InsideCIDRs)
	plan.PodInterfaces = podInterfaces
	return plan
}

// WithAddrs limits NodePorts to the addresses that the machine has now.
func (p NodePlan) WithAddrs(localRanges []netip.Prefix) NodePlan {
	var limited []netip.Prefix
	for _, local := range localRanges {
		for _, allowed := range p.NodePortCIDRs {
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

// MatchesNode reports whether the plan is also that of n. If so, plans of Services that were made for its node are
// valid for n.
func (p NodePlan) MatchesNode(node *model.Node) bool {
	planned := p.node
	return planned == node || (planned.Name == node.Name && planned.Zone == node.Zone && planned.Proxy == node.Proxy && slices.Equal(planned.Addrs, node.Addrs) &&
		slices.Equal(planned.PodCIDRs, node.PodCIDRs) && slices.Equal(planned.NodePorts, node.NodePorts))
}

// FrontendAddrs returns the addresses in the keys of a frontend. minato-agent serves a NodePort at all addresses of the
// machine, which come and go, so its key has the unspecified address. In `minato up`, the Node lists the addresses.
func FrontendAddrs(svc *model.Service, f model.Frontend, node *model.Node) []netip.Addr {
	if f.Kind != model.NodePort || node.Proxy != nil {
		return []netip.Addr{f.Addr.Addr()}
	}
	return slices.DeleteFunc(node.NodePortAddrs(f.Addr.Addr().Is6()), func(a netip.Addr) bool {
		return svc.IsNodePortShadowed(netip.AddrPortFrom(a, f.Addr.Port()), f.Protocol)
	})
}

// WithUnspecifiedAddr returns the key of the NodePort that serves k, if k's address belongs to the machine.
func (k Key) WithUnspecifiedAddr() Key {
	if k.Addr.Is6() {
		k.Addr = netip.IPv6Unspecified()
	} else {
		k.Addr = netip.IPv4Unspecified()
	}
	return k
}
