//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// routeProtocol is the protocol number (rtm_protocol) that identifies minato's routes. It is unassigned in iproute2's
// rt_protos.
const routeProtocol netlink.RouteProtocol = 77

// mtu is the MTU of every link.
const mtu = 1500

const loopbackIndex = 1 // lo is the first link of every namespace

// nsHandle is a network namespace with netlink sockets in it.
type nsHandle struct {
	ns netns.NS
	*netlink.Handle
	nft              *nfnl.Conn                  // nil unless opened by openHandleWithNFT
	lacksFIBByFamily map[nfnl.Family]func() bool // nil unless opened by openHandleWithNFT
}

func openHandle(ns netns.NS) (*nsHandle, error) {
	s := &nsHandle{ns: ns}
	err := ns.Do(func() (err error) {
		s.Handle, err = netlink.NewHandle(unix.NETLINK_ROUTE)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open netlink socket in %s: %w", ns, err)
	}
	return s, nil
}

// openHandleWithNFT is like openHandle, and also opens a socket for nftables.
func openHandleWithNFT(ns netns.NS) (*nsHandle, error) {
	s, err := openHandle(ns)
	if err != nil {
		return nil, err
	}
	if s.nft, err = nfnl.Open(ns); err != nil {
		s.Close()
		return nil, err
	}
	s.lacksFIBByFamily = map[nfnl.Family]func() bool{}
	for _, f := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		s.lacksFIBByFamily[f] = sync.OnceValue(func() bool { return s.nft.LacksFIB(f) })
	}
	return s, nil
}

func (s *nsHandle) Close() {
	s.Handle.Close()
	if s.nft != nil {
		s.nft.Close()
	}
}

func (s *nsHandle) listLinks() ([]netlink.Link, error) {
	all, err := netns.RetryDump(s.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list links in %s: %w", s.ns, err)
	}
	return all, nil
}

// findLink returns the link with a name, or nil if there is none.
func (s *nsHandle) findLink(name string) (netlink.Link, error) {
	l, err := s.LinkByName(name)
	var none netlink.LinkNotFoundError
	if errors.As(err, &none) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("find link %s in %s: %w", name, s.ns, err)
	}
	return l, nil
}

func (s *nsHandle) deleteLink(name string) error {
	l, err := s.findLink(name)
	if l == nil || err != nil {
		return err
	}
	if err := s.LinkDel(l); err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("delete link %s in %s: %w", name, s.ns, err)
	}
	return nil
}

// configureLink sets the MTU of a link and, unless mac is nil, its hardware address, and brings the link up.
func (s *nsHandle) configureLink(l netlink.Link, mac net.HardwareAddr) error {
	have := l.Attrs()
	if mac != nil && !slices.Equal(have.HardwareAddr, mac) {
		if err := s.LinkSetHardwareAddr(l, mac); err != nil {
			return fmt.Errorf("set hardware address of %s in %s: %w", have.Name, s.ns, err)
		}
	}

	if have.MTU != mtu {
		if err := s.LinkSetMTU(l, mtu); err != nil {
			return fmt.Errorf("set MTU of %s in %s: %w", have.Name, s.ns, err)
		}
	}

	if have.Flags&net.FlagUp == 0 {
		if err := s.LinkSetUp(l); err != nil {
			return fmt.Errorf("bring up %s in %s: %w", have.Name, s.ns, err)
		}
	}
	return nil
}

// waitLinkReady waits until a link that was just brought up can carry traffic. The kernel drops packets until it has
// finished two steps in the background:
//   - Activating a veth takes up to a second if both ends have the same index (net/core/link_watch.c). Since Linux 6.8,
//     querying the link activates it at once.
//   - The local route of an IPv6 address appears with a delay (addrconf_dad_work of net/ipv6/addrconf.c).
//
// After 1.5 s, waitLinkReady gives up without an error, because the link may still become ready.
func (s *nsHandle) waitLinkReady(ctx context.Context, l netlink.Link) {
	ctx, cancel := context.WithTimeout(ctx, 1500*time.Millisecond)
	defer cancel()
	for ctx.Err() == nil {
		now, err := s.LinkByIndex(l.Attrs().Index)
		if err != nil || (now.Attrs().OperState == netlink.OperUp && s.hasLocalRoutes(l)) {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// hasLocalRoutes reports whether the kernel has the local route to every IPv6 address of a link.
func (s *nsHandle) hasLocalRoutes(l netlink.Link) bool {
	addrs, err := s.listAddrs(l)
	return err != nil || !slices.ContainsFunc(addrs, func(p netip.Prefix) bool {
		if !p.Addr().Is6() {
			return false
		}
		routes, err := s.RouteGet(p.Addr().AsSlice())
		return err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL
	})
}

// setAddresses makes the wanted addresses the only ones on a link, apart from IPv6 link-local addresses.
func (s *nsHandle) setAddresses(l netlink.Link, wanted []netip.Prefix) error {
	name := l.Attrs().Name
	have, err := s.listAddrs(l)
	if err != nil {
		return err
	}

	for _, p := range have {
		if slices.Contains(wanted, p) {
			continue
		}
		if err := s.AddrDel(l, &netlink.Addr{IPNet: toIPNet(p)}); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			return fmt.Errorf("delete address %s of %s in %s: %w", p, name, s.ns, err)
		}
	}

	for _, p := range wanted {
		if slices.Contains(have, p) {
			continue
		}
		a := &netlink.Addr{IPNet: toIPNet(p)}
		if p.Addr().Is6() {
			a.Flags = unix.IFA_F_NODAD // we assign all addresses here, so there are no duplicates to detect
		}
		if err := s.AddrAdd(l, a); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("add address %s to %s in %s: %w", p, name, s.ns, err)
		}
	}
	return nil
}

func (s *nsHandle) listAddrs(l netlink.Link) (addrs []netip.Prefix, err error) {
	have, err := netns.RetryDump(func() ([]netlink.Addr, error) { return s.AddrList(l, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses of %s in %s: %w", l.Attrs().Name, s.ns, err)
	}
	for _, a := range have {
		// Skip IPv6 link-local addresses, which the kernel manages.
		if p := toPrefix(a.IPNet); p.Addr().Is4() || !p.Addr().IsLinkLocalUnicast() {
			addrs = append(addrs, p)
		}
	}
	return addrs, nil
}

// restoreSubnetRoute re-adds the route to addr's subnet, in case it was deleted. The kernel creates this route only
// when the address is added. If the route still exists, nothing changes.
func (s *nsHandle) restoreSubnetRoute(l netlink.Link, addr netip.Prefix) error {
	r := netlink.Route{
		Dst:       toIPNet(addr.Masked()),
		LinkIndex: l.Attrs().Index,
		Protocol:  unix.RTPROT_KERNEL,
		Priority:  connectedMetric6,
	}
	if addr.Addr().Is4() {
		r.Src = addr.Addr().AsSlice()
		r.Scope = netlink.SCOPE_LINK
		r.Priority = 0
	}

	if err := s.RouteAppend(&r); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("add the route to %s on %s in %s: %w", addr.Masked(), l.Attrs().Name, s.ns, err)
	}
	return nil
}

// setRoutes adds the wanted routes, and deletes those of minato's other routes for which mayDelete returns true.
func (s *nsHandle) setRoutes(wanted []netlink.Route, mayDelete func(netlink.Route) bool) error {
	have, err := s.listOwnRoutes()
	if err != nil {
		return err
	}

	for _, r := range have {
		if !mayDelete(r) || slices.ContainsFunc(wanted, func(w netlink.Route) bool { return sameRoute(w, r) }) {
			continue
		}
		if err := s.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("delete route %s in %s: %w", r, s.ns, err)
		}
	}

	for _, w := range wanted {
		if slices.ContainsFunc(have, func(r netlink.Route) bool { return sameRoute(w, r) }) {
			continue
		}
		if err := s.RouteReplace(&w); err != nil {
			return fmt.Errorf("add route %s in %s: %w", w, s.ns, err)
		}
	}
	return nil
}

// listOwnRoutes lists our routes in the main table.
func (s *nsHandle) listOwnRoutes() ([]netlink.Route, error) {
	return s.listRoutes(&netlink.Route{Protocol: routeProtocol}, netlink.RT_FILTER_PROTOCOL)
}

// listRoutes lists the routes of both families that match a filter.
func (s *nsHandle) listRoutes(filter *netlink.Route, mask uint64) (routes []netlink.Route, err error) {
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		some, err := netns.RetryDump(func() ([]netlink.Route, error) { return s.RouteListFiltered(family, filter, mask) })
		if err != nil {
			return nil, fmt.Errorf("list routes in %s: %w", s.ns, err)
		}
		routes = append(routes, some...)
	}
	return routes, nil
}

// The metrics that the kernel gives to IPv6 routes.
const (
	defaultMetric6   = 1024 // for routes without a metric (IP6_RT_PRIO_USER)
	connectedMetric6 = 256  // for the subnet routes of addresses (IP6_RT_PRIO_ADDRCONF)
)

// newOwnedRoute completes r as a route to dst that is marked as minato's. It fills in the kernel's defaults, so that
// sameRoute can compare the result with existing routes.
func newOwnedRoute(dst netip.Prefix, r netlink.Route) netlink.Route {
	r.Dst = toIPNet(dst)
	r.Protocol = routeProtocol
	r.Table = unix.RT_TABLE_MAIN
	if r.Type == 0 {
		r.Type = unix.RTN_UNICAST
	}
	switch {
	case dst.Addr().Is6() && r.Priority == 0:
		r.Priority = defaultMetric6
	case dst.Addr().Is4() && r.LinkIndex != 0 && r.Gw == nil:
		r.Scope = netlink.SCOPE_LINK
	}
	return r
}

func sameRoute(a, b netlink.Route) bool {
	return toPrefix(a.Dst) == toPrefix(b.Dst) && a.Type == b.Type && a.Priority == b.Priority && a.Gw.Equal(b.Gw) &&
		a.Src.Equal(b.Src) && a.MTU == b.MTU && (a.LinkIndex == b.LinkIndex || a.Type != unix.RTN_UNICAST)
}

func netlinkFamily(ipv6 bool) int {
	if ipv6 {
		return netlink.FAMILY_V6
	}
	return netlink.FAMILY_V4
}

func toIPNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// toPrefix converts an IPNet to a Prefix. nil, which netlink uses for a default route, becomes 0.0.0.0/0.
func toPrefix(n *net.IPNet) netip.Prefix {
	if n == nil {
		return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	a, _ := netip.AddrFromSlice(n.IP)
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(a.Unmap(), bits)
}

// singleIPPrefix returns the prefix that contains only a.
func singleIPPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
