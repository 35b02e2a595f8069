package run

import (
	"net/netip"

	"minato/internal/model"
	"minato/internal/run/instance"
	"minato/internal/source"
)

// loadBalancerDefaults returns the load balancer settings that apply while no ConfigMap defines pools. An instance with
// its own network gets a default pool. With --host, any address may belong to another machine, so the user must specify
// a free range.
func loadBalancerDefaults(c instance.Config) source.LoadBalancerDefaults {
	defaults := source.LoadBalancerDefaults{NodeNetworks: c.NodeCIDRs(), ReservedAddrs: map[netip.Addr]string{}}
	for _, a := range c.HostAddrs() {
		defaults.ReservedAddrs[a] = "this machine"
	}

	ranges := c.LoadBalancerRanges
	if len(ranges) == 0 && !c.HostIsNode {
		for _, f := range c.Families {
			first, last := f.LoadBalancerRange()
			ranges = append(ranges, model.AddrRange{First: first, Last: last})
		}
	}

	if c.HostIsNode {
		defaults.NoPoolHint = "choose some of your network that your router does not give out, " +
			"and start with `minato up --host --lb-range FIRST-LAST`, or name them in an IPAddressPool"
	}
	if len(ranges) > 0 {
		defaults.Pools = []model.Pool{{Name: "default", AutoAssign: true, Ranges: ranges}}
	}
	return defaults
}
