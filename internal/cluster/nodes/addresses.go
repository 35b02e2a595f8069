//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The routes of a node to its pods are the only record of its allocated addresses. Adding a route allocates its
// address: the kernel refuses to add a route that exists already.

// ErrPodCIDRExhausted marks an Attach error: the node's pod range has no free address left.
var ErrPodCIDRExhausted = errors.New("no pod address left")

// allocatePodAddr returns the address of the pod that is attached to link l, in one IP family. If the pod has none yet,
// it allocates the next free address. The caller must hold n.mu.
func (n *node) allocatePodAddr(family int, l netlink.Link) (netip.Addr, error) {
	pods := n.PodCIDRs[family]
	existing, highest, err := n.scanPodRoutes(pods, l)
	if err != nil || existing.IsValid() {
		return existing, err
	}
	// After a restart, continue after the highest address in use.
	if !n.lastPodAddrs[family].IsValid() {
		n.lastPodAddrs[family] = highest
	}

	// Adding the route allocates the address. EEXIST means that another pod has it.
	for addr := range candidateAddrs(pods, n.lastPodAddrs[family]) {
		r := newOwnedRoute(singleIPPrefix(addr), netlink.Route{LinkIndex: l.Attrs().Index, Src: n.Addrs[family].AsSlice()})
		err := n.RouteAdd(&r)
		if errors.Is(err, unix.EEXIST) {
			continue
		}
		if err != nil {
			return netip.Addr{}, fmt.Errorf("add route to pod %s: %w", addr, err)
		}
		n.lastPodAddrs[family] = addr
		return addr, nil
	}
	return netip.Addr{}, fmt.Errorf("%w in %s", ErrPodCIDRExhausted, pods)
}

// scanPodRoutes reads the routes to pods. It returns the address that is routed to l, if any, and the highest pod
// address on any link. Without pods, highest is the first address of the range.
func (n *node) scanPodRoutes(pods netip.Prefix, l netlink.Link) (existing, highest netip.Addr, err error) {
	routes, err := n.listOwnRoutes()
	if err != nil {
		return existing, highest, err
	}

	highest = pods.Masked().Addr()
	for _, r := range routes {
		addr := toPrefix(r.Dst).Addr()
		if !isPodRoute(r) || !pods.Contains(addr) {
			continue
		}
		if r.LinkIndex == l.Attrs().Index {
			existing = addr
		}
		if highest.Less(addr) {
			highest = addr
		}
	}
	return existing, highest, nil
}

// candidateAddrs yields each usable address of a range once. It starts after the given address and wraps around, so
// that a released address is reused as late as possible. It leaves out the first and the last address of the range, and
// every IPv4 address that ends in .0 or .255, because some software takes those for network or broadcast addresses.
func candidateAddrs(pods netip.Prefix, after netip.Addr) func(yield func(netip.Addr) bool) {
	return func(yield func(netip.Addr) bool) {
		first := pods.Masked().Addr()
		for addr := after.Next(); ; addr = addr.Next() {
			if !addr.IsValid() || !pods.Contains(addr) {
				addr = first
			}
			if (isUsablePodAddr(pods, addr) && !yield(addr)) || addr == after {
				return
			}
		}
	}
}

func isUsablePodAddr(pods netip.Prefix, addr netip.Addr) bool {
	if b := addr.AsSlice(); addr.Is4() && (b[3] == 0 || b[3] == 255) {
		return false
	}
	return addr != pods.Masked().Addr() && pods.Contains(addr.Next())
}
