package run

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"minato/internal/apply/status"
	"minato/internal/dns/forward"
	"minato/internal/model"
	"minato/internal/run/instance"
	"minato/internal/sys/wake"
)

// resolverAddrs returns the upstream DNS servers of the host and the cluster, including those behind systemd-resolved.
func resolverAddrs(cfg instance.Config) (addrs []netip.Addr) {
	servers := slices.Clone(cfg.UpstreamDNS)
	for _, file := range []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"} {
		if b, err := os.ReadFile(file); err == nil {
			servers = append(servers, forward.ParseNameservers(b)...)
		}
	}

	for _, s := range servers {
		addrs = append(addrs, s.Addr().Unmap())
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs)
}

// instanceExistsWithSameRanges reports whether the instance was already created with the address ranges in cfg. The
// user then cannot change them without `minato delete`.
func instanceExistsWithSameRanges(inst instance.Instance, cfg instance.Config) bool {
	saved, ok, err := inst.LoadConfig()
	return ok && err == nil && saved.ChangedImmutableFlag(cfg) == ""
}

// resolverPollInterval is how often the host's list of DNS servers is reread.
const resolverPollInterval = 2 * time.Second

// startServiceRangeSync keeps the host and the nodes in sync with the ServiceCIDR objects, the ClusterIPs and the
// host's DNS servers.
//
// It must run before the nodes program the kernel. Otherwise they would briefly forget the ranges from ServiceCIDR
// objects after a restart, and let traffic to unallocated ClusterIPs pass.
func (r *runner) startServiceRangeSync() error {
	changed := wake.New()
	serviceCIDRs, err := r.api.Load().WatchServiceCIDRs(changed.Notify)
	if err != nil {
		return err
	}

	// update passes the ServiceCIDRs and DNS servers to the host network, which computes the ranges for the nodes. guarded
	// holds the ranges that all nodes have applied. It is nil after a failure, so that the next call retries.
	var knownCIDRs, guarded []netip.Prefix
	var knownServers []netip.Addr
	update := func(ctx context.Context) {
		currentCIDRs := serviceCIDRs()
		currentServers := resolverAddrs(r.cfg)
		if !slices.Equal(currentCIDRs, knownCIDRs) || !slices.Equal(currentServers, knownServers) {
			knownCIDRs = currentCIDRs
			knownServers = currentServers
			r.network.SetServiceRanges(ctx, knownCIDRs, knownServers)
		}
		if wanted := r.network.ServiceRanges(); !slices.Equal(wanted, guarded) {
			guarded = r.dropUnallocatedClusterIPs(wanted)
		}
	}

	update(r.Context())
	r.Run("Service ranges", func(ctx context.Context) error {
		tick := time.NewTicker(resolverPollInterval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-changed:
			case <-tick.C:
			}
			update(ctx)
		}
	})

	r.Run("ClusterIPs on the host", r.watchClusterIPs)
	return nil
}

// dropUnallocatedClusterIPs makes every node drop traffic to unallocated ClusterIPs in ranges. It returns ranges, or
// nil if any node failed.
func (r *runner) dropUnallocatedClusterIPs(ranges []netip.Prefix) []netip.Prefix {
	var findings []status.Observation
	for _, n := range r.fleet.Nodes {
		if err := n.Services.SetServiceCIDRs(ranges); err != nil {
			findings = append(findings, status.Observation{
				Subsystem: "host",
				Broken:    true,
				Text:      fmt.Sprintf("cannot guard the Service ranges on node %s: %v", n.Name, err),
			})
		}
	}

	r.statusBoard.SetFindings("Service ranges", findings...)
	if len(findings) > 0 {
		return nil
	}
	return ranges
}

// watchClusterIPs tells the node network about added and removed ClusterIPs until ctx is done.
func (r *runner) watchClusterIPs(ctx context.Context) error {
	changed, cancel := r.snapshotBuilder.Subscribe()
	defer cancel()

	prev := model.EmptySnapshot()
	for {
		next := r.snapshotBuilder.Current()
		var removed []netip.Addr
		added := map[netip.Addr]string{}
		for _, c := range model.Diff(prev, next).Services {
			before := prev.Service(c.Name).ClusterIPsOrNil()
			after := next.Service(c.Name).ClusterIPsOrNil()
			if !slices.Equal(before, after) {
				removed = append(removed, before...)
				for _, a := range after {
					added[a] = c.Name.String()
				}
			}
		}

		prev = next
		if len(removed)+len(added) > 0 {
			r.network.UpdateClusterIPs(removed, added)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}
