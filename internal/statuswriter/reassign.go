package statuswriter

import (
	"net/netip"
	"slices"

	"minato/internal/loadbalancer/ipam"
)

// holdBack keeps Services from addresses that are still in the status of their last users. They get them in the round
// after those are written, so that no failed write leaves an address with two Services.
// leaving has the addresses that earlier rounds are still removing; holdBack adds to it.
func holdBack(decisions []ipam.Decision, leaving map[netip.Addr]bool) {
	for i := range decisions {
		addLeaving(leaving, &decisions[i])
	}
	for i := range decisions {
		d := &decisions[i]
		waits := func(a netip.Addr) bool { return leaving[a] && !slices.Contains(d.PreviousAddrs, a) }
		if slices.ContainsFunc(d.Addrs, waits) {
			d.Addrs = slices.DeleteFunc(slices.Clone(d.Addrs), waits)
		}
	}
}
