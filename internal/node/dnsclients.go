package node

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"

	"minato/internal/model"
)

// clusterClients tracks the addresses of the cluster's nodes and pods, which may always query DNS. It is an
// apply.Publisher.
type clusterClients struct {
	lastSnapshot *model.Snapshot
	ranges       atomic.Pointer[prefixSet]
}

// newClusterClients returns a set with the addresses and pod CIDRs of node n. Publish adds the other nodes.
func newClusterClients(n model.Node) *clusterClients {
	m := &clusterClients{}
	m.ranges.Store(newPrefixSet(n.Addrs, n.PodCIDRs))
	return m
}

func (*clusterClients) Name() string { return "dns clients" }

// Withdraw does nothing, because the pods of a removed node may still send queries.
func (*clusterClients) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish updates the addresses if the nodes or the cluster CIDRs have changed.
func (m *clusterClients) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	if !next.Complete {
		return nil
	}

	changed := model.Diff(m.lastSnapshot, next).NodeAddrsChanged() ||
		!slices.Equal(clusterCIDRs(m.lastSnapshot), clusterCIDRs(next))
	m.lastSnapshot = next
	if !changed {
		return nil
	}

	var addrs []netip.Addr
	pods := slices.Clone(clusterCIDRs(next))
	for n := range next.Nodes() {
		addrs = append(addrs, n.Addrs...)
		pods = append(pods, n.PodCIDRs...)
	}

	m.ranges.Store(newPrefixSet(addrs, pods))
	return nil
}

// clusterCIDRs returns kube-proxy's cluster-wide pod ranges. They are needed because some CNI plugins assign pod IPs
// outside the Nodes' podCIDRs. s may be nil.
func clusterCIDRs(s *model.Snapshot) []netip.Prefix {
	if s == nil || s.Node == nil || s.Node.KubeProxy == nil {
		return nil
	}
	return s.Node.KubeProxy.ClusterCIDRs
}

// contains reports whether an address belongs to a node or a pod. It is safe for concurrent use.
func (m *clusterClients) contains(a netip.Addr) bool { return m.ranges.Load().contains(a) }

// prefixSet is a set of IP prefixes. Finding an address takes one map lookup for each distinct prefix length.
type prefixSet struct {
	prefixLengths []int
	prefixes      map[netip.Prefix]bool
}

// newPrefixSet returns a set of the given prefixes, plus a single-address prefix for each of addrs.
func newPrefixSet(addrs []netip.Addr, prefixes []netip.Prefix) *prefixSet {
	set := &prefixSet{prefixes: make(map[netip.Prefix]bool, len(addrs)+len(prefixes))}
	add := func(p netip.Prefix) {
		set.prefixes[p.Masked()] = true
		if !slices.Contains(set.prefixLengths, p.Bits()) {
			set.prefixLengths = append(set.prefixLengths, p.Bits())
		}
	}

	for _, a := range addrs {
		add(netip.PrefixFrom(a, a.BitLen()))
	}
	for _, p := range prefixes {
		add(p)
	}
	return set
}

func (r *prefixSet) contains(a netip.Addr) bool {
	return slices.ContainsFunc(r.prefixLengths, func(bits int) bool {
		p, err := a.Prefix(bits) // fails for an IPv4 address if bits is above 32
		return err == nil && r.prefixes[p]
	})
}
