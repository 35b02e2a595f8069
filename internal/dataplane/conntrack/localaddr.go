//go:build linux

package conntrack

import (
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// machine finds out which addresses belong to the machine, and asks the kernel once for each.
type machine struct {
	ns    netns.NS
	local map[netip.Addr]bool
}

// has reports whether the route to an address is local, as the rules for NodePorts do. An address without a route is
// not.
func (m machine) has(a netip.Addr) bool {
	local, known := m.local[a]
	if !known && !a.IsLoopback() {
		_ = m.ns.Do(func() error {
			routes, err := netlink.RouteGet(a.AsSlice())
			local = len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
			return err
		})
		m.local[a] = local
	}
	return local
}
