package statuswriter

import (
	"net/netip"
	"slices"

	"minato/internal/loadbalancer/ipam"
)

// withholdReleasedAddrs keeps Services from addresses that are still in the status of their last users. They get them in the round
// after those are written, so that no failed write leaves an address with two Services.
// leaving has the addresses that earlier rounds are still removing; withholdReleasedAddrs adds to it.
func withholdReleasedAddrs(decisions []ipam.Decision, released map[netip.Addr]bool) {
	for i := range decisions {
		addReleasedAddrs(released, &decisions[i])
	}
	for i := range decisions {
		d := &decisions[i]
		stillInUse := func(a netip.Addr) bool { return released[a] && !slices.Contains(d.PreviousAddrs, a) }
		if slices.ContainsFunc(d.Addrs, stillInUse) {
			d.Addrs = slices.DeleteFunc(slices.Clone(d.Addrs), stillInUse)
		}
	}
}
