//go:build linux

package nodes

import (
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// A host that forwards packets opens each of its networks to all machines in the others. So the host's table has a
// filter, which is in place before forwarding is turned on:
//
//	into the cluster       new connections from the host and from the cluster itself; with LANAccess from everywhere
//	out of the cluster     everything
//	between other networks everything if the host forwarded already; otherwise only packets from or to a network that
//	                       the host itself makes, for containers, virtual machines or a tunnel

// guestLinkKinds are the interface types of guest networks, which are networks that the host creates for containers,
// virtual machines or VPN tunnels. VLANs and bonds count as physical networks.
var guestLinkKinds = []string{"bridge", "tun", "wireguard", "ovpn"}

const guestKindsSet = "guest-kinds"

// setTables writes the host's nftables table for each IP family. The tables filter forwarded packets, and masquerade
// cluster traffic that leaves the machine. Each table's comment stores the sysctl values to restore later.
func (h *host) setTables(before []sysctlChange, outside []string) error {
	batch := nfnl.NewBatch()
	for _, b := range h.boundaries {
		changed := sysctlsInFamily(before, b.isIPv6())
		t := replaceTable(batch, nfnl.Table{
			Family:  b.nftFamily(),
			Name:    TableName(h.instance),
			Comment: encodeSysctls(changed),
		})
		t.needsSavedCopyRule = true
		b.addFilterChains(t, len(changed) == 0, outside)
		b.addRangeFilterChains(t)
		if b.hostNode != nil {
			h.addAntiSpoofingChain(t)
		}
		b.clampMSS(t)
		t.setChain("postrouting", "nat", nfnl.Postrouting, nfnl.PrioritySNAT, b.masqueradeRules()...)
	}

	err := h.commit(batch)
	// If the commit failed, keep the flag set, so that the next reconcile writes the new addresses again.
	h.localAddrsChanged = h.localAddrsChanged && err != nil
	return err
}

// hasTables reports whether the instance's nftables table exists on the host in every IP family.
func (h *host) hasTables() (bool, error) {
	all, err := listIPTables(h.nft)
	for _, b := range h.boundaries {
		if !slices.ContainsFunc(all,
			func(t nfnl.Table) bool { return t.Family == b.nftFamily() && t.Name == TableName(h.instance) }) {
			return false, err
		}
	}
	return true, err
}

// addFilterChains adds the packet filter. wasForwarding is true if the host forwarded packets before minato started.
func (b boundary) addFilterChains(t tableBuilder, wasForwarding bool, outside []string) {
	// The first rule accepts all established traffic, so the loop adds rules only for new connections.
	rules := []exprs{allOf(matchEstablished(), accept())}
	for _, p := range b.forwardedTraffic() {
		switch {
		case p.onlyDNAT:
			rules = append(rules, allOf(matchDNAT(), accept()))
		// accept only this node's pod CIDR; the host may use the rest of the range
		case !p.onlyEstablished && b.hostNode != nil:
			rules = append(rules, trafficMatch{src: b.hostNode.podCIDR}.acceptRule())
		case !p.onlyEstablished:
			rules = append(rules, p.acceptRule())
		}
	}

	// Unless LANAccess is set, block other machines from reaching the virtual nodes and the host's address on their LAN.
	if b.hostNode == nil && !b.lanAccess {
		rules = append(rules, allOf(matchLink(nfnl.MetaOIFName, nfnl.Equal, b.hostLink), drop()))
		t.setChain("input", "filter", nfnl.Input, 0,
			allOf(matchEstablished(), accept()),
			allOf(matchLink(nfnl.MetaIIFName, nfnl.Equal, b.hostLink), accept()),
			allOf(matchLink(nfnl.MetaIIFName, nfnl.Equal, "lo"), accept()),
			allOf(matchPrefix(nfnl.DestinationOffset(b.HostAddr), nfnl.Equal, singleIPPrefix(b.HostAddr)), drop()))
	}

	// minato has turned forwarding on, so it must keep the host from routing between its other networks.
	if !wasForwarding {
		t.addNameSet(guestKindsSet, guestLinkKinds)
		rules = append(rules, networkIsolationRules(outside)...)
	}
	t.setChain("forward", "filter", nfnl.Forward, 0, rules...)
}

// masqueradeRules returns the rules that SNAT connections to the outside.
func (b boundary) masqueradeRules() []exprs {
	masquerade := exprs{nfnl.Masquerade()}
	if b.hostNode != nil {
		pods := b.hostNode.podCIDR
		return []exprs{allOf(matchPrefix(nfnl.SourceOffset(pods.Addr()), nfnl.Equal, pods),
			matchPrefix(nfnl.DestinationOffset(pods.Addr()), nfnl.NotEqual, pods), masquerade)}
	}
	return []exprs{
		allOf(matchPrefix(nfnl.SourceOffset(b.HostAddr), nfnl.Equal, b.NodeCIDR),
			matchLink(nfnl.MetaOIFName, nfnl.NotEqual, b.hostLink),
			masquerade),
		// Masquerade connections that the user's own rules send back into the cluster, so that replies pass the host too.
		allOf(matchLink(nfnl.MetaIIFName, nfnl.Equal, b.hostLink), matchLink(nfnl.MetaOIFName, nfnl.Equal, b.hostLink),
			masquerade),
	}
}

// networkIsolationRules accepts packets from or to a guest network, and drops all other packets between the host's
// networks.
func networkIsolationRules(outside []string) (rules []exprs) {
	for _, name := range outside { // with br_netfilter, frames that stay on one bridge also pass the forward hook
		rules = append(rules, trafficMatch{inLink: name, outLink: name}.acceptRule())
	}

	// Accept the traffic of other minato instances, which have their own filters.
	for _, prefix := range []string{hostLinkPrefix, podLinkPrefix} {
		rules = append(rules, allOf(matchLinkPrefix(nfnl.MetaIIFName, prefix), accept()))
		rules = append(rules, allOf(matchLinkPrefix(nfnl.MetaOIFName, prefix), accept()))
	}

	// Block forwarded traffic to unpublished ports of Docker containers. Docker normally does this, but only if Docker was
	// the one to enable forwarding.
	fromGuest := matchGuestLink(nfnl.MetaIIFName, nfnl.MetaIIFKind, outside)
	for _, prefix := range dockerBridgePrefixes {
		rules = append(rules, allOf(matchLinkPrefix(nfnl.MetaIIFName, prefix), fromGuest, accept()))
	}

	untranslated := nfnl.MatchBits(nfnl.Ct(nfnl.CtStatus, nfnl.R(0)), nfnl.CtStatusDNAT, nfnl.Equal)
	for _, prefix := range dockerBridgePrefixes {
		rules = append(rules, allOf(matchLinkPrefix(nfnl.MetaOIFName, prefix), untranslated, drop()))
	}

	toGuest := matchGuestLink(nfnl.MetaOIFName, nfnl.MetaOIFKind, outside)
	return append(rules, allOf(fromGuest, accept()), allOf(toGuest, accept()), drop())
}

// dockerBridgePrefixes match the names of Docker's default bridge and of its user-defined networks.
var dockerBridgePrefixes = []string{"docker", "br-"}

// matchGuestLink matches packets that enter or leave through a bridge or tunnel, except those named in outside. Pass
// the meta keys of either the input or the output interface as name and kind.
func matchGuestLink(name, kind nfnl.MetaKey, outside []string) (match exprs) {
	for _, link := range outside {
		match = append(match, matchLink(name, nfnl.NotEqual, link)...)
	}
	return append(match, nfnl.Meta(kind, nfnl.R(0)), nfnl.Lookup(guestKindsSet, nfnl.R(0)))
}

// virtualUplinks returns the bridges and tunnels that lead to other machines rather than to local containers or VMs.
// They have a default route, or a physical network card as a port.
func virtualUplinks(host *nsHandle) (names []string, err error) {
	links, err := host.listLinks()
	if err != nil {
		return nil, err
	}

	routes, err := host.listRoutes(&netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return nil, err
	}

	// Collect the indexes of links with a default route, and of bridges with a network card as a port.
	outside := map[int]bool{}
	defaults, _ := partitionDefaultRoutes(routes)
	for _, r := range defaults {
		outside[r.LinkIndex] = true
	}

	for _, l := range links {
		if !slices.Contains([]string{"veth", "tun", "dummy"}, linkKind(l)) { // any other port is physical
			outside[l.Attrs().MasterIndex] = true
		}
	}

	for _, l := range links {
		if outside[l.Attrs().Index] && slices.Contains(guestLinkKinds, linkKind(l)) {
			names = append(names, l.Attrs().Name)
		}
	}
	return names, nil
}

// linkKind returns a link's kind as the kernel names it.
func linkKind(l netlink.Link) string {
	if l.Type() == "tuntap" {
		return "tun"
	}
	return l.Type()
}
