package netns

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// LocalRanges returns the destinations that the namespace takes for its own: its addresses, and the local routes that
// the guest agents of clouds add. It leaves out the link-local addresses of IPv6, of which each pod's link has one.
func (n NS) LocalRanges(ipv6 bool) (all []netip.Prefix, err error) {
	family := netlink.FAMILY_V4
	if ipv6 {
		family = netlink.FAMILY_V6
	}
	routes, err := Dump(func() ([]netlink.Route, error) {
		return open(n, func() ([]netlink.Route, error) {
			return netlink.RouteListFiltered(family, &netlink.Route{Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL},
				netlink.RT_FILTER_TABLE|netlink.RT_FILTER_TYPE)
		})
	})
	if err != nil {
		return nil, fmt.Errorf("list the local routes in %s: %w", n, err)
	}
	for _, r := range routes {
		if p, err := netip.ParsePrefix(r.Dst.String()); err == nil && !(ipv6 && p.Addr().IsLinkLocalUnicast()) {
			all = append(all, p)
		}
	}
	return all, nil
}
