//go:build linux

package kernel

import (
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/policy"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/nfnl"
)

// TableNames returns the names that the policy table can have. Two are needed because a new table is activated before
// the old one is deleted. If a crash leaves both active, the next table takes the third name.
func TableNames() []string { return []string{"minato-policy-a", "minato-policy-b", "minato-policy-c"} }

// A node records up to MaxDenials denied connections per direction and IP family.
const MaxDenials = 4096

const (
	podToItselfSet       = "self" // matches a pod that connects to itself
	chainForward         = "forward"
	chainMidstream       = "stray" // handles packets of connections that conntrack does not know
	chainRejectMidstream = "end"
)

// denialChainName returns the name of the chain that handles denied packets in direction d. The set that records them
// has the same name.
func denialChainName(d netpol.Direction) string { return string(d) + "-denied" }

// Family holds a node's addresses for one IP family.
type Family struct {
	PodCIDR    netip.Prefix // the pod CIDR of this node
	ClusterDNS netip.Addr   // the cluster DNS address, which the node serves locally
}

// tableLayout generates the sets and rules of one table. A rule must not read registers that an earlier rule set, so
// each rule loads all its inputs: addresses start at R0, the subjects at R8, and the port key at R12.
//
// Each map value starts with a zero word as padding. It works around nft 1.0.6, which crashes when it lists a rule that
// uses the first word of one lookup's result as the key of another. Keys of SetGrant contain such a result, so they
// include the padding: subject, 0, class.
type tableLayout struct {
	Family
	name      string
	auditOnly bool
	// dropsPodToNodeOnly marks the table for an IP family that the cluster does not use. That table only drops traffic
	// from pods to the node, which they could otherwise reach at its link-local address.
	dropsPodToNodeOnly bool
}

type exprs = []nfnl.Expr

func (l tableLayout) nftFamily() nfnl.Family { return nfnl.FamilyOf(l.ClusterDNS) }

// addrWords returns the number of 32-bit registers that an address occupies.
func (l tableLayout) addrWords() int { return l.ClusterDNS.BitLen() / 32 }

// addrField selects an address in the IP header.
type addrField bool

const (
	srcAddr addrField = false
	dstAddr addrField = true
)

// loadAddr loads the source or destination address of the packet, starting at the given register.
func (l tableLayout) loadAddr(field addrField, register int) nfnl.Expr {
	length := uint32(4 * l.addrWords())
	offset := uint32(12) // of the source address in the IP header
	if l.ClusterDNS.Is6() {
		offset = 8
	}
	if field == dstAddr {
		offset += length
	}
	return nfnl.Payload(nfnl.NetworkHeader, offset, length, nfnl.R(register))
}

// buildSets returns the definitions of the table's sets and maps, without elements.
func (l tableLayout) buildSets() []nfnl.Set {
	if l.dropsPodToNodeOnly {
		return nil
	}

	addrType := nfnl.TypeAddr4
	addrLen := uint32(4 * l.addrWords())
	mark := nfnl.TypeMark // the nftables type for any 32-bit number, such as an ID
	if l.ClusterDNS.Is6() {
		addrType = nfnl.TypeAddr6
	}

	twoWords := nfnl.Concat(mark, mark)
	threeWords := nfnl.Concat(mark, mark, mark)
	portKeyType := nfnl.Concat(mark, nfnl.TypeProto, nfnl.TypePort)
	sets := []nfnl.Set{
		{
			Name:     string(policy.PodSubjectMap),
			Flags:    nfnl.Map,
			KeyType:  addrType,
			KeyLen:   addrLen,
			DataType: threeWords,
			DataLen:  12,
		},
		{
			Name:     string(policy.PeerClassMap),
			Flags:    nfnl.Map,
			KeyType:  nfnl.Concat(addrType, mark),
			KeyLen:   addrLen + 4,
			DataType: twoWords,
			DataLen:  8,
		},
		{Name: string(policy.GrantMap), Flags: nfnl.Map, KeyType: threeWords, KeyLen: 12, DataType: twoWords, DataLen: 8},
		{Name: string(policy.PortSet), KeyType: portKeyType, KeyLen: 12},
		{Name: string(policy.PortPageSet), KeyType: portKeyType, KeyLen: 12},
		{Name: podToItselfSet, KeyType: nfnl.Concat(addrType, addrType), KeyLen: 2 * addrLen},
	}

	// The rules record denied connections in one set for each direction.
	for _, d := range netpol.Directions() {
		sets = append(sets, nfnl.Set{
			Name:             denialChainName(d),
			Flags:            nfnl.Dynamic | nfnl.Timeout,
			Size:             MaxDenials,
			KeyType:          nfnl.Concat(addrType, addrType, nfnl.TypeProto, nfnl.TypePort),
			KeyLen:           2*addrLen + 8,
			DefaultTimeoutMS: uint64(netpol.DenialTTL.Milliseconds()),
		})
	}

	for i := range sets {
		sets[i].Family = l.nftFamily()
		sets[i].Table = l.name
	}
	return sets
}

type chain struct {
	nfnl.Chain
	rules []exprs
}

// isFilterBaseChain reports whether c is a base chain of type filter. While these chains are empty, the table drops
// nothing.
func (c chain) isFilterBaseChain() bool { return c.Type == "filter" }

func (l tableLayout) newChain(name string, rules ...exprs) chain {
	return chain{Chain: nfnl.Chain{Family: l.nftFamily(), Table: l.name, Name: name}, rules: rules}
}

// withHook turns c into a base chain.
func (c chain) withHook(kind string, hook nfnl.Hook, priority int32) chain {
	c.Type = kind
	c.Hook = hook
	c.Priority = priority
	return c
}

func verdictExprs(code nfnl.VerdictCode, chain string) exprs {
	return exprs{nfnl.ImmediateVerdict(nfnl.Verdict{Code: code, Chain: chain})}
}

// matchValue compares a value with register 0, which load must fill.
func matchValue(load nfnl.Expr, op nfnl.CmpOp, value []byte) exprs {
	return exprs{load, nfnl.Cmp(op, nfnl.R(0), value)}
}

// matchMasked is like matchValue, but applies mask before the comparison.
func matchMasked(load nfnl.Expr, mask []byte, op nfnl.CmpOp, value []byte) exprs {
	return exprs{
		load,
		nfnl.Bitwise(nfnl.R(0), nfnl.R(0), mask, make([]byte, len(mask))),
		nfnl.Cmp(op, nfnl.R(0), value),
	}
}

func matchCtState(bits uint32) exprs {
	return nfnl.MatchBits(nfnl.Ct(nfnl.CtState, nfnl.R(0)), bits, nfnl.NotEqual)
}

func matchProtocol(p uint8) exprs {
	return matchValue(nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Equal, []byte{p})
}

// matchPodInterface matches packets from a pod's interface for egress, and to a pod's interface for ingress. Pod
// interface names have the maximum length, which distinguishes them from names such as podman0.
func matchPodInterface(d netpol.Direction) exprs {
	ifName := nfnl.MetaIIFName
	if d == netpol.Ingress {
		ifName = nfnl.MetaOIFName
	}
	return nfnl.MatchFullLengthInterfaceName(ifName, model.PodInterfacePrefix)
}

// buildChains returns all chains of the table. Packets are checked after DNAT and before SNAT.
func (l tableLayout) buildChains() []chain {
	if l.dropsPodToNodeOnly {
		dropFromPods := slices.Concat(matchPodInterface(netpol.Egress), verdictExprs(nfnl.Drop, ""))
		return []chain{l.newChain("input", dropFromPods).withHook("filter", nfnl.Input, nfnl.PriorityFilter+1)}
	}

	// The forward and input chains start by accepting established connections. They then reject packets from the middle of
	// a connection that conntrack does not know.
	accept := verdictExprs(nfnl.Accept, "")
	acceptEstablished := slices.Concat(matchCtState(nfnl.CtStateEstablished|nfnl.CtStateRelated), accept)
	preamble := append([]exprs{acceptEstablished}, l.midstreamPacketRules()...)
	jumpToPolicy := func(d netpol.Direction) exprs {
		return slices.Concat(matchPodInterface(d), verdictExprs(nfnl.Jump, string(d)))
	}

	forwardRules := slices.Concat(preamble, []exprs{jumpToPolicy(netpol.Egress), jumpToPolicy(netpol.Ingress)})
	forward := l.newChain(chainForward, forwardRules...).withHook("filter", nfnl.Forward, nfnl.PriorityFilter+1)

	// DNS queries may be redirected from port 53 to another port. Check them before that happens, while they still have
	// the port that policies name.
	dnsAddr := l.ClusterDNS.AsSlice()
	acceptNonDNS := slices.Concat(matchValue(l.loadAddr(dstAddr, 0), nfnl.NotEqual, dnsAddr), accept)
	dns := l.newChain("dns", acceptNonDNS, acceptEstablished, jumpToPolicy(netpol.Egress)).
		withHook("filter", nfnl.Prerouting, nfnl.PriorityServices-2)

	// The input chain checks traffic from pods to the node itself.
	acceptLocalDNS := slices.Concat(
		matchValue(nfnl.OriginalDestination(l.nftFamily(), nfnl.R(0)), nfnl.Equal, dnsAddr),
		matchValue(l.loadAddr(dstAddr, 0), nfnl.Equal, dnsAddr),
		accept,
	)
	inputRules := slices.Concat(preamble, []exprs{acceptLocalDNS, jumpToPolicy(netpol.Egress)})
	input := l.newChain("input", inputRules...).withHook("filter", nfnl.Input, nfnl.PriorityFilter+1)

	// A node may always reach its own pods, but its Ingress proxy must obey policies. To tell them apart, SNAT the proxy's
	// packets to a dedicated address. They have the proxy's mark, no incoming interface, and a pod as destination.
	proxyAddr := netpol.ProxySourceAddr(l.PodCIDR).AsSlice()
	loadMark := nfnl.Meta(nfnl.MetaMark, nfnl.R(0))
	snatProxy := slices.Concat(
		matchMasked(loadMark, nfnl.NativeU32(proxyMarkMask), nfnl.Equal, nfnl.NativeU32(proxyMark)),
		matchValue(nfnl.Meta(nfnl.MetaIIF, nfnl.R(0)), nfnl.Equal, nfnl.NativeU32(0)),
		l.loadSubjects(netpol.Ingress),
		exprs{nfnl.Immediate(nfnl.R(0), proxyAddr), nfnl.SNAT(l.nftFamily(), nfnl.R(0))},
	)
	proxySource := l.newChain("proxy-source", snatProxy).withHook("nat", nfnl.Postrouting, nfnl.PrioritySNAT-1)

	// After that SNAT, the proxy's packets are checked against the ingress policies of their destination.
	checkProxy := slices.Concat(matchValue(l.loadAddr(srcAddr, 0), nfnl.Equal, proxyAddr), jumpToPolicy(netpol.Ingress))
	proxy := l.newChain("proxy", acceptEstablished, checkProxy).
		withHook("filter", nfnl.Postrouting, nfnl.PrioritySNAT+10)

	return slices.Concat(
		l.directionChains(netpol.Egress),
		l.directionChains(netpol.Ingress),
		l.midstreamPacketChains(),
		[]chain{forward, input, dns, proxySource, proxy},
	)
}

// midstreamPacketRules returns the rules that catch packets from the middle of a connection that conntrack has
// forgotten. Without them, such a connection would resume as a new one in the opposite direction as soon as its server
// sends a packet.
func (l tableLayout) midstreamPacketRules() []exprs {
	if l.auditOnly {
		return nil
	}

	const (
		tcpFlagsOffset  = 13
		tcpSYN          = 0x02
		tcpACK          = 0x10
		sctpChunkOffset = 12
		sctpInit        = 1
	)
	byteAt := func(offset uint32) nfnl.Expr { return nfnl.Payload(nfnl.TransportHeader, offset, 1, nfnl.R(0)) }
	notSYN := matchMasked(byteAt(tcpFlagsOffset), []byte{tcpSYN | tcpACK}, nfnl.NotEqual, []byte{tcpSYN})
	notInit := matchValue(byteAt(sctpChunkOffset), nfnl.NotEqual, []byte{sctpInit})
	jumpToMidstream := verdictExprs(nfnl.Jump, chainMidstream)

	// Established connections were accepted earlier. Any other packet must be new to conntrack and start a handshake.
	return []exprs{
		slices.Concat(matchCtState(^uint32(nfnl.CtStateNew)), jumpToMidstream),
		slices.Concat(matchProtocol(unix.IPPROTO_TCP), notSYN, jumpToMidstream),
		slices.Concat(matchProtocol(unix.IPPROTO_SCTP), notInit, jumpToMidstream),
	}
}

// midstreamPacketChains returns the chains that reject packets of untracked connections to or from isolated pods. A TCP
// sender gets an immediate reset.
func (l tableLayout) midstreamPacketChains() []chain {
	var isolated []exprs
	for _, d := range netpol.Directions() {
		isolated = append(isolated, slices.Concat(
			matchPodInterface(d),
			l.loadSubjects(d),
			// Match if a policy isolates the pod in either direction, that is, if its two subject IDs are not both zero.
			exprs{nfnl.Cmp(nfnl.NotEqual, nfnl.R(regSubjects), make([]byte, 8))},
			verdictExprs(nfnl.Goto, chainRejectMidstream),
		))
	}

	resetTCP := slices.Concat(matchProtocol(unix.IPPROTO_TCP), matchCtState(nfnl.CtStateNew), exprs{nfnl.RejectReset()})
	return []chain{
		l.newChain(chainMidstream, isolated...),
		l.newChain(chainRejectMidstream, resetTCP, verdictExprs(nfnl.Drop, "")),
	}
}

// The first registers that hold a pod's subject IDs and the ID of a port list.
const (
	regSubjects = 8
	regPortList = 12
)

// loadSubjects looks up the pod whose policies apply: the packet's source for egress, and its destination for ingress.
// It loads the pod's two subject IDs, which identify its egress and ingress policies.
func (l tableLayout) loadSubjects(d netpol.Direction) exprs {
	podAddr := srcAddr
	if d == netpol.Ingress {
		podAddr = dstAddr
	}
	return exprs{l.loadAddr(podAddr, 0), nfnl.LookupMap(string(policy.PodSubjectMap), nfnl.R(0), nfnl.R(regSubjects-1))}
}

// directionChains returns the chains that check a packet in direction d. They return to the calling chain if the packet
// is allowed. An update while the packet is being checked can make its lookups fail, so it is checked twice before it
// is denied.
func (l tableLayout) directionChains(d netpol.Direction) []chain {
	retry := string(d) + "-again"
	return slices.Concat(
		l.policyChains(d, string(d), retry),
		l.policyChains(d, retry, denialChainName(d)),
		[]chain{l.denialChain(d)},
	)
}

// policyChains returns the chains that check a packet against the policies of direction d. The entry chain is called
// name. An allowed packet returns to the calling chain, and any other packet goes to the chain onMiss.
func (l tableLayout) policyChains(d netpol.Direction, name, onMiss string) []chain {
	// The entry chain first allows the packet if no policy isolates the pod, which is shown by subject ID 0.
	subjectReg := regSubjects + slices.Index(netpol.Directions(), d)
	notIsolated := exprs{nfnl.Cmp(nfnl.Equal, nfnl.R(subjectReg), nfnl.NativeU32(0))}
	entry := l.newChain(name, slices.Concat(l.loadSubjects(d), notIsolated, verdictExprs(nfnl.Return, "")))

	// The ports that are open to all peers are stored under class 0. Check them if the peer's own class does not allow the
	// packet.
	noClass := nfnl.Immediate(nfnl.R(subjectReg+1), make([]byte, 8))
	anyPeerKey := append(l.loadSubjects(d), noClass)
	anyPeerChain := l.newChain(name+"-anyone", grantRules(anyPeerKey, subjectReg, onMiss)...)

	peerAddr := srcAddr
	if d == netpol.Egress {
		peerAddr = dstAddr
	}

	// Find the peer's class by longest prefix match, with one rule for each prefix length. On a match, go to a chain that
	// checks the ports allowed for that class.
	chains := []chain{anyPeerChain}
	for bits := l.ClusterDNS.BitLen(); bits >= 0; bits -= policy.PrefixStride {
		mask := append(slices.Repeat([]byte{0xff}, bits/8), make([]byte, 4*l.addrWords()-bits/8)...)
		loadClass := exprs{
			l.loadAddr(peerAddr, 0),
			nfnl.Bitwise(nfnl.R(0), nfnl.R(0), mask, make([]byte, len(mask))),
			nfnl.Immediate(nfnl.R(l.addrWords()), nfnl.NativeU32(uint32(bits))),
			nfnl.LookupMap(string(policy.PeerClassMap), nfnl.R(0), nfnl.R(subjectReg+1)),
		}
		classKey := slices.Concat(l.loadSubjects(d), loadClass)
		classChain := l.newChain(fmt.Sprint(name, "-", bits), grantRules(classKey, subjectReg, anyPeerChain.Name)...)

		entry.rules = append(entry.rules, slices.Concat(loadClass, verdictExprs(nfnl.Goto, classChain.Name)))
		chains = append(chains, classChain)
	}

	entry.rules = append(entry.rules, verdictExprs(nfnl.Goto, anyPeerChain.Name))
	return append(chains, entry)
}

// grantRules returns the rules that allow a packet if the pod's policies open its port to the peer. Other packets go to
// the chain onMiss. loadKey must load the key for SetGrant, starting at keyRegister.
func grantRules(loadKey exprs, keyRegister int, onMiss string) []exprs {
	lookupGrant := nfnl.LookupMap(string(policy.GrantMap), nfnl.R(keyRegister), nfnl.R(regPortList-1))
	loadList := slices.Concat(loadKey, exprs{lookupGrant})

	// The key of the port sets takes three registers: the port list's ID, the protocol and the destination port.
	portReg := nfnl.R(regPortList + 2)
	loadProtocol := nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(regPortList+1))
	loadPortKey := slices.Concat(loadList, exprs{loadProtocol, loadDestinationPort(portReg)})

	matchPort := exprs{nfnl.Lookup(string(policy.PortSet), nfnl.R(regPortList))}
	matchAllPorts := exprs{nfnl.Cmp(nfnl.Equal, nfnl.R(regPortList), nfnl.NativeU32(policy.AllPortsListID))}
	// SetPortPage stores blocks of 256 ports under their first port, so clear the port's low byte.
	matchPage := exprs{
		nfnl.Bitwise(portReg, portReg, []byte{0xff, 0}, []byte{0, 0}),
		nfnl.Lookup(string(policy.PortPageSet), nfnl.R(regPortList)),
	}

	pass := verdictExprs(nfnl.Return, "")
	return []exprs{
		slices.Concat(loadPortKey, matchPort, pass),
		slices.Concat(loadList, matchAllPorts, pass),
		slices.Concat(loadPortKey, matchPage, pass),
		verdictExprs(nfnl.Goto, onMiss),
	}
}

func loadDestinationPort(to nfnl.Reg) nfnl.Expr { return nfnl.Payload(nfnl.TransportHeader, 2, 2, to) }

// denialChain returns the chain that records, counts and, unless in audit mode, drops denied packets. It allows traffic
// from a pod to itself, even through a Service, because no policy can forbid that.
func (l tableLayout) denialChain(d netpol.Direction) chain {
	loadAddrs := exprs{l.loadAddr(srcAddr, 0), l.loadAddr(dstAddr, l.addrWords())}
	allowSelf := slices.Concat(loadAddrs, exprs{nfnl.Lookup(podToItselfSet, nfnl.R(0))}, verdictExprs(nfnl.Return, ""))
	c := l.newChain(denialChainName(d), allowSelf)

	// Record each denied connection in a set, keyed by source, destination, protocol and port. ICMP gets port 0.
	portReg := nfnl.R(2*l.addrWords() + 1)
	isNew := matchCtState(nfnl.CtStateNew) // does not match IPv6 neighbor discovery, which is not recorded
	for _, p := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP, l.icmpProtocol()} {
		loadPort := loadDestinationPort(portReg)
		if p == l.icmpProtocol() {
			loadPort = nfnl.Immediate(portReg, nfnl.NativeU32(0))
		}
		record := exprs{nfnl.Meta(nfnl.MetaL4Proto, portReg-1), loadPort, nfnl.CountInSet(denialChainName(d), nfnl.R(0))}
		c.rules = append(c.rules, slices.Concat(isNew, matchProtocol(p), loadAddrs, record))
	}

	c.rules = append(c.rules, append(isNew, nfnl.Counter()))
	if !l.auditOnly {
		c.rules = append(c.rules, verdictExprs(nfnl.Drop, ""))
	}
	return c
}

func (f Family) icmpProtocol() uint8 {
	if f.ClusterDNS.Is6() {
		return unix.IPPROTO_ICMPV6
	}
	return unix.IPPROTO_ICMP
}

func (c chain) addRules(b *nfnl.Batch) {
	for _, r := range c.rules {
		b.AddRule(nfnl.Rule{Family: c.Family, Table: c.Table, Chain: c.Name, Exprs: r})
	}
}
