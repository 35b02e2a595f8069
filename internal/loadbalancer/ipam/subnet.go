package ipam

import (
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// ExplainOutsideSubnet says why machines on the LAN do not ask for a load balancer address, and what to do; empty if
// they do. An address outside the nodes' network may be routed to a node on purpose. stranded is true if that is not
// the reason: the address was in the network before the machine moved. former lists the networks that the machine has
// left.
func ExplainOutsideSubnet(
	l *model.LoadBalancing, former []netip.Prefix, a netip.Addr,
) (why, advice string, stranded bool) {
	pool := l.PoolByAddr(a)
	if pool == nil || len(pool.BGP) > 0 || model.PrefixesContain(l.Networks, a) {
		return "", "", false
	}

	for _, n := range l.Networks {
		if n.Addr().Is6() != a.Is6() {
			continue
		}
		why = fmt.Sprintf("%s is outside the nodes' network %s", a, n.Masked())
		const moved = ", because this machine has moved, so machines on the LAN cannot reach it"
		switch {
		case pool.Object.Kind == "": // --lb-range was inside the network when it was given
			return why + moved,
				"choose addresses of this network with `minato up --detach --replace --lb-range FIRST-LAST`", true
		case model.PrefixesContain(former, a):
			return why + moved, fmt.Sprintf("give pool %q addresses of this network", pool.Name), true
		}
		return why + ", so it needs a route to a node", fmt.Sprintf("add one, or change pool %q", pool.Name), false
	}
	return "", "", false
}

// checkInterfaceNetworks lists the ranges that are in the network of none of the links in LoadBalancing.Links. It passes over pools
// that only other nodes announce, because these may have other links.
func checkInterfaceNetworks(s *model.Snapshot) (all []model.ConfigNote) {
	links := s.LoadBalancing.Links
	if links == nil {
		return nil
	}

	node := s.NodeByName(links.Node)
	selects := func(a model.L2Advertisement) bool { return node != nil && a.Nodes.Match(node.Labels) }
	for _, p := range s.LoadBalancing.Pools {
		if len(p.BGP) > 0 || (p.Advertised && !slices.ContainsFunc(p.Advertisements, selects)) {
			continue
		}

		for _, r := range p.Ranges {
			if !model.PrefixesContain(links.Networks, r.First) || !model.PrefixesContain(links.Networks, r.Last) {
				all = append(all, model.ConfigNote{
					Object: p.Object,
					Reason: model.PoolOutsideNetwork,
					Text: fmt.Sprintf("pool %q: %s is not all inside the networks %v of the links of node %s, so machines on its "+
						"LANs may not reach the addresses outside; use other addresses, or route them to a node", p.Name, r,
						links.Networks, links.Node),
				})
			}
		}
	}
	return all
}
