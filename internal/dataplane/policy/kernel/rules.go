//go:build linux

package kernel

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/policy"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/nfnl"
)

// TableNames returns the names that the table can have. A new one is complete and in force before the old one goes. The
// third name is for the attempt after one that was interrupted.
func TableNames() []string { return []string{"minato-policy-a", "minato-policy-b", "minato-policy-c"} }

// A node remembers MaxDenials denials for each direction and IP family, each until DenialTTL after its last packet.
const (
	MaxDenials = 4096
	DenialTTL  = 5 * time.Minute
)

const (
	setSelf          = "self" // the address of a pod, twice
	chainForward     = "forward"
	chainStray       = "stray" // packets that neither belong to a connection nor open one
	chainRejectStray = "end"
)

// deniedName names the chain for the denied packets of a direction, and the set that remembers them.
func deniedName(d netpol.Direction) string { return string(d) + "-denied" }

// Family is an IP family of a node.
type Family struct {
	PodCIDR    netip.Prefix // of this node
	ClusterDNS netip.Addr   // of the cluster; the node answers there itself
}

// tableLayout writes the sets and rules of one table. A rule must not read the registers of the rule before it, so each
// loads all that it needs: addresses from R0, the subjects from R8, and the key of a port from R12.
//
// The data of each map begins with a word that is zero, because nft 1.0.6 aborts when it lists a rule whose key begins
// with the first word of a lookup. That of a class lies in the middle of the key of a grant.
type tableLayout struct {
	Family
	name    string
	audit   bool
	isFence bool // the cluster lacks this IP family, but pods could reach their node at its link-local address
}

type exprs = []nfnl.Expr

func (l tableLayout) nftFamily() nfnl.Family { return nfnl.FamilyOf(l.ClusterDNS) }
func (l tableLayout) addrWords() int         { return l.ClusterDNS.BitLen() / 32 }

// loadAddr loads the source or the destination address.
func (l tableLayout) loadAddr(destination bool, register int) nfnl.Expr {
	offset, length := uint32(12), uint32(4*l.addrWords())
	if l.ClusterDNS.Is6() {
		offset = 8
	}
	if destination {
		offset += length
	}
	return nfnl.Payload(nfnl.NetworkHeader, offset, length, nfnl.R(register))
}

func (l tableLayout) buildSets() []nfnl.Set {
	if l.isFence {
		return nil
	}

	addrType := nfnl.TypeAddr4
	addrLen := uint32(4 * l.addrWords())
	mark := nfnl.TypeMark
	if l.ClusterDNS.Is6() {
		addrType = nfnl.TypeAddr6
	}

	twoWords := nfnl.Concat(mark, mark)
	threeWords := nfnl.Concat(mark, mark, mark)
	portKeyType := nfnl.Concat(mark, nfnl.TypeProto, nfnl.TypePort)
	sets := []nfnl.Set{
		{Name: string(policy.SetPod), Flags: nfnl.Map, KeyType: addrType, KeyLen: addrLen, DataType: threeWords, DataLen: 12},
		{
			Name:     string(policy.SetPeer),
			Flags:    nfnl.Map,
			KeyType:  nfnl.Concat(addrType, mark),
			KeyLen:   addrLen + 4,
			DataType: twoWords,
			DataLen:  8,
		},
		{Name: string(policy.SetGrant), Flags: nfnl.Map, KeyType: threeWords, KeyLen: 12, DataType: twoWords, DataLen: 8},
		{Name: string(policy.SetPort), KeyType: portKeyType, KeyLen: 12},
		{Name: string(policy.SetPortPage), KeyType: portKeyType, KeyLen: 12},
		{Name: setSelf, KeyType: nfnl.Concat(addrType, addrType), KeyLen: 2 * addrLen},
	}

	for _, d := range netpol.Directions() {
		sets = append(sets, nfnl.Set{
			Name:             deniedName(d),
			Flags:            nfnl.Dynamic | nfnl.Timeout,
			Size:             MaxDenials,
			KeyType:          nfnl.Concat(addrType, addrType, nfnl.TypeProto, nfnl.TypePort),
			KeyLen:           2*addrLen + 8,
			DefaultTimeoutMS: uint64(DenialTTL.Milliseconds()),
		})
	}

	for i := range sets {
		sets[i].Family, sets[i].Table = l.nftFamily(), l.name
	}
	return sets
}

// chain is a chain with its rules. A gate is a base chain that filters; without their rules, the table drops nothing.
type chain struct {
	nfnl.Chain
	rules []exprs
}

func (c chain) isFilterBase() bool { return c.Type == "filter" }

func (l tableLayout) newChain(name string, rules ...exprs) chain {
	return chain{nfnl.Chain{Family: l.nftFamily(), Table: l.name, Name: name}, rules}
}

func (c chain) withHook(kind string, hook nfnl.Hook, priority int32) chain {
	c.Type = kind
	c.Hook = hook
	c.Priority = priority
	return c
}

func verdictExprs(code nfnl.VerdictCode, chain string) exprs {
	return exprs{nfnl.ImmediateVerdict(nfnl.Verdict{Code: code, Chain: chain})}
}

func matchValue(load nfnl.Expr, op nfnl.CmpOp, value []byte) exprs {
	return exprs{load, nfnl.Cmp(op, nfnl.R(0), value)}
}

func matchMasked(load nfnl.Expr, mask []byte, op nfnl.CmpOp, value []byte) exprs {
	return exprs{load, nfnl.Bitwise(nfnl.R(0), nfnl.R(0), mask, make([]byte, len(mask))), nfnl.Cmp(op, nfnl.R(0), value)}
}

func matchCtState(bits uint32) exprs {
	return nfnl.MatchBits(nfnl.Ct(nfnl.CtState, nfnl.R(0)), bits, nfnl.NotEqual)
}

func matchProtocol(p uint8) exprs {
	return matchValue(nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Equal, []byte{p})
}

// matchPodInterface matches packets from a pod for egress, and to a pod for ingress. The names of its links have the greatest
// length, unlike podman0.
func matchPodInterface(d netpol.Direction) exprs {
	ifName := nfnl.MetaIIFName
	if d == netpol.Ingress {
		ifName = nfnl.MetaOIFName
	}
	return nfnl.MatchMaxLengthName(ifName, model.PodInterfacePrefix)
}

// buildChains returns all chains. Packets are judged after their destination is translated, and before their source is.
func (l tableLayout) buildChains() []chain {
	if l.isFence {
		return []chain{l.newChain("input", slices.Concat(matchPodInterface(netpol.Egress), verdictExprs(nfnl.Drop, ""))).
			withHook("filter", nfnl.Input, nfnl.PriorityFilter+1)}
	}

	accept := verdictExprs(nfnl.Accept, "")
	proxyAddr := netpol.ProxySourceAddr(l.PodCIDR).AsSlice()
	acceptEstablished := slices.Concat(matchCtState(nfnl.CtStateEstablished|nfnl.CtStateRelated), accept)
	jumpToPolicy := func(d netpol.Direction) exprs {
		return slices.Concat(matchPodInterface(d), verdictExprs(nfnl.Jump, string(d)))
	}
	preamble := append([]exprs{acceptEstablished}, l.strayRules()...)
	acceptNonDNS := slices.Concat(matchValue(l.loadAddr(true, 0), nfnl.NotEqual, l.ClusterDNS.AsSlice()), accept)
	acceptLocalDNS := slices.Concat(matchValue(nfnl.OriginalDestination(l.nftFamily(), nfnl.R(0)), nfnl.Equal, l.ClusterDNS.AsSlice()),
		matchValue(l.loadAddr(true, 0), nfnl.Equal, l.ClusterDNS.AsSlice()), accept)
	return slices.Concat(l.directionChains(netpol.Egress), l.directionChains(netpol.Ingress), l.strayChains(), []chain{
		l.newChain(chainForward, slices.Concat(preamble, []exprs{jumpToPolicy(netpol.Egress), jumpToPolicy(netpol.Ingress)})...).
			withHook("filter", nfnl.Forward, nfnl.PriorityFilter+1),
		l.newChain("input", slices.Concat(preamble, []exprs{acceptLocalDNS, jumpToPolicy(netpol.Egress)})...).
			withHook("filter", nfnl.Input, nfnl.PriorityFilter+1),
		// Port 53 may be redirected to another one.
		l.newChain("dns", acceptNonDNS, acceptEstablished, jumpToPolicy(netpol.Egress)).
			withHook("filter", nfnl.Prerouting, nfnl.PriorityServices-2),
		// The node reaches its own pods freely, but its proxy does not. So the proxy gets an address of its own.
		l.newChain("proxy-source", slices.Concat(
			matchMasked(nfnl.Meta(nfnl.MetaMark, nfnl.R(0)), nfnl.NativeU32(proxyMarkMask), nfnl.Equal, nfnl.NativeU32(proxyMark)),
			matchValue(nfnl.Meta(nfnl.MetaIIF, nfnl.R(0)), nfnl.Equal, nfnl.NativeU32(0)), l.loadSubjects(netpol.Ingress),
			exprs{nfnl.Immediate(nfnl.R(0), proxyAddr), nfnl.SNAT(l.nftFamily(), nfnl.R(0))})).
			withHook("nat", nfnl.Postrouting, nfnl.PrioritySNAT-1),
		l.newChain("proxy", acceptEstablished, slices.Concat(matchValue(l.loadAddr(false, 0), nfnl.Equal, proxyAddr), jumpToPolicy(netpol.Ingress))).
			withHook("filter", nfnl.Postrouting, nfnl.PrioritySNAT+10),
	})
}

// strayRules finds packets from the middle of a connection that conntrack has forgotten. Otherwise such a connection would
// go on, as a new one in the opposite direction, as soon as its server sends.
func (l tableLayout) strayRules() []exprs {
	if l.audit {
		return nil
	}
	const tcpFlags, syn, ack, sctpChunk, sctpInit = 13, 0x02, 0x10, 12, 1
	byteAt := func(offset uint32) nfnl.Expr { return nfnl.Payload(nfnl.TransportHeader, offset, 1, nfnl.R(0)) }
	stray := verdictExprs(nfnl.Jump, chainStray)
	return []exprs{
		slices.Concat(matchCtState(^uint32(nfnl.CtStateNew)), stray),
		slices.Concat(matchProtocol(unix.IPPROTO_TCP), matchMasked(byteAt(tcpFlags), []byte{syn | ack}, nfnl.NotEqual, []byte{syn}),
			stray),
		slices.Concat(matchProtocol(unix.IPPROTO_SCTP), matchValue(byteAt(sctpChunk), nfnl.NotEqual, []byte{sctpInit}), stray),
	}
}

// strayChains end the stray packets of isolated pods. A reset tells the sender at once, as the other end would.
func (l tableLayout) strayChains() []chain {
	var isolated []exprs
	for _, d := range netpol.Directions() {
		isolated = append(isolated, slices.Concat(matchPodInterface(d), l.loadSubjects(d),
			exprs{nfnl.Cmp(nfnl.NotEqual, nfnl.R(regSubjects), make([]byte, 8))}, verdictExprs(nfnl.Goto, chainRejectStray)))
	}
	return []chain{l.newChain(chainStray, isolated...), l.newChain(chainRejectStray,
		slices.Concat(matchProtocol(unix.IPPROTO_TCP), matchCtState(nfnl.CtStateNew), exprs{nfnl.RejectReset()}),
		verdictExprs(nfnl.Drop, ""))}
}

const regSubjects, regPortList = 8, 12

// loadSubjects loads both subjects of the pod whose policies decide.
func (l tableLayout) loadSubjects(d netpol.Direction) exprs {
	return exprs{l.loadAddr(d == netpol.Ingress, 0), nfnl.LookupMap(string(policy.SetPod), nfnl.R(0), nfnl.R(regSubjects-1))}
}

// directionChains returns the chains that judge a packet. They return to their caller if it may pass. A commit between two
// rules can make both miss, so a packet is judged again before it is denied.
func (l tableLayout) directionChains(d netpol.Direction) []chain {
	retry := string(d) + "-again"
	return slices.Concat(l.policyChains(d, string(d), retry), l.policyChains(d, retry, deniedName(d)), []chain{l.denialChain(d)})
}

func (l tableLayout) policyChains(d netpol.Direction, name, onMiss string) []chain {
	subjectReg := regSubjects + slices.Index(netpol.Directions(), d)
	entry := l.newChain(name, slices.Concat(l.loadSubjects(d), exprs{nfnl.Cmp(nfnl.Equal, nfnl.R(subjectReg), nfnl.NativeU32(0))},
		verdictExprs(nfnl.Return, "")))
	noClass := nfnl.Immediate(nfnl.R(subjectReg+1), make([]byte, 8))
	anyone := l.newChain(name+"-anyone", grantRules(append(l.loadSubjects(d), noClass), subjectReg, onMiss)...)
	chains := []chain{anyone}
	for bits := l.ClusterDNS.BitLen(); bits >= 0; bits -= policy.PrefixStride {
		mask := append(slices.Repeat([]byte{0xff}, bits/8), make([]byte, 4*l.addrWords()-bits/8)...)
		loadClass := exprs{l.loadAddr(d == netpol.Egress, 0), nfnl.Bitwise(nfnl.R(0), nfnl.R(0), mask, make([]byte, len(mask))),
			nfnl.Immediate(nfnl.R(l.addrWords()), nfnl.NativeU32(uint32(bits))),
			nfnl.LookupMap(string(policy.SetPeer), nfnl.R(0), nfnl.R(subjectReg+1))}
		c := l.newChain(fmt.Sprint(name, "-", bits), grantRules(slices.Concat(l.loadSubjects(d), loadClass), subjectReg, anyone.Name)...)
		entry.rules, chains = append(entry.rules, slices.Concat(loadClass, verdictExprs(nfnl.Goto, c.Name))), append(chains, c)
	}

	entry.rules = append(entry.rules, verdictExprs(nfnl.Goto, anyone.Name))
	return append(chains, entry)
}

// grantRules returns the rules that let a packet pass if its port is in the list of a grant. key loads the grant's key.
func grantRules(loadKey exprs, keyRegister int, onMiss string) []exprs {
	loadList := slices.Concat(loadKey, exprs{nfnl.LookupMap(string(policy.SetGrant), nfnl.R(keyRegister), nfnl.R(regPortList-1))})
	portReg := nfnl.R(regPortList + 2)
	pass := verdictExprs(nfnl.Return, "")
	loadPortKey := slices.Concat(loadList, exprs{nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(regPortList+1)), loadDestinationPort(portReg)})
	return []exprs{
		slices.Concat(loadPortKey, exprs{nfnl.Lookup(string(policy.SetPort), nfnl.R(regPortList))}, pass),
		slices.Concat(loadList, exprs{nfnl.Cmp(nfnl.Equal, nfnl.R(regPortList), nfnl.NativeU32(policy.AllPorts))}, pass),
		slices.Concat(loadPortKey, exprs{nfnl.Bitwise(portReg, portReg, []byte{0xff, 0}, []byte{0, 0}),
			nfnl.Lookup(string(policy.SetPortPage), nfnl.R(regPortList))}, pass),
		verdictExprs(nfnl.Goto, onMiss),
	}
}

func loadDestinationPort(to nfnl.Reg) nfnl.Expr { return nfnl.Payload(nfnl.TransportHeader, 2, 2, to) }

// denialChain returns the chain that counts and drops. No policy keeps a pod from itself, even through a Service.
func (l tableLayout) denialChain(d netpol.Direction) chain {
	loadAddrs := exprs{l.loadAddr(false, 0), l.loadAddr(true, l.addrWords())}
	portReg := nfnl.R(2*l.addrWords() + 1)
	c := l.newChain(deniedName(d), slices.Concat(loadAddrs, exprs{nfnl.Lookup(setSelf, nfnl.R(0))}, verdictExprs(nfnl.Return, "")))
	isNew := matchCtState(nfnl.CtStateNew) // unlike neighbour discovery
	for _, p := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP, l.icmpProtocol()} {
		loadPort := loadDestinationPort(portReg)
		if p == l.icmpProtocol() {
			loadPort = nfnl.Immediate(portReg, nfnl.NativeU32(0))
		}
		c.rules = append(c.rules, slices.Concat(isNew, matchProtocol(p), loadAddrs,
			exprs{nfnl.Meta(nfnl.MetaL4Proto, portReg-1), loadPort, nfnl.CountInSet(deniedName(d), nfnl.R(0))}))
	}

	c.rules = append(c.rules, append(isNew, nfnl.Counter()))
	if !l.audit {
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

// addRules adds the rules of a chain to a batch.
func (c chain) addRules(b *nfnl.Batch) {
	for _, r := range c.rules {
		b.AddRule(nfnl.Rule{Family: c.Family, Table: c.Table, Chain: c.Name, Exprs: r})
	}
}
