package statuswriter

import (
	"net/netip"
	"slices"

	"minato/internal/loadbalancer/ipam"
)

// withholdReleasedAddrs keeps an address from moving directly from one Service to another. It removes the address from
// the new Service's decision until the old Service's status no longer has it. Otherwise a failed write could leave both
// Services with the address.
//
// released holds the addresses that earlier reconciles are still removing. The function adds to it.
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
