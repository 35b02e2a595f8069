//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// Once minato has exited, nothing restores the guard table after a firewall has flushed the ruleset. So the guard also
// has policy routing rules, which no firewall removes. For each physical interface, they are:
//
//	iif eth0 to NETWORK blackhole                  for each network behind a physical interface
//	iif eth0 lookup main suppress_prefixlength 0   the other routes lead to guest networks, also to later ones
//	iif eth0 blackhole                             the default route
//
// They come right before the main table, so that other programs' rules still apply.
const (
	guardNetworksPriority = mainTablePriority - 3
	guardGuestsPriority   = mainTablePriority - 2
	guardDefaultPriority  = mainTablePriority - 1
)

// isGuardRule reports whether a rule belongs to the guard. minato's other rules name no interface.
func isGuardRule(r netlink.Rule) bool { return r.Protocol == uint8(routeProtocol) && r.IifName != "" }

func (f forwarding) hasGuardRules(ipv6 bool) (bool, error) {
	rules, _, err := f.listIPRules(ipv6)
	return slices.ContainsFunc(rules, isGuardRule), err
}

func (f forwarding) deleteGuardRules(ipv6 bool) error {
	rules, _, err := f.listIPRules(ipv6)
	if err != nil {
		return err
	}

	// Go backwards, so that no blackhole is left without the rule that lets the guest networks' traffic pass it.
	for _, r := range slices.Backward(rules) {
		if !isGuardRule(r) {
			continue
		}
		r.Family = netlinkFamily(ipv6)
		if err := f.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("delete %s in %s: %w", r, f.ns, err)
		}
	}
	return nil
}

// writeGuardRules replaces the guard's policy routing rules. outside is the result of virtualUplinks.
func (f forwarding) writeGuardRules(ipv6 bool, outside []string) error {
	if _, ok, err := f.listIPRules(ipv6); !ok {
		return err
	}
	if err := f.deleteGuardRules(ipv6); err != nil {
		return err
	}

	links, networks, err := f.physicalNetworks(ipv6, outside)
	if err != nil {
		return err
	}

	var rules []*netlink.Rule
	add := func(link string, priority int, action uint8) *netlink.Rule {
		r := netlink.NewRule()
		r.Family = netlinkFamily(ipv6)
		r.Protocol = uint8(routeProtocol)
		r.IifName = link
		r.Priority = priority
		r.Type = action
		rules = append(rules, r)
		return r
	}
	for _, link := range links {
		for _, network := range networks {
			add(link, guardNetworksPriority, unix.FR_ACT_BLACKHOLE).Dst = network
		}
		toGuests := add(link, guardGuestsPriority, unix.FR_ACT_TO_TBL)
		toGuests.Table = unix.RT_TABLE_MAIN
		toGuests.SuppressPrefixlen = 0
		add(link, guardDefaultPriority, unix.FR_ACT_BLACKHOLE)
	}

	for _, r := range rules {
		if err := f.RuleAdd(r); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("add %s in %s: %w", r, f.ns, err)
		}
	}
	return nil
}

// physicalNetworks returns the physical interfaces that have routes in the main table, and the destinations of those
// routes except the default route.
func (f forwarding) physicalNetworks(ipv6 bool, outside []string) (names []string, networks []*net.IPNet, err error) {
	links, err := f.listLinks()
	if err != nil {
		return nil, nil, err
	}
	routes, err := netns.RetryDump(func() ([]netlink.Route, error) { return f.RouteList(nil, netlinkFamily(ipv6)) })
	if err != nil {
		return nil, nil, fmt.Errorf("list routes in %s: %w", f.ns, err)
	}

	for _, link := range links {
		attrs := link.Attrs()
		isGuest := slices.Contains(guestLinkKinds, linkKind(link)) && !slices.Contains(outside, attrs.Name)
		isOwn := strings.HasPrefix(attrs.Name, hostLinkPrefix) || strings.HasPrefix(attrs.Name, podLinkPrefix)
		if isGuest || isOwn || attrs.Flags&net.FlagLoopback != 0 {
			continue
		}

		for _, r := range routes {
			if r.LinkIndex != attrs.Index || (r.Dst != nil && r.Dst.IP.IsLinkLocalUnicast()) {
				continue
			}
			if !slices.Contains(names, attrs.Name) {
				names = append(names, attrs.Name)
			}
			if toPrefix(r.Dst).Bits() > 0 {
				networks = append(networks, r.Dst)
			}
		}
	}
	return names, networks, nil
}
