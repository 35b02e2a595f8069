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
func PlanNode(n *model.Node) NodePlan {
	p := NodePlan{Name: n.Name, Zone: n.Zone, Source4: n.Addr(false), Source6: n.Addr(true), node: n}
	ranges, links := n.PodTrafficSources()
	for _, c := range ranges {
		p.InsideCIDRs = append(p.InsideCIDRs, c.Masked())
	}

	if n.Proxy == nil {
		p.UseSourceForInside = true // also to the node itself: masquerading would choose the address of DNS on lo
		p.InsideCIDRs = append(p.InsideCIDRs, netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128"))
		for _, a := range n.Addrs {
			p.InsideCIDRs = append(p.InsideCIDRs, netip.PrefixFrom(a, a.BitLen()))
		}
	} else {
		p.NodePortCIDRs = slices.Clone(n.NodePortRanges())
		for _, all := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
			if !slices.ContainsFunc(p.NodePortCIDRs, func(r netip.Prefix) bool { return r.Addr().Is6() == all.Is6() }) {
				p.NodePortCIDRs = append(p.NodePortCIDRs, netip.PrefixFrom(all, 0))
			}
		}
	}

	p.InsideCIDRs = model.DisjointPrefixes(p.InsideCIDRs)
	p.PodInterfaces = links
	return p
}

// WithAddrs limits NodePorts to the addresses that the machine has now.
func (p NodePlan) WithAddrs(own []netip.Prefix) NodePlan {
	var limited []netip.Prefix
	for _, a := range own {
		for _, r := range p.NodePortCIDRs {
			if a.Overlaps(r) && a.Bits() >= r.Bits() {
				limited = append(limited, a)
			} else if a.Overlaps(r) {
				limited = append(limited, r)
			}
		}
	}
	p.NodePortCIDRs = limited
	return p
}

// MatchesNode reports whether the plan is also that of n. If so, plans of Services that were made for its node are
// valid for n.
func (p NodePlan) MatchesNode(n *model.Node) bool {
	o := p.node
	return o == n || (o.Name == n.Name && o.Zone == n.Zone && o.Proxy == n.Proxy && slices.Equal(o.Addrs, n.Addrs) &&
		slices.Equal(o.PodCIDRs, n.PodCIDRs) && slices.Equal(o.NodePorts, n.NodePorts))
}

// FrontendAddrs returns the addresses in the keys of a frontend. minato-agent serves a NodePort at all addresses of the
// machine, which come and go, so its key has the unspecified address. In `minato up`, the Node lists the addresses.
func FrontendAddrs(s *model.Service, f model.Frontend, n *model.Node) []netip.Addr {
	if f.Kind != model.NodePort || n.Proxy != nil {
		return []netip.Addr{f.Addr.Addr()}
	}
	return slices.DeleteFunc(n.NodePortAddrs(f.Addr.Addr().Is6()), func(a netip.Addr) bool {
		return s.IsNodePortShadowed(netip.AddrPortFrom(a, f.Addr.Port()), f.Protocol)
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
