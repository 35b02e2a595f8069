//go:build linux

package router

import (
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
)

// NextHops returns the next hops that the router's kernel has for an IPv4 prefix, sorted.
func (r *Router) NextHops(prefix string) (hops []string, err error) {
	p := netip.MustParsePrefix(prefix)
	filter := &netlink.Route{Dst: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}}
	err = r.ns.Do(func() error {
		routes, err := netlink.RouteListFiltered(netlink.FAMILY_V4, filter, netlink.RT_FILTER_DST)
		for _, route := range routes {
			if route.Gw != nil {
				hops = append(hops, route.Gw.String())
			}
			for _, hop := range route.MultiPath {
				hops = append(hops, hop.Gw.String())
			}
		}
		return err
	})
	slices.Sort(hops)
	return hops, err
}

// WatchKernel looks at the next hops of a prefix every millisecond. changed ends that, and reports whether they have
// ever differed from the present ones.
func (r *Router) WatchKernel(prefix string) (changed func() bool) {
	r.t.Helper()
	first, err := r.NextHops(prefix)
	if err != nil {
		r.t.Fatal(err)
	}
	var end atomic.Bool
	result := make(chan bool, 1)
	go func() {
		differs := false
		for !differs && !end.Load() && r.t.Context().Err() == nil {
			hops, err := r.NextHops(prefix)
			differs = err == nil && !slices.Equal(hops, first)
			time.Sleep(time.Millisecond)
		}
		result <- differs
	}()
	return func() bool {
		end.Store(true)
		return <-result
	}
}
