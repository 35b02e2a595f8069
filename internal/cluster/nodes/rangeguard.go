//go:build linux

package nodes

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// clusterIPSet is the nftables set of the ClusterIPs to guard; see belongsInClusterIPSet.
const clusterIPSet = "cluster-ips"

func (b boundary) inFamily(a netip.Addr) bool { return a.Is6() == b.isIPv6() }

// prefixesInFamily returns the prefixes that have the boundary's IP family.
func (b boundary) prefixesInFamily(all []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool { return !b.inFamily(p.Addr()) })
}

// serviceRanges returns the first Service range and the added ones.
func (b boundary) serviceRanges() []netip.Prefix {
	return append(b.prefixesInFamily(b.addrs.layout.Load().addedServiceRanges), b.ServiceCIDR)
}

// hostOwnedRanges returns the parts of the pod and Service ranges that the host already uses, and keeps.
func (b boundary) hostOwnedRanges() []netip.Prefix {
	return b.prefixesInFamily(b.addrs.layout.Load().hostOwnedRanges())
}

// belongsInClusterIPSet reports whether a ClusterIP needs an element of clusterIPSet. A Host node guards whole ranges,
// so it needs elements only within hostOwnedRanges.
func (b boundary) belongsInClusterIPSet(a netip.Addr) bool {
	return b.inFamily(a) && b.addrs.clusterIPs[a] != "" && (b.hostNode == nil || b.addrs.overlappingIPs[a])
}

// addRangeFilterChains adds the rules about the pod and Service ranges.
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

// rejectLeakingTraffic keeps cluster traffic from leaving the machine. It rejects the nodes' packets to any address in the
// ranges, and all other packets to ClusterIPs in use and to the nodes' pod CIDRs. The host can still reach other
// machines in the ranges.
//
// Routes could not do this: they would override a user's route of a whole range to a node.
func (b boundary) rejectLeakingTraffic(t tableBuilder, inUse []exprs) {
	// Let packets pass that stay on this machine or go to the host's own networks.
	rules := []exprs{allOf(matchEstablished(), accept()), allOf(matchLink(nfnl.MetaOIFName, nfnl.Equal, "lo"), accept())}
	for _, prefix := range []string{hostLinkPrefix, podLinkPrefix} { // of any instance
		rules = append(rules, allOf(matchLinkPrefix(nfnl.MetaOIFName, prefix), accept()))
	}

	for _, p := range b.hostOwnedRanges() {
		rules = append(rules, allOf(matchDst(p), accept()))
	}

	// A reset ends a connection at once. ICMP errors are rate-limited, and reach the host's own sockets a second late.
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

// dropExternalTraffic drops packets from other machines to the pods and ClusterIPs of a Host node, because any machine on the
// network could add a route to them. Only port 53 of the cluster's DNS addresses is open. Within hostOwnedRanges, it
// guards only the addresses that the cluster uses, and never the machine's own.
func (b boundary) dropExternalTraffic(t tableBuilder, inUse []exprs) {
	rules := []exprs{
		allOf(matchLink(nfnl.MetaIIFName, nfnl.Equal, "lo"), accept()),
		allOf(matchLinkPrefix(nfnl.MetaIIFName, podLinkPrefix), accept()),
	}

	for _, a := range b.hostNode.dnsAddrs {
		toDNS := exprs{nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{0, 53})}
		rules = append(rules, allOf(matchDst(singleIPPrefix(a)), toDNS, accept()), allOf(matchDst(singleIPPrefix(a)), drop()))
	}

	// Where the ranges overlap the host's networks, accept its own addresses, drop the cluster's, and accept the rest.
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

// rejectUnreachable answers a packet as an unreachable route does.
func (b boundary) rejectUnreachable() exprs {
	code := byte(1) // host unreachable
	if b.isIPv6() {
		code = 0 // no route to destination
	}
	data := encodeAttr(unix.NFTA_REJECT_TYPE, binary.BigEndian.AppendUint32(nil, unix.NFT_REJECT_ICMP_UNREACH))
	data = append(data, encodeAttr(unix.NFTA_REJECT_ICMP_CODE, []byte{code})...)
	return exprs{nfnl.Counter(), {Name: "reject", Data: data}}
}
