//go:build linux

package pass

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/sys/netns"
)

// A node whose nftables rules were flushed would route a passed packet back to the announcer. The packet would then
// miss the node that has its connection, and cause a reset. Routes survive a flush, so they drop the packet instead:
//
//	ip rule add iif eth0 lookup 10262
//	ip route add blackhole 192.0.2.200 table 10262
//
// A translated packet has another destination, and the node's own packets do not match the rule.
const (
	blackholeTable = 10262
	// blackholePriority comes after the table of local addresses, which Cilium moves to 100, and before the main table.
	blackholePriority = 10262
)

// blackholes keeps the routes of one IP family.
type blackholes struct {
	family int
	addrs  map[netip.Addr]bool // the routes in the kernel; nil if they must be read
}

func newBlackholes(ipv6 bool) *blackholes {
	if ipv6 {
		return &blackholes{family: unix.AF_INET6}
	}
	return &blackholes{family: unix.AF_INET}
}

// set makes the node drop the untranslated packets to addrs that arrive on a link. Without addrs, it removes the rule
// too. It must run in the node's network namespace.
func (b *blackholes) set(link string, addrs map[netip.Addr]bool) error {
	filter := &netlink.Rule{Table: blackholeTable}
	rules, err := netns.RetryDump(func() ([]netlink.Rule, error) {
		return netlink.RuleListFiltered(b.family, filter, netlink.RT_FILTER_TABLE)
	})
	if len(rules)+len(addrs)+len(b.addrs) == 0 {
		return nil // also in a kernel without policy routing, which fails to list rules
	}
	if err != nil {
		return fmt.Errorf("list the routing rules: %w", err)
	}

	// A network manager that has removed the rule may have removed the routes too.
	if len(rules) == 0 || b.addrs == nil {
		if err := b.read(); err != nil {
			return err
		}
	}
	if err := b.setRoutes(addrs); err != nil {
		b.addrs = nil
		return err
	}

	isWanted := func(rule netlink.Rule) bool { return rule.IifName == link && len(addrs) > 0 }
	for _, rule := range rules {
		if !isWanted(rule) {
			err = errors.Join(err, netlink.RuleDel(b.rule(rule.IifName)))
		}
	}
	if len(addrs) > 0 && !slices.ContainsFunc(rules, isWanted) {
		err = errors.Join(err, netlink.RuleAdd(b.rule(link)))
	}
	return err
}

func (b *blackholes) read() error {
	filter := &netlink.Route{Table: blackholeTable, Type: unix.RTN_BLACKHOLE}
	routes, err := netns.RetryDump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(b.family, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_TYPE)
	})
	if err != nil {
		return fmt.Errorf("list the routes: %w", err)
	}

	b.addrs = map[netip.Addr]bool{}
	for _, route := range routes {
		if addr, ok := netip.AddrFromSlice(route.Dst.IP); ok {
			b.addrs[addr.Unmap()] = true
		}
	}
	return nil
}

func (b *blackholes) setRoutes(addrs map[netip.Addr]bool) error {
	for addr := range b.addrs {
		if addrs[addr] {
			continue
		}
		if err := netlink.RouteDel(blackholeRoute(addr)); err != nil {
			return fmt.Errorf("delete the blackhole route of %s: %w", addr, err)
		}
	}

	for addr := range addrs {
		if b.addrs[addr] {
			continue
		}
		if err := netlink.RouteReplace(blackholeRoute(addr)); err != nil {
			return fmt.Errorf("add a blackhole route for %s: %w", addr, err)
		}
	}

	b.addrs = maps.Clone(addrs)
	return nil
}

func (b *blackholes) rule(link string) *netlink.Rule {
	rule := netlink.NewRule()
	rule.Family = b.family
	rule.Priority = blackholePriority
	rule.IifName = link
	rule.Table = blackholeTable
	return rule
}

func blackholeRoute(addr netip.Addr) *netlink.Route {
	dst := &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(addr.BitLen(), addr.BitLen())}
	return &netlink.Route{Dst: dst, Type: unix.RTN_BLACKHOLE, Table: blackholeTable}
}

// updateBlackholes makes the node drop the untranslated packets to the addresses of ports, and to no others.
func (p *EgressPath) updateBlackholes(ports []netip.AddrPort, links []lan.Link) error {
	return p.netns.Do(func() (err error) {
		for ipv6, routes := range p.blackholesByFamily {
			var linkName string
			addrs := map[netip.Addr]bool{}
			if i := slices.IndexFunc(links, func(l lan.Link) bool { return l.HasAddr(p.cfg.Node.Addr(ipv6)) }); i >= 0 {
				linkName = links[i].Name
			}

			for _, port := range ports {
				if linkName != "" && port.Addr().Is6() == ipv6 {
					addrs[port.Addr()] = true
				}
			}
			err = errors.Join(err, routes.set(linkName, addrs))
		}
		return err
	})
}

func removeBlackholes(ns netns.NS) error {
	return ns.Do(func() error { return errors.Join(newBlackholes(false).set("", nil), newBlackholes(true).set("", nil)) })
}
