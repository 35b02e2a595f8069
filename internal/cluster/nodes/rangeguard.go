//go:build linux

package nodes

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// clusterIPSet holds the ClusterIPs for which border.lists is true.
const clusterIPSet = "cluster-ips"

// has reports whether an address is of the border's family.
func (b border) has(a netip.Addr) bool { return a.Is6() == b.ipv6() }

// ofFamily returns the prefixes of the border's family.
func (b border) ofFamily(all []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool { return !b.has(p.Addr()) })
}

// serviceRanges returns the first Service range and the added ones.
func (b border) serviceRanges() []netip.Prefix {
	return append(b.ofFamily(b.claims.extent.Load().added), b.ServiceCIDR)
}

// spared returns the parts of the pod and Service ranges that stay with the host.
func (b border) spared() []netip.Prefix { return b.ofFamily(b.claims.extent.Load().spared()) }

// lists reports whether an address belongs into clusterIPSet. A Host node guards whole ranges, and needs the set only
// for their spared parts.
func (b border) lists(a netip.Addr) bool {
	return b.has(a) && b.claims.clusterIPs[a] != "" && (b.onHost == nil || b.claims.contested[a])
}

// guardRanges adds the rules about the pod and Service ranges.
func (b border) guardRanges(t table) {
	var listed []nfnl.Element
	for a := range b.claims.clusterIPs {
		if b.lists(a) {
			listed = append(listed, nfnl.Element{Key: a.AsSlice()})
		}
	}

	addr := b.PodCIDR.Addr()
	length := uint32(addr.BitLen() / 8)
	t.set(nfnl.Set{Name: clusterIPSet, KeyType: addrType(addr), KeyLen: length}, listed...)
	taken := []exprs{{nfnl.Payload(nfnl.NetworkHeader, nfnl.DestinationOffset(addr), length, nfnl.R(0)),
		nfnl.Lookup(clusterIPSet, nfnl.R(0))}}
	for _, p := range b.nodePods {
		taken = append(taken, toRange(p))
	}

	if b.onHost != nil {
		b.guardInside(t, taken)
	} else {
		b.guardUplink(t, taken)
	}
}

// guardUplink keeps packets for the cluster from leaving the machine: those of nodes to any address in the ranges, and
// all others to the addresses that are taken by Services and by the pod ranges of nodes. The host still reaches other
// machines in the ranges. Routes could not do this: they would win over a user's route of a whole range to a node.
func (b border) guardUplink(t table, taken []exprs) {
	rules := []exprs{all(underWay(), accept()), all(throughLink(nfnl.MetaOIFName, nfnl.Equal, "lo"), accept())}
	for _, prefix := range []string{hostLinkPrefix, podLinkPrefix} { // of any instance
		rules = append(rules, all(throughLinks(nfnl.MetaOIFName, prefix), accept()))
	}

	for _, p := range b.spared() {
		rules = append(rules, all(toRange(p), accept()))
	}

	// A reset ends a connection at once. ICMP errors are rate-limited, and reach the host's own sockets a second late.
	reset := exprs{nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{unix.IPPROTO_TCP}),
		nfnl.Counter(), nfnl.RejectReset()}
	for _, to := range taken {
		rules = append(rules, all(to, reset), all(to, b.unreachable()))
	}

	t.chain("ranges-output", "filter", nfnl.Output, 0, rules...)
	for _, p := range append(b.serviceRanges(), b.PodCIDR) {
		rules = append(rules, all(throughLink(nfnl.MetaIIFName, nfnl.Equal, b.link), toRange(p), b.unreachable()))
	}
	t.chain("ranges-forward", "filter", nfnl.Forward, -1, rules...)
}

// guardInside drops packets from other machines to the pods and ClusterIPs of a Host node: any machine on the network
// could add a route to them. Other machines connect through exposed Services. Only the cluster's DNS addresses are open
// to all machines, on port 53. In the spared parts of the ranges, only the taken addresses are guarded, and never those
// of the machine itself.
func (b border) guardInside(t table, taken []exprs) {
	rules := []exprs{
		all(throughLink(nfnl.MetaIIFName, nfnl.Equal, "lo"), accept()),
		all(throughLinks(nfnl.MetaIIFName, podLinkPrefix), accept()),
	}

	for _, a := range b.onHost.own {
		toDNS := exprs{nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{0, 53})}
		rules = append(rules, all(toRange(single(a)), toDNS, accept()), all(toRange(single(a)), drop()))
	}

	if spared := b.spared(); len(spared) > 0 {
		for _, p := range spared {
			rules = append(rules, b.onHost.addrs.rules(toRange(p), accept())...)
		}
		for _, to := range taken {
			rules = append(rules, all(to, drop()))
		}
		for _, p := range spared {
			rules = append(rules, all(toRange(p), accept()))
		}
	}

	for _, p := range append(b.serviceRanges(), b.PodCIDR) {
		rules = append(rules, all(toRange(p), drop()))
	}
	t.chain("inside", "filter", nfnl.Prerouting, guardPriority, rules...)
}

func toRange(p netip.Prefix) exprs { return within(nfnl.DestinationOffset(p.Addr()), nfnl.Equal, p) }

// unreachable answers a packet as an unreachable route does.
func (b border) unreachable() exprs {
	code := byte(1) // host unreachable
	if b.ipv6() {
		code = 0 // no route to destination
	}
	data := attribute(unix.NFTA_REJECT_TYPE, binary.BigEndian.AppendUint32(nil, unix.NFT_REJECT_ICMP_UNREACH))
	data = append(data, attribute(unix.NFTA_REJECT_ICMP_CODE, []byte{code})...)
	return exprs{nfnl.Counter(), {Name: "reject", Data: data}}
}
