//go:build linux

package conntrack

import (
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// localAddrCache finds out which addresses belong to the machine. It asks the kernel only once for each address.
type localAddrCache struct {
	ns            netns.NS
	isLocalByAddr map[netip.Addr]bool
}

// isLocal reports whether the route to addr is local, which is the test that the NodePort rules use. It reports false
// for loopback addresses, and for addresses without a route.
func (c localAddrCache) isLocal(addr netip.Addr) bool {
	local, known := c.isLocalByAddr[addr]
	if known || addr.IsLoopback() {
		return local
	}

	_ = c.ns.Do(func() error {
		routes, err := netlink.RouteGet(addr.AsSlice())
		local = len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
		return err
	})
	c.isLocalByAddr[addr] = local
	return local
}
