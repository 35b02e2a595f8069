//go:build linux

package nodes

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// clusterIPSet names the nftables set of allocated ClusterIPs, which the host's filter rules match.
const clusterIPSet = "cluster-ips"

func (b boundary) inFamily(a netip.Addr) bool { return a.Is6() == b.isIPv6() }

func (b boundary) prefixesInFamily(all []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool { return !b.inFamily(p.Addr()) })
}

// serviceRanges returns the configured Service CIDR and the ranges of additional ServiceCIDR objects.
func (b boundary) serviceRanges() []netip.Prefix {
	return append(b.prefixesInFamily(b.addrs.layout.Load().addedServiceRanges), b.ServiceCIDR)
}

// hostOwnedRanges returns the parts of the pod and Service CIDRs that overlap the host's own networks or DNS servers.
func (b boundary) hostOwnedRanges() []netip.Prefix {
	return b.prefixesInFamily(b.addrs.layout.Load().hostOwnedRanges())
}

// belongsInClusterIPSet reports whether a ClusterIP must be listed in clusterIPSet. A Host node filters by whole CIDRs,
// so it lists only the ClusterIPs that lie inside the host's own networks.
func (b boundary) belongsInClusterIPSet(a netip.Addr) bool {
	return b.inFamily(a) && b.addrs.clusterIPs[a] != "" && (b.hostNode == nil || b.addrs.overlappingIPs[a])
}

// addRangeFilterChains adds the chains that keep traffic for pods and ClusterIPs from entering or leaving the machine.
func (b boundary) addRangeFilterChains(t tableBuilder) {
	var listed []nfnl.Element
	for a := range b.addrs.clusterIPs {
		if b.belongsInClusterIPSet(a) {
			listed = append(listed, nfnl.Element{Key: a.AsSlice()})
		}
	}

	addr := b.PodCIDR.Addr()
	length := uint32(addr.BitLen() / 8)
	t.addSet(nfnl.Set{Name: clusterIPSet, KeyType: addrType(addr), KeyLen: length}, listed...)
	// inUse matches the destinations that the cluster really uses: the listed ClusterIPs and the nodes' pod CIDRs.
	inUse := []exprs{{nfnl.Payload(nfnl.NetworkHeader, nfnl.DestinationOffset(addr), length, nfnl.R(0)),
		nfnl.Lookup(clusterIPSet, nfnl.R(0))}}
	for _, p := range b.nodePodCIDRs {
		inUse = append(inUse, matchDst(p))
	}

	if b.hostNode != nil {
		b.dropExternalTraffic(t, inUse)
	} else {
		b.rejectLeakingTraffic(t, inUse)
	}
}

// rejectLeakingTraffic rejects packets for pods and Services that would otherwise leave through the uplink. For packets
// from nodes, it covers the whole CIDRs. For all other packets, it covers only allocated ClusterIPs and the nodes' pod
// CIDRs, so the host can still reach other machines whose addresses overlap.
//
// Unreachable routes are not an option, because they would override a user's own route to a node.
func (b boundary) rejectLeakingTraffic(t tableBuilder, inUse []exprs) {
	// Let packets pass that stay on this machine or go to the host's own networks.
	rules := []exprs{allOf(matchEstablished(), accept()), allOf(matchLink(nfnl.MetaOIFName, nfnl.Equal, "lo"), accept())}
	for _, prefix := range []string{hostLinkPrefix, podLinkPrefix} { // matches the interfaces of every minato instance
		rules = append(rules, allOf(matchLinkPrefix(nfnl.MetaOIFName, prefix), accept()))
	}

	for _, p := range b.hostOwnedRanges() {
		rules = append(rules, allOf(matchDst(p), accept()))
	}

	// Reject TCP with a reset, which fails the connection at once. ICMP errors are rate-limited, and local sockets notice
	// them only a second later.
	reset := exprs{nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{unix.IPPROTO_TCP}),
		nfnl.Counter(), nfnl.RejectReset()}
	for _, to := range inUse {
		rules = append(rules, allOf(to, reset), allOf(to, b.rejectUnreachable()))
	}

	t.setChain("ranges-output", "filter", nfnl.Output, 0, rules...)
	// The forward chain has the same rules, and also rejects the nodes' packets to the rest of the ranges.
	for _, p := range append(b.serviceRanges(), b.PodCIDR) {
		rules = append(rules, allOf(matchLink(nfnl.MetaIIFName, nfnl.Equal, b.hostLink), matchDst(p), b.rejectUnreachable()))
	}
	t.setChain("ranges-forward", "filter", nfnl.Forward, -1, rules...)
}

// dropExternalTraffic drops packets that other machines send directly to the pods and ClusterIPs of a Host node. Any
// neighbor could do that by adding a route. The only exception is port 53 of the cluster's DNS addresses.
func (b boundary) dropExternalTraffic(t tableBuilder, inUse []exprs) {
	rules := []exprs{
		allOf(matchLink(nfnl.MetaIIFName, nfnl.Equal, "lo"), accept()),
		allOf(matchLinkPrefix(nfnl.MetaIIFName, podLinkPrefix), accept()),
	}

	for _, a := range b.hostNode.dnsAddrs {
		toDNS := exprs{nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{0, 53})}
		rules = append(rules, allOf(matchDst(singleIPPrefix(a)), toDNS, accept()), allOf(matchDst(singleIPPrefix(a)), drop()))
	}

	// The cluster's CIDRs may overlap the host's own networks. In the overlap, drop only packets to addresses that the
	// cluster uses, and never those to the machine's own addresses.
	if hostOwned := b.hostOwnedRanges(); len(hostOwned) > 0 {
		for _, p := range hostOwned {
			rules = append(rules, b.hostNode.localAddrs.rules(matchDst(p), accept())...)
		}
		for _, to := range inUse {
			rules = append(rules, allOf(to, drop()))
		}
		for _, p := range hostOwned {
			rules = append(rules, allOf(matchDst(p), accept()))
		}
	}

	for _, p := range append(b.serviceRanges(), b.PodCIDR) {
		rules = append(rules, allOf(matchDst(p), drop()))
	}
	t.setChain("inside", "filter", nfnl.Prerouting, rangeFilterPriority, rules...)
}

func matchDst(p netip.Prefix) exprs {
	return matchPrefix(nfnl.DestinationOffset(p.Addr()), nfnl.Equal, p)
}

// rejectUnreachable returns a statement that rejects a packet with an ICMP "unreachable" error.
func (b boundary) rejectUnreachable() exprs {
	code := byte(1) // host unreachable
	if b.isIPv6() {
		code = 0 // no route to destination
	}
	data := encodeAttr(unix.NFTA_REJECT_TYPE, binary.BigEndian.AppendUint32(nil, unix.NFT_REJECT_ICMP_UNREACH))
	data = append(data, encodeAttr(unix.NFTA_REJECT_ICMP_CODE, []byte{code})...)
	return exprs{nfnl.Counter(), {Name: "reject", Data: data}}
}
