package run

import (
	"net/netip"
	"os"
	"slices"

	"minato/internal/cluster/nodes"
	"minato/internal/dns/forward"
	"minato/internal/run/instance"
)

// resolvers returns the addresses of the DNS servers that this machine and the cluster ask, also those behind
// systemd-resolved. The cluster's own is left out.
func resolvers(cfg instance.Config) (all []netip.Addr) {
	servers := slices.Clone(cfg.UpstreamDNS)
	for _, file := range []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"} {
		if b, err := os.ReadFile(file); err == nil {
			servers = append(servers, forward.Nameservers(b)...)
		}
	}
	for _, s := range servers {
		if a := s.Addr().Unmap(); !slices.Contains(cfg.DNSAddrs(), a) {
			all = append(all, a)
		}
	}
	return all
}

// guardedServiceRanges returns the addresses at which the data path drops packets that are for no Service.
func guardedServiceRanges(cfg instance.Config) []netip.Prefix {
	return nodes.Without(cfg.ServiceCIDRs(), resolvers(cfg))
}

// established reports whether the instance exists with these ranges, so that only `minato delete` can change them.
func established(inst instance.Instance, cfg instance.Config) bool {
	saved, ok, err := inst.Load()
	return ok && err == nil && saved.Changed(cfg) == ""
}
