package ipam

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// NodeChangesAffectPlan reports whether changes to nodes can change a Plan. A node matters only if its addresses or pod
// CIDRs overlap a pool, or if it is the node whose networks the pools are compared with.
func NodeChangesAffectPlan(config *model.LoadBalancing, changes []model.NodeChange) bool {
	if config == nil {
		return false
	}

	for _, change := range changes {
		if change.AddrsChanged() && (nodeOverlapsPool(config, change.Old) || nodeOverlapsPool(config, change.New)) {
			return true
		}
		if config.AllocatorNetworks != nil && change.Name == config.AllocatorNetworks.Node {
			return true
		}
	}
	return false
}

// nodeOverlapsPool reports whether an address or a pod CIDR of node, which may be nil, overlaps a pool.
func nodeOverlapsPool(config *model.LoadBalancing, node *model.Node) bool {
	if node == nil {
		return false
	}
	cidrOverlaps := func(cidr netip.Prefix) bool { return overlapsPool(config, cidr) }
	addrOverlaps := func(addr netip.Addr) bool { return overlapsPool(config, netip.PrefixFrom(addr, addr.BitLen())) }
	return slices.ContainsFunc(node.PodCIDRs, cidrOverlaps) || slices.ContainsFunc(node.Addrs, addrOverlaps)
}
