package ipam

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// NodeChangesAffectPlan reports whether changes of nodes can change a Plan. They can only if a node's addresses, or
// those of its pods, are in a pool, or if the pools are compared with the node's links.
func NodeChangesAffectPlan(l *model.LoadBalancing, changes []model.NodeChange) bool {
	if l == nil {
		return false
	}
	meetsPool := (&allocator{config: l}).overlapsPool
	inPool := func(n *model.Node) bool {
		return n != nil && (slices.ContainsFunc(n.PodCIDRs, meetsPool) ||
			slices.ContainsFunc(n.Addrs, func(a netip.Addr) bool { return meetsPool(netip.PrefixFrom(a, a.BitLen())) }))
	}
	return slices.ContainsFunc(changes, func(c model.NodeChange) bool {
		return (c.AddrsChanged() && (inPool(c.Old) || inPool(c.New))) || (l.Links != nil && c.Name == l.Links.Node)
	})
}
