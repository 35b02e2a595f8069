//go:build linux

package nodes

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"

	"minato/internal/sys/nfnl"
)

// clusterAddrs tracks the Service CIDRs and ClusterIPs that the cluster currently uses, in all IP families.
type clusterAddrs struct {
	layout atomic.Pointer[rangeLayout]

	// The remaining fields are guarded by reconciler.mu.
	addedRanges    []netip.Prefix        // ranges of all ServiceCIDR objects; input to updateRangeLayout
	resolvers      []netip.Addr          // the host's DNS servers; input to updateRangeLayout
	tablesStale    bool                  // the host's tables must be rewritten
	clusterIPs     map[netip.Addr]string // maps each ClusterIP to its Service's name
	overlappingIPs map[netip.Addr]bool   // ClusterIPs that lie inside the host's own networks
}

// rangeLayout is an immutable snapshot of the Service ranges added at run time, and of the host's addresses that
// overlap the cluster's CIDRs.
type rangeLayout struct {
	addedServiceRanges []netip.Prefix // additional Service ranges, minus the ranges in the Config
	hostResolvers      []netip.Prefix // the host's DNS servers inside the ranges
	hostNetworks       []netip.Prefix // the host's own networks, addresses and routes inside the ranges
}

// hostOwnedRanges returns the parts of the cluster's CIDRs that overlap the host's own networks or DNS servers.
func (e *rangeLayout) hostOwnedRanges() []netip.Prefix {
	return slices.Concat(e.hostResolvers, e.hostNetworks)
}

func newClusterAddrs(c Config) *clusterAddrs {
	addrs := &clusterAddrs{
		resolvers:      c.Resolvers,
		clusterIPs:     map[netip.Addr]string{},
		overlappingIPs: map[netip.Addr]bool{},
	}
	addrs.layout.Store(&rangeLayout{})
	return addrs
}

func (h *host) clusterAddrs() *clusterAddrs { return h.boundaries[0].addrs }

// SetServiceRanges updates the host for the current ServiceCIDR objects and DNS servers. Findings reports any failure.
func (n *Network) SetServiceRanges(ctx context.Context, services []netip.Prefix, resolvers []netip.Addr) {
	c := n.host.clusterAddrs()
	n.reconciler.mu.Lock()
	c.addedRanges = services
	c.resolvers = resolvers
	n.reconciler.mu.Unlock()
	n.reconcile(ctx, routesChanged|ipRulesChanged)
}

// ServiceRanges returns the ranges in which a dataplane must drop packets to unallocated ClusterIPs.
func (n *Network) ServiceRanges() (ranges []netip.Prefix) {
	e := n.host.clusterAddrs().layout.Load()
	spared := e.hostResolvers
	if n.config.usesHostNode() { // the machine's own traffic passes the data path too, so exclude all its networks
		spared = e.hostOwnedRanges()
	}
	for _, b := range n.host.boundaries {
		ranges = append(ranges, subtractPrefixes(b.serviceRanges(), spared)...)
	}
	return ranges
}

// UpdateClusterIPs first removes and then adds ClusterIPs in the host's filter. added maps each new ClusterIP to the
// name of its Service. Findings reports any failure.
func (n *Network) UpdateClusterIPs(removed []netip.Addr, added map[netip.Addr]string) {
	n.reconciler.mu.Lock()
	defer n.reconciler.mu.Unlock()

	c := n.host.clusterAddrs()
	batch := nfnl.NewBatch()
	hostOwned := c.layout.Load().hostOwnedRanges()
	// Update the maps, and collect the matching changes for each family's nftables set.
	for _, b := range n.host.boundaries {
		var gone, fresh []nfnl.Element
		for _, a := range removed {
			if b.inFamily(a) {
				if b.belongsInClusterIPSet(a) {
					gone = append(gone, nfnl.Element{Key: a.AsSlice()})
				}
				delete(c.clusterIPs, a)
				delete(c.overlappingIPs, a)
			}
		}

		for a, service := range added {
			if b.inFamily(a) {
				c.clusterIPs[a] = service
				if prefixesContain(hostOwned, a) {
					c.overlappingIPs[a] = true
				}
				if b.belongsInClusterIPSet(a) {
					fresh = append(fresh, nfnl.Element{Key: a.AsSlice()})
				}
			}
		}

		if len(gone) > 0 {
			batch.DeleteElements(b.nftFamily(), TableName(n.host.instance), clusterIPSet, gone...)
		}
		if len(fresh) > 0 {
			batch.AddElements(b.nftFamily(), TableName(n.host.instance), clusterIPSet, fresh...)
		}
	}

	if err := n.host.commit(batch); err != nil { // for example, a firewall has just deleted the table
		c.tablesStale = true // repairRangeFilter rewrites the tables
	}
}

// updateRangeLayout recomputes where the cluster's CIDRs overlap the host's networks. If the result has changed, it
// marks the host's tables as stale.
func (n *Network) updateRangeLayout() error {
	uses, err := n.host.listHostAddrUses(n.config)
	if err != nil {
		return err
	}

	c := n.host.clusterAddrs()
	next := &rangeLayout{}
	for _, b := range n.host.boundaries {
		// Keep the added ranges of this family, minus the parts that the Config covers already.
		added := slices.DeleteFunc(slices.Clone(c.addedRanges), func(p netip.Prefix) bool { return !b.inFamily(p.Addr()) })
		added = subtractPrefixes(added, []netip.Prefix{b.ServiceCIDR, b.PodCIDR, b.NodeCIDR})
		next.addedServiceRanges = append(next.addedServiceRanges, added...)
		// Find the host's DNS servers and networks inside each range.
		for _, r := range append(added, b.ServiceCIDR, b.PodCIDR) {
			for _, a := range c.resolvers {
				if r.Contains(a) && !slices.Contains(n.config.DataPath.Addrs, a) {
					next.hostResolvers = append(next.hostResolvers, singleIPPrefix(a))
				}
			}
			for _, u := range uses {
				next.hostNetworks = append(next.hostNetworks, u.neededPrefixesIn(r)...)
			}
		}
	}

	// Sort the lists and remove duplicates, so that they can be compared with the old ones.
	for _, all := range []*[]netip.Prefix{&next.addedServiceRanges, &next.hostResolvers, &next.hostNetworks} {
		slices.SortFunc(*all, comparePrefixes)
		*all = slices.Compact(*all)
	}

	old := c.layout.Load()
	if slices.Equal(old.addedServiceRanges, next.addedServiceRanges) &&
		slices.Equal(old.hostResolvers, next.hostResolvers) &&
		slices.Equal(old.hostNetworks, next.hostNetworks) {
		return nil
	}

	c.layout.Store(next)
	c.tablesStale = true
	clear(c.overlappingIPs)
	hostOwned := next.hostOwnedRanges()
	for a := range c.clusterIPs {
		if prefixesContain(hostOwned, a) {
			c.overlappingIPs[a] = true
		}
	}
	return nil
}

// repairRangeFilter rewrites the host's tables if they are stale. It also reports ClusterIPs that lie inside a network
// of the host, where another machine may have the same address.
func (n *Network) repairRangeFilter(context.Context) (found []HostProblem, err error) {
	h, c := n.host, n.host.clusterAddrs()
	if c.tablesStale {
		h.tablesFingerprint = "" // forces repairTables to write
		if err := h.repairTables(); err != nil {
			return nil, err
		}
		c.tablesStale = false
	}

	from := "pods"
	if n.config.usesHostNode() {
		from = "pods and this machine"
	}

	report := func(a netip.Addr, also string) {
		found = append(found, HostProblem{Text: fmt.Sprintf("Service %s has the ClusterIP %s, which is also %s, and hides "+
			"another machine with this address from %s; create the Service again with another clusterIP",
			c.clusterIPs[a], a, also, from)})
	}

	for _, a := range c.resolvers {
		if c.clusterIPs[a] != "" {
			report(a, "a DNS server of this machine")
		}
	}

	const maxFindings = 5
	for _, a := range slices.SortedFunc(maps.Keys(c.overlappingIPs), netip.Addr.Compare) {
		if len(found) < maxFindings && !slices.Contains(c.resolvers, a) {
			report(a, "in a network of this machine")
		}
	}
	return found, nil
}

// HostRejectsConnectionsTo reports whether the host's filter rejects connections from the host to a. The filter applies
// unless the user has added a route that sends a to a node.
func (n *Network) HostRejectsConnectionsTo(a netip.Addr) bool {
	n.reconciler.mu.Lock()
	defer n.reconciler.mu.Unlock()

	c := n.host.clusterAddrs()
	if prefixesContain(c.layout.Load().hostOwnedRanges(), a) {
		return false
	}
	hasPodCIDR := func(b boundary) bool { return prefixesContain(b.nodePodCIDRs, a) }
	return c.clusterIPs[a] != "" || slices.ContainsFunc(n.host.boundaries, hasPodCIDR)
}

func prefixesContain(all []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(a) })
}
