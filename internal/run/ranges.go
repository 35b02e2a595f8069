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

// resolvers returns the addresses of the DNS servers that this machine and the cluster ask, also those behind
// systemd-resolved.
func resolvers(cfg instance.Config) (all []netip.Addr) {
	servers := slices.Clone(cfg.UpstreamDNS)
	for _, file := range []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"} {
		if b, err := os.ReadFile(file); err == nil {
			servers = append(servers, forward.ParseNameservers(b)...)
		}
	}
	for _, s := range servers {
		all = append(all, s.Addr().Unmap())
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// established reports whether the instance exists with these ranges, so that only `minato delete` can change them.
func established(inst instance.Instance, cfg instance.Config) bool {
	saved, ok, err := inst.LoadConfig()
	return ok && err == nil && saved.ChangedImmutableFlag(cfg) == ""
}

// rangesInterval is how often the DNS servers of this machine are read again.
const rangesInterval = 2 * time.Second

// startRanges keeps the host and the data paths in line with the ServiceCIDR objects, the ClusterIPs and the DNS
// servers of this machine. It runs before the data paths start, so that a restart leaves no added range unguarded.
func (u *up) startRanges() error {
	changed := wake.New()
	serviceCIDRs, err := u.api.Load().WatchServiceCIDRs(changed.Notify)
	if err != nil {
		return err
	}

	var services, guarded []netip.Prefix
	var servers []netip.Addr
	update := func(ctx context.Context) {
		now := serviceCIDRs()
		asked := resolvers(u.cfg)
		if !slices.Equal(now, services) || !slices.Equal(asked, servers) {
			services = now
			servers = asked
			u.network.SetServiceRanges(ctx, services, servers)
		}
		if wanted := u.network.ServiceRanges(); !slices.Equal(wanted, guarded) {
			guarded = u.guardServiceRanges(wanted)
		}
	}

	update(u.Context())
	u.Run("Service ranges", func(ctx context.Context) error {
		tick := time.NewTicker(rangesInterval)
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

	u.Run("ClusterIPs on the host", u.followClusterIPs)
	return nil
}

// guardServiceRanges gives the ranges to the data path of every node. It returns them, or nil after a failure.
func (u *up) guardServiceRanges(ranges []netip.Prefix) []netip.Prefix {
	var failed []status.Observation
	for _, n := range u.fleet.Nodes {
		if err := n.Services.SetServiceCIDRs(ranges); err != nil {
			failed = append(failed, status.Observation{
				Part:   "host",
				Broken: true,
				Text:   fmt.Sprintf("cannot guard the Service ranges on node %s: %v", n.Name, err),
			})
		}
	}

	u.board.SetFindings("Service ranges", failed...)
	if len(failed) > 0 {
		return nil
	}
	return ranges
}

// followClusterIPs tells the network which addresses Services have.
func (u *up) followClusterIPs(ctx context.Context) error {
	changed, cancel := u.builder.Subscribe()
	defer cancel()

	for seen := model.EmptySnapshot(); ; {
		next := u.builder.Current()
		var removed []netip.Addr
		added := map[netip.Addr]string{}
		for _, c := range model.Diff(seen, next).Services {
			before := seen.Service(c.Name).ClusterAddrs()
			now := next.Service(c.Name).ClusterAddrs()
			if !slices.Equal(before, now) {
				removed = append(removed, before...)
				for _, a := range now {
					added[a] = c.Name.String()
				}
			}
		}

		seen = next
		if len(removed)+len(added) > 0 {
			u.network.UpdateClusterIPs(removed, added)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}
