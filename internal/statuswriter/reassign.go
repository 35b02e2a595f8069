package statuswriter

import (
	"net/netip"
	"slices"

	"minato/internal/loadbalancer/ipam"
)

// withholdReleasedAddrs removes from decisions any new address that is still in the status of its previous Service. The
// new Service gets it in a later reconcile, after the release was written. That way a failed write cannot leave two
// Services with the same address.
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
