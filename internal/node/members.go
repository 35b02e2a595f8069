package node

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"

	"minato/internal/model"
)

// members is an apply.Publisher that knows the addresses of the cluster's nodes and pods.
type members struct {
	shown  *model.Snapshot
	ranges atomic.Pointer[ranges]
}

// newMembers makes members that know one node, until the API tells more.
func newMembers(n model.Node) *members {
	m := &members{}
	m.ranges.Store(rangesOf(n.Addrs, n.PodCIDRs))
	return m
}

// Name is the component's name in reports.
func (*members) Name() string { return "dns clients" }

// Withdraw does nothing: the pods of a node that has left may still ask.
func (*members) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish learns the nodes of next, if they have changed.
func (m *members) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	if !next.Complete {
		return nil
	}

	changed := model.Diff(m.shown, next).NodeAddrsChanged() || !slices.Equal(clusterCIDRs(m.shown), clusterCIDRs(next))
	m.shown = next
	if !changed {
		return nil
	}

	var addrs []netip.Addr
	pods := slices.Clone(clusterCIDRs(next))
	for n := range next.Nodes() {
		addrs, pods = append(addrs, n.Addrs...), append(pods, n.PodCIDRs...)
	}

	m.ranges.Store(rangesOf(addrs, pods))
	return nil
}

// clusterCIDRs returns the ranges of all pods, because some pod networks ignore those of the Nodes. s may be nil.
func clusterCIDRs(s *model.Snapshot) []netip.Prefix {
	if s == nil || s.Node == nil || s.Node.Proxy == nil {
		return nil
	}
	return s.Node.Proxy.ClusterCIDRs
}

// has reports whether an address belongs to a node or to a pod. It may be called at any time.
func (m *members) has(a netip.Addr) bool { return m.ranges.Load().contain(a) }

// ranges are any number of address ranges. Finding an address takes a few lookups: one for each length of a prefix.
type ranges struct {
	lengths []int
	all     map[netip.Prefix]bool
}

func rangesOf(addrs []netip.Addr, prefixes []netip.Prefix) *ranges {
	r := &ranges{all: make(map[netip.Prefix]bool, len(addrs)+len(prefixes))}
	add := func(p netip.Prefix) {
		r.all[p.Masked()] = true
		if !slices.Contains(r.lengths, p.Bits()) {
			r.lengths = append(r.lengths, p.Bits())
		}
	}

	for _, a := range addrs {
		add(netip.PrefixFrom(a, a.BitLen()))
	}

	for _, p := range prefixes {
		add(p)
	}
	return r
}

func (r *ranges) contain(a netip.Addr) bool {
	return slices.ContainsFunc(r.lengths, func(bits int) bool {
		p, err := a.Prefix(bits) // an error if an IPv4 address has fewer bits
		return err == nil && r.all[p]
	})
}
