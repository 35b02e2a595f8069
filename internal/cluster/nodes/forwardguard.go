//go:build linux

package nodes

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"minato/internal/sys/nfnl"
)

// Docker, Podman, libvirt and VPN servers need IP forwarding, but enable it only when they start. If one of them
// started while minato was running, turning forwarding off would cut off its "guest network". So Delete then leaves
// forwarding on, and installs a "guard table": an nftables table that keeps the host from routing between its other
// networks. The table also stores the original sysctls, for the next Up or Delete. Policy routing rules back it
// up; see forwardguard_routing.go.

const (
	// forwardingGuardTable cannot be the table of an instance, because the name of an instance has no underscore.
	forwardingGuardTable = "minato-ip_forward"

	// The guard table stores stateBeforeForwarding in a set and a chain, because it does not fit into the table's comment.
	originalGuestLinksSet = "earlier-links"
	sysctlsChain          = "original-sysctls" // never sees packets; each rule's comment holds one sysctl
)

// stateBeforeForwarding is how the host was set up in one IP family, before minato turned forwarding on.
type stateBeforeForwarding struct {
	sysctls    []sysctlChange
	guestLinks []string // see journal.GuestLinks
}

// guestNetwork is a bridge or tunnel on the host that serves containers, virtual machines or a VPN, such as docker0.
type guestNetwork struct {
	name  string
	ports []string // the interfaces attached to it, if it is a bridge
	addrs []netip.Prefix
}

// links returns the names of the network's link and of its ports.
func (g guestNetwork) links() []string { return append([]string{g.name}, g.ports...) }

// guestNetworks lists the bridges and tunnels that are up and have an address, except those named in outside.
func guestNetworks(host *nsHandle, outside []string) ([]guestNetwork, error) {
	links, err := host.listLinks()
	if err != nil {
		return nil, err
	}

	var guests []guestNetwork
	for _, link := range links {
		attrs := link.Attrs()
		isGuest := slices.Contains(guestLinkKinds, linkKind(link)) && !slices.Contains(outside, attrs.Name)
		if !isGuest || attrs.Flags&net.FlagUp == 0 {
			continue
		}

		addrs, err := host.listAddrs(link)
		if err != nil {
			return nil, err
		}
		if len(addrs) > 0 {
			guests = append(guests, guestNetwork{name: attrs.Name, ports: bridgePorts(link, links), addrs: addrs})
		}
	}
	return guests, nil
}

func bridgePorts(bridge netlink.Link, links []netlink.Link) (names []string) {
	for _, link := range links {
		if link.Attrs().MasterIndex == bridge.Attrs().Index {
			names = append(names, link.Attrs().Name)
		}
	}
	return names
}

// guestLinks returns the interfaces and ports of all guest networks, for journal.GuestLinks.
func guestLinks(host *nsHandle, outside []string) (names []string, err error) {
	guests, err := guestNetworks(host, outside)
	for _, guest := range guests {
		names = append(names, guest.links()...)
	}
	return names, err
}

// guestsInFamily returns the guest networks that have an address in the IP family. It also returns virtualUplinks.
func (f forwarding) guestsInFamily(ipv6 bool) (guests []guestNetwork, outside []string, err error) {
	if outside, err = virtualUplinks(f.nsHandle); err != nil {
		return nil, nil, err
	}
	guests, err = guestNetworks(f.nsHandle, outside)

	isOfFamily := func(p netip.Prefix) bool { return p.Addr().Is6() == ipv6 }
	guests = slices.DeleteFunc(guests, func(g guestNetwork) bool { return !slices.ContainsFunc(g.addrs, isOfFamily) })
	return guests, outside, err
}

// guestsNeedingForwarding returns the guest networks that appeared, or gained a bridge port, after minato enabled
// forwarding. The other networks have worked without forwarding before.
func guestsNeedingForwarding(guests []guestNetwork, original stateBeforeForwarding) (later []guestNetwork) {
	isNew := func(link string) bool { return !slices.Contains(original.guestLinks, link) }
	for _, guest := range guests {
		if slices.ContainsFunc(guest.links(), isNew) {
			later = append(later, guest)
		}
	}
	return later
}

func (f forwarding) writeGuardTable(ipv6 bool, original stateBeforeForwarding, outside []string) error {
	batch := nfnl.NewBatch()
	t := replaceTable(batch, nfnl.Table{
		Family:  tableFamily(ipv6),
		Name:    forwardingGuardTable,
		Comment: encodeSysctls(original.sysctls),
	})
	t.needsSavedCopyRule = true
	original.addToTable(t)
	t.addNameSet(guestKindsSet, guestLinkKinds)
	rules := append([]exprs{allOf(matchEstablished(), accept())}, networkIsolationRules(outside)...)
	t.setChain("forward", "filter", nfnl.Forward, 0, rules...)
	return f.commit(batch)
}

func (o stateBeforeForwarding) addToTable(t tableBuilder) {
	t.addNameSet(originalGuestLinksSet, o.guestLinks)

	t.AddChain(nfnl.Chain{Family: t.Family, Table: t.Name, Name: sysctlsChain})
	for _, s := range o.sysctls {
		t.AddRule(nfnl.Rule{
			Family:  t.Family,
			Table:   t.Name,
			Chain:   sysctlsChain,
			Exprs:   exprs{nfnl.Counter()},
			Comment: encodeSysctls([]sysctlChange{s}),
		})
	}
}

// readGuard returns the host's original state, if an earlier Delete has left a guard. If a firewall has flushed the
// guard table, the routing rules still show that forwarding was off.
func (f forwarding) readGuard(ipv6 bool) (original stateBeforeForwarding, found bool, err error) {
	if original, found, err = f.readGuardTable(ipv6); found || err != nil {
		return original, found, err
	}

	if found, err = f.hasGuardRules(ipv6); found {
		original.sysctls = []sysctlChange{{Name: forwardingSysctlName(ipv6), Before: "0", AppliedValue: "1"}}
	}
	return original, found, err
}

// readGuardTable returns the host's original state as stored in the guard table, if that table exists.
func (f forwarding) readGuardTable(ipv6 bool) (original stateBeforeForwarding, found bool, err error) {
	tables, err := f.nft.Tables(tableFamily(ipv6))
	if err != nil {
		return original, false, err
	}
	if !slices.ContainsFunc(tables, func(t nfnl.Table) bool {
		return t.Name == forwardingGuardTable && !f.isSavedCopy(t)
	}) {
		return original, false, nil
	}

	rules, err := f.nft.Rules(tableFamily(ipv6), forwardingGuardTable, sysctlsChain)
	if err != nil {
		return original, false, err
	}

	for _, rule := range rules {
		original.sysctls = append(original.sysctls, decodeSysctls(rule.Comment)...)
	}

	// Elements calls restart if it has to read the set again from the start.
	restart := func() { original.guestLinks = nil }
	err = f.nft.Elements(tableFamily(ipv6), forwardingGuardTable, originalGuestLinksSet, restart, func(e nfnl.Element) {
		original.guestLinks = append(original.guestLinks, string(bytes.TrimRight(e.Key, "\x00")))
	})
	return original, true, err
}

func (f forwarding) deleteGuard(ipv6 bool) error {
	if err := f.deleteGuardRules(ipv6); err != nil {
		return err
	}

	batch := nfnl.NewBatch()
	batch.AddTable(nfnl.Table{Family: tableFamily(ipv6), Name: forwardingGuardTable}) // a firewall may have flushed it
	batch.DeleteTable(tableFamily(ipv6), forwardingGuardTable)
	return f.commit(batch)
}

// takeOverGuard moves the state from a guard left by an earlier Delete into the journal, and deletes the guard.
// Call it after installing the instance's own packet filter, and before enabling forwarding.
func (f forwarding) takeOverGuard(j *journal, ipv6 bool) error {
	original, found, err := f.readGuard(ipv6)
	if err != nil || !found || len(sysctlsInFamily(j.Sysctls, ipv6)) == 0 {
		return err
	}

	on, err := f.isOn(ipv6)
	if err != nil {
		return err
	}

	if on { // if the user has turned forwarding off since, the stored list of guest links is outdated
		if err := j.record(func() { j.GuestLinks = original.guestLinks }); err != nil {
			return err
		}
	}
	return f.deleteGuard(ipv6)
}

// forwardingKeptOnNotice tells the user why forwarding stays on, and how to restore the original state.
func forwardingKeptOnNotice(ipv6 bool, dependents []guestNetwork, original stateBeforeForwarding) *Notice {
	var settings []string
	for _, s := range original.sysctls {
		settings = append(settings, s.Name+"="+s.Before)
	}

	family := tableFamily(ipv6)
	familyFlag := "-4"
	if ipv6 {
		familyFlag = "-6"
	}
	return &Notice{
		Problem: fmt.Sprintf("%s forwarding stays on, because %s may need it. The nftables table %s and routing rules "+
			"keep this machine from routing between its other networks. To turn forwarding off, also for %[2]s",
			family.MetricLabel(), joinGuestNames(dependents), forwardingGuardTable),
		Command: fmt.Sprintf("sysctl -e %s && ip %s rule flush protocol %d && nft delete table %s %s",
			strings.Join(settings, " "), familyFlag, routeProtocol, family, forwardingGuardTable),
	}
}

// forwardingOffNotice tells the user that forwarding is off again. It names the guest networks that existed before,
// because their programs may have restarted since and now rely on forwarding.
func forwardingOffNotice(ipv6 bool, guests []guestNetwork) *Notice {
	if len(guests) == 0 {
		return nil
	}
	return &Notice{Problem: fmt.Sprintf("%s forwarding is off again, as it was before. If %s has come to need it, "+
		"restart its program", tableFamily(ipv6).MetricLabel(), joinGuestNames(guests))}
}

func joinGuestNames(guests []guestNetwork) string {
	var names []string
	for _, guest := range guests {
		names = append(names, guest.name)
	}
	return strings.Join(names, " or ")
}
