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

// claims are the addresses that the cluster has at the moment. The borders of a host share them.
type claims struct {
	extent atomic.Pointer[extent]

	// The rest is guarded by keeper.mu.
	added      []netip.Prefix // for the next extent
	resolvers  []netip.Addr   // likewise
	stale      bool           // the host's tables do not match
	clusterIPs map[netip.Addr]string
	contested  map[netip.Addr]bool // the ClusterIPs that the extent spares
}

// extent says how the ranges of the cluster differ from those in its Config. It is immutable.
type extent struct {
	added     []netip.Prefix // Service ranges, without the parts that the Config's ranges have
	resolvers []netip.Prefix // the host's DNS servers inside the ranges
	networks  []netip.Prefix // the host's own networks, addresses and routes inside the ranges
}

// spared returns the parts of the ranges that stay with the host.
func (e *extent) spared() []netip.Prefix { return slices.Concat(e.resolvers, e.networks) }

func newClaims(c Config) *claims {
	all := &claims{resolvers: c.Resolvers, clusterIPs: map[netip.Addr]string{}, contested: map[netip.Addr]bool{}}
	all.extent.Store(&extent{})
	return all
}

func (h *host) claims() *claims { return h.borders[0].claims }

// SetServiceRanges sets the ranges of all ServiceCIDR objects, and replaces Config.Resolvers. Failures become findings.
func (n *Network) SetServiceRanges(ctx context.Context, services []netip.Prefix, resolvers []netip.Addr) {
	c := n.host.claims()
	n.keeper.mu.Lock()
	c.added = services
	c.resolvers = resolvers
	n.keeper.mu.Unlock()
	n.reconcile(ctx, routesChanged|policyChanged)
}

// ServiceRanges returns the addresses at which a data path has to drop packets that are for no Service.
func (n *Network) ServiceRanges() (all []netip.Prefix) {
	e := n.host.claims().extent.Load()
	spared := e.resolvers
	if n.config.onHost() { // the data path sees the machine's own traffic
		spared = e.spared()
	}
	for _, b := range n.host.borders {
		all = append(all, without(b.serviceRanges(), spared)...)
	}
	return all
}

// UpdateClusterIPs removes ClusterIPs, and then adds others with the names of their Services. Failures become findings.
func (n *Network) UpdateClusterIPs(removed []netip.Addr, added map[netip.Addr]string) {
	n.keeper.mu.Lock()
	defer n.keeper.mu.Unlock()

	c := n.host.claims()
	batch := nfnl.NewBatch()
	spared := c.extent.Load().spared()
	for _, b := range n.host.borders {
		var gone, fresh []nfnl.Element
		for _, a := range removed {
			if b.has(a) {
				if b.lists(a) {
					gone = append(gone, nfnl.Element{Key: a.AsSlice()})
				}
				delete(c.clusterIPs, a)
				delete(c.contested, a)
			}
		}

		for a, service := range added {
			if b.has(a) {
				c.clusterIPs[a] = service
				if contains(spared, a) {
					c.contested[a] = true
				}
				if b.lists(a) {
					fresh = append(fresh, nfnl.Element{Key: a.AsSlice()})
				}
			}
		}

		if len(gone) > 0 {
			batch.DeleteElements(b.nft(), TableName(n.host.instance), clusterIPSet, gone...)
		}
		if len(fresh) > 0 {
			batch.AddElements(b.nft(), TableName(n.host.instance), clusterIPSet, fresh...)
		}
	}

	if err := n.host.commit(batch); err != nil { // for example, a firewall has just deleted the table
		c.stale = true
	}
}

// observeExtent compares the ranges with the networks of the host, and updates the extent.
func (n *Network) observeExtent() error {
	uses, err := n.host.uses(n.config)
	if err != nil {
		return err
	}

	c := n.host.claims()
	next := &extent{}
	for _, b := range n.host.borders {
		added := slices.DeleteFunc(slices.Clone(c.added), func(p netip.Prefix) bool { return !b.has(p.Addr()) })
		added = without(added, []netip.Prefix{b.ServiceCIDR, b.PodCIDR, b.NodeCIDR})
		next.added = append(next.added, added...)
		for _, r := range append(added, b.ServiceCIDR, b.PodCIDR) {
			for _, a := range c.resolvers {
				if r.Contains(a) && !slices.Contains(n.config.DataPath.Addrs, a) {
					next.resolvers = append(next.resolvers, single(a))
				}
			}
			for _, u := range uses {
				next.networks = append(next.networks, u.inside(r)...)
			}
		}
	}

	for _, all := range []*[]netip.Prefix{&next.added, &next.resolvers, &next.networks} {
		slices.SortFunc(*all, comparePrefixes)
		*all = slices.Compact(*all)
	}

	if e := c.extent.Load(); slices.Equal(e.added, next.added) && slices.Equal(e.resolvers, next.resolvers) &&
		slices.Equal(e.networks, next.networks) {
		return nil
	}

	c.extent.Store(next)
	c.stale = true
	clear(c.contested)
	spared := next.spared()
	for a := range c.clusterIPs {
		if contains(spared, a) {
			c.contested[a] = true
		}
	}
	return nil
}

// repairClaims rewrites the host's tables if they do not match the claims, and reports ClusterIPs that other machines
// may have too.
func (n *Network) repairClaims(context.Context) (found []HostProblem, err error) {
	h, c := n.host, n.host.claims()
	if c.stale {
		h.written = ""
		if err := h.repairTables(); err != nil {
			return nil, err
		}
		c.stale = false
	}

	from := "pods"
	if n.config.onHost() {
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

	const enough = 5
	for _, a := range slices.SortedFunc(maps.Keys(c.contested), netip.Addr.Compare) {
		if len(found) < enough && !slices.Contains(c.resolvers, a) {
			report(a, "in a network of this machine")
		}
	}
	return found, nil
}

// HostRejects reports whether the host refuses its own connections to an address, unless a route leads them to a node.
func (n *Network) HostRejects(a netip.Addr) bool {
	n.keeper.mu.Lock()
	defer n.keeper.mu.Unlock()
	c := n.host.claims()
	return !contains(c.extent.Load().spared(), a) && (c.clusterIPs[a] != "" ||
		slices.ContainsFunc(n.host.borders, func(b border) bool { return contains(b.nodePods, a) }))
}

func contains(all []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(a) })
}
