//go:build linux

package nodes

import (
	"cmp"
	"math"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// partitionDefaultRoutes divides the unicast routes into those that act as a default route, and the rest.
//
// VPN clients override the default route with several narrower ones, such as 0.0.0.0/1 and 128.0.0.0/1. So routes also
// count as default if they share an interface and a table, and together cover at least half of the internet. A more
// specific route inside one of them does not count.
func partitionDefaultRoutes(routes []netlink.Route) (defaults, others []netlink.Route) {
	type routeGroup struct{ family, table, link int }
	routes = slices.DeleteFunc(slices.Clone(routes), func(r netlink.Route) bool { return r.Type != unix.RTN_UNICAST })
	slices.SortStableFunc(routes, func(a, b netlink.Route) int {
		return comparePrefixes(toPrefix(a.Dst), toPrefix(b.Dst))
	})

	// Add up the share of the internet that each interface and table covers. Skip routes nested in a wider one, which the
	// sort has put first.
	lastOuter := map[routeGroup]netip.Prefix{}
	covered := map[routeGroup]float64{}
	nested := make([]bool, len(routes))
	for i, r := range routes {
		group := routeGroup{r.Family, r.Table, r.LinkIndex}
		dst := toPrefix(r.Dst)
		nested[i] = lastOuter[group].Overlaps(dst)
		if !nested[i] && dst.Bits() > 0 {
			lastOuter[group] = dst
			covered[group] += shareOfInternet(dst)
		}
	}

	for i, r := range routes {
		const widestPrivate = 7 // fc00::/7 is the widest private range
		bits := toPrefix(r.Dst).Bits()
		groupIsDefault := covered[routeGroup{r.Family, r.Table, r.LinkIndex}] >= 0.5
		if bits <= 1 || (groupIsDefault && (!nested[i] || bits < widestPrivate)) {
			defaults = append(defaults, r)
		} else {
			others = append(others, r)
		}
	}
	return defaults, others
}

// shareOfInternet returns the fraction of the internet's addresses that p covers. For IPv6, the internet is 2000::/3.
func shareOfInternet(p netip.Prefix) float64 {
	all := netip.PrefixFrom(netip.AddrFrom16([16]byte{0x20}), 3)
	switch {
	case p.Addr().Is4():
		return math.Ldexp(1, -p.Bits())
	case p.Overlaps(all):
		return min(1, math.Ldexp(1, all.Bits()-p.Bits()))
	}
	return 0
}

// comparePrefixes orders prefixes by address, and a wider one before those inside of it.
func comparePrefixes(p, q netip.Prefix) int {
	return cmp.Or(p.Addr().Compare(q.Addr()), p.Bits()-q.Bits())
}

// subtractPrefixes returns prefixes that cover the addresses of ranges, except those in holes.
func subtractPrefixes(ranges, holes []netip.Prefix) (rest []netip.Prefix) {
	for _, p := range ranges {
		covers := func(hole netip.Prefix) bool { return hole.Overlaps(p) && hole.Bits() <= p.Bits() }
		switch {
		case !slices.ContainsFunc(holes, p.Overlaps):
			rest = append(rest, p)
		case !slices.ContainsFunc(holes, covers):
			// A hole lies inside p, so split p and recurse. Setting the first host bit gives the upper half.
			upper := p.Addr().AsSlice()
			upper[p.Bits()/8] |= 0x80 >> (p.Bits() % 8)
			middle, _ := netip.AddrFromSlice(upper)
			halves := []netip.Prefix{netip.PrefixFrom(p.Addr(), p.Bits()+1), netip.PrefixFrom(middle, p.Bits()+1)}
			rest = append(rest, subtractPrefixes(halves, holes)...)
		}
	}
	return rest
}
