//go:build linux

package conntrack

import (
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// localAddrCache finds out which addresses belong to the machine, and asks the kernel once for each.
type localAddrCache struct {
	ns            netns.NS
	isLocalByAddr map[netip.Addr]bool
}

// isLocal reports whether the route to an address is local, as the rules for NodePorts do. An address without a route is
// not.
func (m localAddrCache) isLocal(a netip.Addr) bool {
	local, known := m.isLocalByAddr[a]
	if !known && !a.IsLoopback() {
		_ = m.ns.Do(func() error {
			routes, err := netlink.RouteGet(a.AsSlice())
			local = len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
			return err
		})
		m.isLocalByAddr[a] = local
	}
	return local
}
