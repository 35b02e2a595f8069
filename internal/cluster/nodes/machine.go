//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// MachineNetwork is one IP address of this machine, with its interface and subnet.
type MachineNetwork struct {
	Interface string
	Addr      netip.Prefix // the machine's address, with the network's prefix length
	Routers   []netip.Addr // known routers in this network
	// IsVirtual is true for a network that exists only on this machine, such as Docker's bridge or a VPN's tap device.
	IsVirtual   bool
	lowPriority bool // deprecated or link-local: the node may keep such an address, but never picks one
}

// ErrNoNetwork says that no address can be chosen for the node: the machine has none, or the choice is ambiguous.
var ErrNoNetwork = errors.New("no network for the node")

// FindMachineNetwork chooses the address of a Host node. At the first start, it uses the interface with the default
// route. If there is no default route, exactly one interface must have an address.
func FindMachineNetwork(ns netns.NS, ipv6 bool, p AddrPreference) (MachineNetwork, error) {
	s, err := openHandle(ns)
	if err != nil {
		return MachineNetwork{}, err
	}
	defer s.Close()
	m, err := s.readMachineNetConfig(ipv6)
	if err != nil {
		return MachineNetwork{}, err
	}

	family := "IPv4"
	if ipv6 {
		family = "IPv6"
	}
	return m.chooseNetwork(p, family)
}

// defaultRoute is one next hop of a default route.
type defaultRoute struct {
	link    string
	gateway netip.Addr // invalid if the route has no gateway
	source  netip.Addr // source address that the route prefers; usually invalid
}

// defaultRoutes returns the next hops of the main table's default routes, the preferred one first. It ignores other
// tables, where VPNs usually put their default routes.
func (s *nsHandle) defaultRoutes(ipv6 bool) (defaults []defaultRoute, err error) {
	routes, err := netns.RetryDump(func() ([]netlink.Route, error) {
		return s.RouteListFiltered(netlinkFamily(ipv6), &netlink.Route{Table: unix.RT_TABLE_MAIN}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return nil, fmt.Errorf("list routes in %s: %w", s.ns, err)
	}

	routes = slices.DeleteFunc(routes, func(r netlink.Route) bool {
		return r.Type != unix.RTN_UNICAST || (r.Dst != nil && toPrefix(r.Dst).Bits() > 0)
	})

	slices.SortStableFunc(routes, func(a, b netlink.Route) int { return a.Priority - b.Priority })
	for _, r := range routes {
		source, _ := netip.AddrFromSlice(r.Src)
		hops := []netlink.NexthopInfo{{LinkIndex: r.LinkIndex, Gw: r.Gw}}
		if len(r.MultiPath) > 0 {
			hops = nil
			for _, h := range r.MultiPath {
				hops = append(hops, *h)
			}
		}

		for _, h := range hops {
			link, err := s.LinkByIndex(h.LinkIndex)
			if err != nil {
				continue // the link was deleted meanwhile
			}
			gateway, _ := netip.AddrFromSlice(h.Gw)
			defaults = append(defaults, defaultRoute{link.Attrs().Name, gateway.Unmap(), source.Unmap()})
		}
	}
	return defaults, nil
}

// readMachineNetConfig reads the addresses of the machine on Ethernet and wireless links, where load balancer addresses
// can be announced by ARP or NDP. It skips the links of instances, and temporary or invalid addresses.
func (s *nsHandle) readMachineNetConfig(ipv6 bool) (m machineNetConfig, err error) {
	if m.defaultRoutes, err = s.defaultRoutes(ipv6); err != nil {
		return m, err
	}

	links, err := s.listLinks()
	if err != nil {
		return m, err
	}

	for _, l := range links {
		a := l.Attrs()
		// Skip loopback, links that are not Ethernet or wireless (no 6-byte MAC), and links of any minato instance.
		if a.Flags&net.FlagLoopback != 0 || len(a.HardwareAddr) != 6 || strings.HasPrefix(a.Alias, ownerMark("")) {
			continue
		}

		guest := isGuestLink(l, links, m.defaultRoutes)
		// A port of a bridge or bond does not count as a link of its own.
		if !guest && a.MasterIndex == 0 {
			m.physicalLinks = append(m.physicalLinks, a.Name)
		}
		if a.Flags&net.FlagUp == 0 {
			continue
		}

		addrs, err := netns.RetryDump(func() ([]netlink.Addr, error) { return s.AddrList(l, netlinkFamily(ipv6)) })
		if err != nil {
			return m, fmt.Errorf("list addresses of %s in %s: %w", a.Name, s.ns, err)
		}

		for _, addr := range addrs {
			const unusableFlags = unix.IFA_F_TEMPORARY | unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED
			if addr.Scope != unix.RT_SCOPE_UNIVERSE || (ipv6 && addr.Flags&unusableFlags != 0) {
				continue
			}

			n := MachineNetwork{
				Interface:   a.Name,
				Addr:        toPrefix(addr.IPNet),
				IsVirtual:   guest,
				lowPriority: addr.IP.IsLinkLocalUnicast() || (ipv6 && addr.Flags&unix.IFA_F_DEPRECATED != 0),
			}

			for _, route := range m.defaultRoutes {
				if route.link == a.Name && route.gateway.IsValid() && n.Addr.Masked().Contains(route.gateway) {
					n.Routers = append(n.Routers, route.gateway)
				}
			}
			m.networks = append(m.networks, n)
		}
	}
	return m, nil
}

// isGuestLink reports whether a link leads only to local containers, VMs or a VPN. That is true of a tap device, and of
// a bridge that has neither a physical port nor a default route.
func isGuestLink(l netlink.Link, links []netlink.Link, defaultRoutes []defaultRoute) bool {
	a := l.Attrs()
	switch kind := linkKind(l); {
	case kind == "tun" || strings.HasPrefix(a.Name, "vboxnet") || strings.HasPrefix(a.Name, "vmnet"):
		return true
	case kind != "bridge" && kind != "dummy":
		return false
	}

	hasDefaultRoute := slices.ContainsFunc(defaultRoutes, func(r defaultRoute) bool { return r.link == a.Name })
	isPhysicalPort := func(port netlink.Link) bool {
		return port.Attrs().MasterIndex == a.Index && !slices.Contains([]string{"veth", "tun", "dummy"}, linkKind(port))
	}
	return !hasDefaultRoute && !slices.ContainsFunc(links, isPhysicalPort)
}

// WatchMachine calls changed once at the start, and shortly after every change of the machine's interfaces, addresses
// or default routes, until ctx is canceled.
func WatchMachine(ctx context.Context, changed func()) error {
	events, err := watchChanges(netns.NS{}, func(netip.Prefix) bool { return false })
	if err != nil {
		return err
	}
	defer events.close()

	for {
		changed()
		select {
		case <-ctx.Done():
			return nil
		case <-events.eventArrived:
			_ = wake.Sleep(ctx, time.Second)
		}
	}
}
