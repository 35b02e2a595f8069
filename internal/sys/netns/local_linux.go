package netns

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// LocalRanges returns the destinations that are local to the namespace: its addresses, and the local routes that cloud
// guest agents add. It omits IPv6 link-local addresses, because there is one for each pod.
func (n NS) LocalRanges(ipv6 bool) (prefixes []netip.Prefix, err error) {
	family := netlink.FAMILY_V4
	if ipv6 {
		family = netlink.FAMILY_V6
	}

	routes, err := RetryDump(func() ([]netlink.Route, error) {
		return openInNamespace(n, func() ([]netlink.Route, error) {
			return netlink.RouteListFiltered(family, &netlink.Route{Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL},
				netlink.RT_FILTER_TABLE|netlink.RT_FILTER_TYPE)
		})
	})
	if err != nil {
		return nil, fmt.Errorf("list the local routes in %s: %w", n, err)
	}

	for _, r := range routes {
		if p, err := netip.ParsePrefix(r.Dst.String()); err == nil && !(ipv6 && p.Addr().IsLinkLocalUnicast()) {
			prefixes = append(prefixes, p)
		}
	}
	return prefixes, nil
}

// Uplink returns the interface index and the gateway of the route to the internet. The index is 0 if there is no such
// route.
func (n NS) Uplink(ipv6 bool) (link int, gateway netip.Addr) {
	far := netip.MustParseAddr("203.0.113.1") // a documentation address, used only for the route lookup
	if ipv6 {
		far = netip.MustParseAddr("3fff::1")
	}

	routes, err := openInNamespace(n, func() ([]netlink.Route, error) { return netlink.RouteGet(far.AsSlice()) })
	if err != nil || len(routes) == 0 {
		return 0, gateway
	}
	gateway, _ = netip.AddrFromSlice(routes[0].Gw)
	return routes[0].LinkIndex, gateway.Unmap()
}
