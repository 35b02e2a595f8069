package ipam

import (
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// ExplainOutsideSubnet explains why machines on the LAN cannot reach a load balancer address directly, and what to do
// about it. The results are empty if they can reach it.
//
// formerNetworks lists the networks to which this machine used to be connected. stranded is true if the address became
// unreachable because the machine moved to another network. If it is false, the address may be routed on purpose.
func ExplainOutsideSubnet(
	config *model.LoadBalancing, formerNetworks []netip.Prefix, addr netip.Addr,
) (reason, advice string, stranded bool) {
	pool := config.PoolByAddr(addr)
	if pool == nil || len(pool.BGPAdvertisements) > 0 || model.PrefixesContain(config.Networks, addr) {
		return "", "", false
	}

	i := slices.IndexFunc(config.Networks, func(n netip.Prefix) bool { return n.Addr().Is6() == addr.Is6() })
	if i < 0 {
		return "", "", false
	}
	reason = fmt.Sprintf("%s is outside the nodes' network %s", addr, config.Networks[i].Masked())

	const moved = ", because this machine has moved, so machines on the LAN cannot reach it"
	switch {
	case pool.Object.Kind == "": // the pool comes from --lb-range, which was inside the network when it was set
		advice = "choose addresses of this network with `minato up --detach --replace --lb-range FIRST-LAST`"
		return reason + moved, advice, true
	case model.PrefixesContain(formerNetworks, addr):
		return reason + moved, fmt.Sprintf("give pool %q addresses of this network", pool.Name), true
	}
	return reason + ", so it needs a route to a node", fmt.Sprintf("add one, or change pool %q", pool.Name), false
}

// checkInterfaceNetworks warns about each pool range that is outside the networks of the node on which the allocator
// runs. It skips BGP pools, and pools that this node does not announce, because other nodes may be on other networks.
func checkInterfaceNetworks(s *model.Snapshot) []model.ConfigNote {
	links := s.LoadBalancing.AllocatorNetworks
	if links == nil {
		return nil
	}

	node := s.NodeByName(links.Node)
	selectsNode := func(a model.L2Advertisement) bool { return node != nil && a.Nodes.Match(node.Labels) }

	var warnings []model.ConfigNote
	for _, pool := range s.LoadBalancing.Pools {
		if len(pool.BGPAdvertisements) > 0 ||
			(pool.RestrictedByAdvertisements && !slices.ContainsFunc(pool.L2Advertisements, selectsNode)) {
			continue
		}

		for _, r := range pool.Ranges {
			if model.PrefixesContain(links.Networks, r.First) && model.PrefixesContain(links.Networks, r.Last) {
				continue
			}
			text := fmt.Sprintf("pool %q: %s is not all inside the networks %v of the links of node %s, so machines on its "+
				"LANs may not reach the addresses outside; use other addresses, or route them to a node",
				pool.Name, r, links.Networks, links.Node)
			warnings = append(warnings, model.ConfigNote{Object: pool.Object, Reason: model.PoolOutsideNetwork, Text: text})
		}
	}
	return warnings
}
