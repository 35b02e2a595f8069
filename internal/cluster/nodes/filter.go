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

// guestKinds are the kinds of links that lead to networks which the host itself makes, for containers, virtual machines
// or a tunnel. Hardware has no kind, and VLANs, bonds and the like count as hardware.
var guestKinds = []string{"bridge", "tun", "wireguard", "ovpn"}

const guestSet = "guest-kinds"

// setTables makes the host's table of each family. They filter what the host forwards, and translate connections of the
// nodes, or of the pods of a Host node, to the host's own addresses when they leave the machine. Their comments record
// how the host was set up before, see originalSysctls. outside holds the names from outsideLinks.
func (h *host) setTables(before []sysctlChange, outside []string) error {
	batch := nfnl.NewBatch()
	for _, b := range h.borders {
		changed := sysctlsOf(before, b.ipv6())
		t := replaced(batch, nfnl.Table{Family: b.nft(), Name: TableName(h.instance), Comment: encodeBefore(changed)})
		t.saved = true
		b.filter(t, len(changed) == 0, outside)
		b.guardRanges(t)
		if b.onHost != nil {
			h.checkSources(t)
		}
		b.clampMSS(t)
		t.chain("postrouting", "nat", nfnl.Postrouting, nfnl.PrioritySNAT, b.masquerade()...)
	}

	err := h.commit(batch)
	h.moved = h.moved && err != nil
	return err
}

// hasTables reports whether the host has the table of each family.
func (h *host) hasTables() (bool, error) {
	all, err := tables(h.nft)
	for _, b := range h.borders {
		if !slices.ContainsFunc(all,
			func(t nfnl.Table) bool { return t.Family == b.nft() && t.Name == TableName(h.instance) }) {
			return false, err
		}
	}
	return true, err
}

// filter adds the packet filter. forwarded says whether the host forwarded packets before.
func (b border) filter(t table, forwarded bool, outside []string) {
	rules := []exprs{all(underWay(), accept())}
	for _, p := range b.forwarded() {
		switch {
		case p.translated:
			rules = append(rules, all(translated(), accept()))
		case !p.answers && b.onHost != nil: // the rest of the pod range may be a network of the host
			rules = append(rules, passage{src: b.onHost.pods}.exprs())
		case !p.answers:
			rules = append(rules, p.exprs())
		}
	}

	if b.onHost == nil && !b.lanAccess { // a Host node serves its whole network
		rules = append(rules, all(throughLink(nfnl.MetaOIFName, nfnl.Equal, b.link), drop()))
		t.chain("input", "filter", nfnl.Input, 0,
			all(underWay(), accept()),
			all(throughLink(nfnl.MetaIIFName, nfnl.Equal, b.link), accept()),
			all(throughLink(nfnl.MetaIIFName, nfnl.Equal, "lo"), accept()),
			all(within(nfnl.DestinationOffset(b.HostAddr), nfnl.Equal, single(b.HostAddr)), drop()))
	}

	if !forwarded {
		t.setOfNames(guestSet, guestKinds)
		rules = append(rules, betweenNetworks(outside)...)
	}
	t.chain("forward", "filter", nfnl.Forward, 0, rules...)
}

// masquerade returns the rules that translate connections to the outside to the host's addresses.
func (b border) masquerade() []exprs {
	masquerade := exprs{nfnl.Masquerade()}
	if b.onHost != nil {
		pods := b.onHost.pods
		return []exprs{all(within(nfnl.SourceOffset(pods.Addr()), nfnl.Equal, pods),
			within(nfnl.DestinationOffset(pods.Addr()), nfnl.NotEqual, pods), masquerade)}
	}
	return []exprs{
		all(within(nfnl.SourceOffset(b.HostAddr), nfnl.Equal, b.NodeCIDR),
			throughLink(nfnl.MetaOIFName, nfnl.NotEqual, b.link),
			masquerade),
		// A rule of the host's owner may send connections back into the cluster. Their answers have to come through the
		// host.
		all(throughLink(nfnl.MetaIIFName, nfnl.Equal, b.link), throughLink(nfnl.MetaOIFName, nfnl.Equal, b.link), masquerade),
	}
}

// betweenNetworks accepts packets from or to a network that the host itself makes, and drops the rest.
func betweenNetworks(outside []string) (rules []exprs) {
	for _, name := range outside { // with br_netfilter, frames within a bridge come here too
		rules = append(rules, passage{in: name, out: name}.exprs())
	}

	// Other instances filter the packets of their own links.
	for _, prefix := range []string{hostLinkPrefix, podLinkPrefix} {
		rules = append(rules, all(throughLinks(nfnl.MetaIIFName, prefix), accept()))
		rules = append(rules, all(throughLinks(nfnl.MetaOIFName, prefix), accept()))
	}

	// Docker drops what is not for a published port, but only if Docker itself has turned forwarding on.
	fromGuest := throughGuest(nfnl.MetaIIFName, nfnl.MetaIIFKind, outside)
	for _, prefix := range dockerBridgePrefixes {
		rules = append(rules, all(throughLinks(nfnl.MetaIIFName, prefix), fromGuest, accept()))
	}

	untranslated := nfnl.MatchBits(nfnl.Ct(nfnl.CtStatus, nfnl.R(0)), nfnl.CtStatusDNAT, nfnl.Equal)
	for _, prefix := range dockerBridgePrefixes {
		rules = append(rules, all(throughLinks(nfnl.MetaOIFName, prefix), untranslated, drop()))
	}

	toGuest := throughGuest(nfnl.MetaOIFName, nfnl.MetaOIFKind, outside)
	return append(rules, all(fromGuest, accept()), all(toGuest, accept()), drop())
}

// dockerBridgePrefixes begin the names of Docker's default bridge, and of the bridges of its further networks.
var dockerBridgePrefixes = []string{"docker", "br-"}

// throughGuest matches packets that have a guest network at one end. name and kind select that end.
func throughGuest(name, kind nfnl.MetaKey, outside []string) (match exprs) {
	for _, link := range outside {
		match = append(match, throughLink(name, nfnl.NotEqual, link)...)
	}
	return append(match, nfnl.Meta(kind, nfnl.R(0)), nfnl.Lookup(guestSet, nfnl.R(0)))
}

// outsideLinks returns the links that lead outside although their kind is one of guestKinds: a bridge with a network
// card in it, and a bridge or tunnel with the default route.
func outsideLinks(host *space) (names []string, err error) {
	links, err := host.links()
	if err != nil {
		return nil, err
	}

	routes, err := host.routesBy(&netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return nil, err
	}

	outside := map[int]bool{}
	defaults, _ := splitDefaults(routes)
	for _, r := range defaults {
		outside[r.LinkIndex] = true
	}

	for _, l := range links {
		if !slices.Contains([]string{"veth", "tun", "dummy"}, kindOf(l)) { // these kinds connect guests to a bridge
			outside[l.Attrs().MasterIndex] = true
		}
	}

	for _, l := range links {
		if outside[l.Attrs().Index] && slices.Contains(guestKinds, kindOf(l)) {
			names = append(names, l.Attrs().Name)
		}
	}
	return names, nil
}

// kindOf returns a link's kind as the kernel names it.
func kindOf(l netlink.Link) string {
	if l.Type() == "tuntap" {
		return "tun"
	}
	return l.Type()
}
