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

// serviceRanges chooses the ranges of ClusterIPs that the data path guards: those of the flag and of the ServiceCIDRs.
// The data path drops new connections to all other addresses in a range. So a range that holds a node, a pod or an API
// server is refused, for as long as it does. The Services in it work all the same.
type serviceRanges struct {
	fromFlag    []netip.Prefix
	writeRanges func([]netip.Prefix) error // to the data path
	warn        func(text string)

	mu            sync.Mutex
	fromObjects   map[string][]netip.Prefix
	dialedServers []netip.Addr
	snapshot      *model.Snapshot // nil until the data path gets its first
	written       bool            // the data path has applied
	applied       []netip.Prefix
	refused       map[netip.Prefix]bool
}

// update changes what the ranges depend on. change reports whether that may matter.
func (r *serviceRanges) update(change func() bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if (!change() && r.written) || r.snapshot == nil {
		return
	}

	hostAddrs := networkAddrs()
	refused := map[netip.Prefix]bool{}
	var accepted []netip.Prefix
	consider := func(origin string, ranges []netip.Prefix) {
		for _, p := range ranges {
			conflict := r.findConflict(p, hostAddrs)
			if conflict == "" {
				accepted = append(accepted, p)
				continue
			}
			if !r.refused[p] && !refused[p] {
				r.warn(fmt.Sprintf("the Service range %s of %s is refused, because it holds %s and would cut it off; "+
					"correct the range", p, origin, conflict))
			}
			refused[p] = true
		}
	}

	consider("--service-cidr", r.fromFlag)
	for _, name := range slices.Sorted(maps.Keys(r.fromObjects)) {
		consider("ServiceCIDR "+name, r.fromObjects[name])
	}

	r.refused = refused
	if !r.written || !slices.Equal(accepted, r.applied) {
		r.applied, r.written = accepted, r.writeRanges(accepted) == nil // after an error, the next snapshot tries again
	}
}

// findConflict names something in a range that must stay reachable; empty if there is nothing.
func (r *serviceRanges) findConflict(p netip.Prefix, hostAddrs []netip.Addr) string {
	servers := r.dialedServers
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

// setSnapshot is called before the data path programs a snapshot.
func (r *serviceRanges) setSnapshot(s *model.Snapshot) {
	r.update(func() bool {
		last := r.snapshot
		r.snapshot = s
		return last == nil || last.Service(model.APIService) != s.Service(model.APIService) ||
			slices.ContainsFunc(model.Diff(last, s).NodeChanges, func(c model.NodeChange) bool {
				return c.AddrsChanged() && (r.overlapsNode(c.Old) || r.overlapsNode(c.New))
			})
	})
}

// overlapsNode reports whether any range holds a node or its pods. Other nodes come and go without a look at all the rest.
func (r *serviceRanges) overlapsNode(n *model.Node) bool {
	return n != nil && (rangesOverlapNode(r.fromFlag, n) || rangesOverlapNode(flattenRanges(r.fromObjects), n))
}

func flattenRanges(objects map[string][]netip.Prefix) []netip.Prefix {
	return slices.Concat(slices.Collect(maps.Values(objects))...)
}

// rangesOverlapNode reports whether one of the ranges holds a node or its pods.
func rangesOverlapNode(ranges []netip.Prefix, n *model.Node) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool {
		return slices.ContainsFunc(n.Addrs, p.Contains) || slices.ContainsFunc(n.PodCIDRs, p.Overlaps)
	})
}

// networkAddrs returns this machine's addresses in networks. Single addresses are left out: kube-proxy's IPVS mode and
// NodeLocal DNSCache put ClusterIPs on a link in that way.
func networkAddrs() (addrs []netip.Addr) {
	ifaceAddrs, _ := net.InterfaceAddrs()
	for _, a := range ifaceAddrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && !p.IsSingleIP() && !p.Addr().IsLinkLocalUnicast() {
			addrs = append(addrs, p.Addr())
		}
	}
	return addrs
}

// startServiceRanges prepares the ranges, and repairs this node if an earlier agent has cut it off. It runs before the
// takeover, so an agent that may not use nftables replaces no other.
func (a *agent) startServiceRanges() error {
	if !a.Components.Proxy {
		return nil
	}

	r := &a.ranges
	r.fromFlag = a.Proxy.ServiceCIDRs
	r.writeRanges = func(ranges []netip.Prefix) error { return a.services.SetServiceCIDRs(ranges) }
	r.warn = func(text string) { a.api.RecordNodeWarning(a.NodeName, "ServiceRangeRefused", text) }
	a.Proxy.BeforeProgram = r.setSnapshot
	if err := a.unblockAddrs(append(networkAddrs(), a.saved.Addrs...)...); err != nil {
		return err
	}

	a.Run("service ranges", func(ctx context.Context) error {
		kube.WatchServiceCIDRs(ctx, a.api.Client, a.Log, func(objects map[string][]netip.Prefix) {
			a.nodeWatch.canWatchLocalOnly(ctx, flattenRanges(objects))
			r.update(func() bool { r.fromObjects = objects; return true })
		})
		return nil
	})
	return nil
}

// unblockAPIServer keeps the way to an API server open. It is called for every connection, because an earlier agent that
// still runs writes its ranges again within a second.
func (a *agent) unblockAPIServer(server netip.Addr) {
	r := &a.ranges
	if r.writeRanges == nil || a.Context().Err() != nil { // the data path may be that of the next agent
		return
	}
	r.update(func() bool {
		known := slices.Contains(r.dialedServers, server)
		if !known {
			r.dialedServers = append(r.dialedServers, server)
		}
		return !known
	})
	_ = a.unblockAddrs(server) // if the way stays closed, the client logs its own error
}

func (a *agent) unblockAddrs(addrs ...netip.Addr) error {
	unblocked, err := kernel.UnblockAddrs(netns.NS{}, addrs...)
	if err == nil && len(unblocked) > 0 {
		a.Log.Warn("removed the Service ranges of an earlier agent, because they cut off the node or the API",
			"addresses", unblocked)
	}
	return err
}
