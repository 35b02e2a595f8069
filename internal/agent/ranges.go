package agent

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/netns"
)

// serviceRanges validates the Service ranges from --service-cidr and from ServiceCIDR objects, and passes the valid
// ones to the data plane.
//
// The data plane drops new connections to unallocated addresses in these ranges. A range is therefore refused while it
// contains a node, a pod or an API server. Services in a refused range still work.
type serviceRanges struct {
	flagRanges  []netip.Prefix
	writeRanges func([]netip.Prefix) error // passes the accepted ranges to the data plane
	warn        func(text string)

	mu                  sync.Mutex
	rangesByServiceCIDR map[string][]netip.Prefix
	dialedAPIServers    []netip.Addr
	snapshot            *model.Snapshot // nil until the data plane gets its first snapshot
	lastWriteSucceeded  bool
	acceptedRanges      []netip.Prefix
	refusedRanges       map[netip.Prefix]bool
}

// update calls change with r.mu held. If change returns true, or the last write failed, update validates all ranges
// again and passes the accepted ones to the data plane.
func (r *serviceRanges) update(change func() bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	changed := change()
	if (!changed && r.lastWriteSucceeded) || r.snapshot == nil {
		return
	}

	hostAddrs := hostSubnetAddrs()
	refused := map[netip.Prefix]bool{}
	var accepted []netip.Prefix
	consider := func(origin string, ranges []netip.Prefix) {
		for _, p := range ranges {
			conflict := r.findConflict(p, hostAddrs)
			if conflict == "" {
				accepted = append(accepted, p)
				continue
			}
			if !r.refusedRanges[p] && !refused[p] { // warn only when a range is first refused
				r.warn(fmt.Sprintf("the Service range %s of %s is refused, because it holds %s and would cut it off; "+
					"correct the range", p, origin, conflict))
			}
			refused[p] = true
		}
	}

	consider("--service-cidr", r.flagRanges)
	for _, name := range slices.Sorted(maps.Keys(r.rangesByServiceCIDR)) {
		consider("ServiceCIDR "+name, r.rangesByServiceCIDR[name])
	}

	r.refusedRanges = refused
	if !r.lastWriteSucceeded || !slices.Equal(accepted, r.acceptedRanges) {
		err := r.writeRanges(accepted)
		r.acceptedRanges = accepted
		r.lastWriteSucceeded = err == nil // after an error, the next snapshot tries again
	}
}

// findConflict describes the API server, node address, pod range or host address that lies in the Service range p. It
// returns "" if there is none.
func (r *serviceRanges) findConflict(p netip.Prefix, hostAddrs []netip.Addr) string {
	// The API server's ClusterIP belongs in a Service range, so it is no conflict. Check its endpoints instead.
	servers := r.dialedAPIServers
	if api := r.snapshot.Service(model.APIService); api != nil {
		servers = slices.DeleteFunc(slices.Clone(servers),
			func(a netip.Addr) bool { return slices.Contains(api.ClusterIPs, a) })
		for b := range api.AllBackends() {
			servers = append(servers, b.Addr.Addr())
		}
	}

	if i := slices.IndexFunc(servers, p.Contains); i >= 0 {
		return fmt.Sprintf("the API server %s", servers[i])
	}

	for n := range r.snapshot.Nodes() {
		if i := slices.IndexFunc(n.Addrs, p.Contains); i >= 0 {
			return fmt.Sprintf("the address %s of node %s", n.Addrs[i], n.Name)
		}
		if i := slices.IndexFunc(n.PodCIDRs, p.Overlaps); i >= 0 {
			return fmt.Sprintf("the pod range %s of node %s", n.PodCIDRs[i], n.Name)
		}
	}

	if i := slices.IndexFunc(hostAddrs, p.Contains); i >= 0 {
		return fmt.Sprintf("the address %s of this machine", hostAddrs[i])
	}
	return ""
}

// setSnapshot revalidates the ranges if the API servers or the node addresses have changed. The data plane calls it
// before programming a snapshot.
func (r *serviceRanges) setSnapshot(s *model.Snapshot) {
	r.update(func() bool {
		last := r.snapshot
		r.snapshot = s
		if last == nil || last.Service(model.APIService) != s.Service(model.APIService) {
			return true
		}
		return slices.ContainsFunc(model.Diff(last, s).NodeChanges, func(c model.NodeChange) bool {
			return c.AddrsChanged() && (r.overlapsNode(c.Old) || r.overlapsNode(c.New))
		})
	})
}

// overlapsNode reports whether any configured Service range overlaps the addresses or pod CIDRs of n, which may be nil.
func (r *serviceRanges) overlapsNode(n *model.Node) bool {
	return n != nil && (rangesOverlapNode(r.flagRanges, n) || rangesOverlapNode(flattenRanges(r.rangesByServiceCIDR), n))
}

func flattenRanges(objects map[string][]netip.Prefix) []netip.Prefix {
	return slices.Concat(slices.Collect(maps.Values(objects))...)
}

// rangesOverlapNode reports whether any of ranges overlaps a node's addresses or pod CIDRs.
func rangesOverlapNode(ranges []netip.Prefix, n *model.Node) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool {
		return slices.ContainsFunc(n.Addrs, p.Contains) || slices.ContainsFunc(n.PodCIDRs, p.Overlaps)
	})
}

// hostSubnetAddrs returns the host's addresses, except link-local, /32 and /128 ones. A /32 or /128 address may be a
// ClusterIP that kube-proxy's IPVS mode or NodeLocal DNSCache has assigned to an interface.
func hostSubnetAddrs() (addrs []netip.Addr) {
	ifaceAddrs, _ := net.InterfaceAddrs()
	for _, a := range ifaceAddrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && !p.IsSingleIP() && !p.Addr().IsLinkLocalUnicast() {
			addrs = append(addrs, p.Addr())
		}
	}
	return addrs
}

// startServiceRangeWatch starts watching the Service ranges. If a previous agent has left a range in the kernel that
// contains an address of this node, it removes that range first.
//
// It runs before the takeover, so that an agent without access to nftables fails before it replaces a working one.
func (a *agent) startServiceRangeWatch() error {
	if !a.Components.Proxy {
		return nil
	}

	r := &a.serviceRanges
	r.flagRanges = a.Proxy.ServiceCIDRs
	r.writeRanges = func(ranges []netip.Prefix) error { return a.serviceLayer.SetServiceCIDRs(ranges) }
	r.warn = func(text string) { a.api.RecordNodeWarning(a.NodeName, "ServiceRangeRefused", text) }
	a.Proxy.BeforeProgram = r.setSnapshot
	if err := a.removeRangesContaining(append(hostSubnetAddrs(), a.savedState.Addrs...)...); err != nil {
		return err
	}

	a.Run("service ranges", func(ctx context.Context) error {
		kube.WatchServiceCIDRs(ctx, a.api.Client, a.Log, func(objects map[string][]netip.Prefix) {
			// This call starts the watch on all Nodes if the new ranges require it. Its result is not needed.
			a.nodeWatch.canWatchLocalOnly(ctx, flattenRanges(objects))
			r.update(func() bool {
				r.rangesByServiceCIDR = objects
				return true
			})
		})
		return nil
	})
	return nil
}

// unblockAPIServer removes any Service range that contains the API server's address from the kernel. It runs for every
// new API connection, because an old agent that is still running puts the range back within a second.
func (a *agent) unblockAPIServer(server netip.Addr) {
	r := &a.serviceRanges
	// Do nothing without the proxy component, or during shutdown, when the next agent may own the data plane.
	if r.writeRanges == nil || a.Context().Err() != nil {
		return
	}

	r.update(func() bool {
		known := slices.Contains(r.dialedAPIServers, server)
		if !known {
			r.dialedAPIServers = append(r.dialedAPIServers, server)
		}
		return !known
	})

	_ = a.removeRangesContaining(server) // if the server stays blocked, the client logs its own error
}

// removeRangesContaining removes the Service ranges that contain any of addrs from the kernel.
func (a *agent) removeRangesContaining(addrs ...netip.Addr) error {
	unblocked, err := kernel.UnblockAddrs(netns.NS{}, addrs...)
	if err == nil && len(unblocked) > 0 {
		a.Log.Warn("removed the Service ranges of an earlier agent, because they cut off the node or the API",
			"addresses", unblocked)
	}
	return err
}
