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
	// A connection has scope Inside if it starts on the node, if its source is in Inside, or if it arrives at PodLinks.
	// The node's own connections from other sources than Inside are masqueraded, as kube-proxy does it.
	Inside   []netip.Prefix
	PodLinks model.Links
	// Source4 and Source6 answer pings to load balancers. They are also the source of masqueraded connections over the
	// pod links of `minato up`, which have only link-local addresses, and with SourceInside of all to Inside.
	Source4, Source6 netip.Addr
	SourceInside     bool
	// NodePorts contains the machine's addresses at which frontends with an unspecified address answer.
	NodePorts []netip.Prefix

	node *model.Node
}

// PlanNode returns the plan for the node itself.
func PlanNode(n *model.Node) NodePlan {
	p := NodePlan{Name: n.Name, Zone: n.Zone, Source4: n.Addr(false), Source6: n.Addr(true), node: n}
	ranges, links := n.Pods()
	for _, c := range ranges {
		p.Inside = append(p.Inside, c.Masked())
	}
	if n.Proxy == nil {
		p.SourceInside = true // also to the node itself: masquerading would choose the address of DNS on lo
		p.Inside = append(p.Inside, netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128"))
		for _, a := range n.Addrs {
			p.Inside = append(p.Inside, netip.PrefixFrom(a, a.BitLen()))
		}
	} else {
		p.NodePorts = slices.Clone(n.NodePortRanges())
		for _, all := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
			if !slices.ContainsFunc(p.NodePorts, func(r netip.Prefix) bool { return r.Addr().Is6() == all.Is6() }) {
				p.NodePorts = append(p.NodePorts, netip.PrefixFrom(all, 0))
			}
		}
	}
	p.Inside, p.PodLinks = model.Disjoint(p.Inside), links
	return p
}

// WithAddrs limits NodePorts to the addresses that the machine has now.
func (p NodePlan) WithAddrs(own []netip.Prefix) NodePlan {
	var limited []netip.Prefix
	for _, a := range own {
		for _, r := range p.NodePorts {
			if a.Overlaps(r) && a.Bits() >= r.Bits() {
				limited = append(limited, a)
			} else if a.Overlaps(r) {
				limited = append(limited, r)
			}
		}
	}
	p.NodePorts = limited
	return p
}

// Serves reports whether the plan is also that of n. If so, plans of Services that were made for its node are valid
// for n.
func (p NodePlan) Serves(n *model.Node) bool {
	o := p.node
	return o == n || o.Name == n.Name && o.Zone == n.Zone && o.Proxy == n.Proxy && slices.Equal(o.Addrs, n.Addrs) &&
		slices.Equal(o.PodCIDRs, n.PodCIDRs) && slices.Equal(o.NodePorts, n.NodePorts)
}

// Addrs returns the addresses in the keys of a frontend. minato-agent serves a NodePort at all addresses of the
// machine, which come and go, so its key has the unspecified address. In `minato up`, the Node lists the addresses.
func Addrs(s *model.Service, f model.Frontend, n *model.Node) []netip.Addr {
	if f.Kind != model.NodePort || n.Proxy != nil {
		return []netip.Addr{f.Addr.Addr()}
	}
	return slices.DeleteFunc(n.NodePortAddrs(f.Addr.Addr().Is6()), func(a netip.Addr) bool {
		return s.IsShadowed(netip.AddrPortFrom(a, f.Addr.Port()), f.Protocol)
	})
}

// AtAllAddrs returns the key of the NodePort that serves k, if k's address belongs to the machine.
func (k Key) AtAllAddrs() Key {
	if k.Addr.Is6() {
		k.Addr = netip.IPv6Unspecified()
	} else {
		k.Addr = netip.IPv4Unspecified()
	}
	return k
}
