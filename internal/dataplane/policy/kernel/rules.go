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
	setSelf      = "self" // the address of a pod, twice
	chainForward = "forward"
	chainStray   = "stray" // packets that neither belong to a connection nor open one
	chainEnd     = "end"
)

// denied names the chain for the denied packets of a direction, and the set that remembers them.
func denied(d netpol.Direction) string { return string(d) + "-denied" }

// Family is an IP family of a node.
type Family struct {
	PodCIDR    netip.Prefix // of this node
	ClusterDNS netip.Addr   // of the cluster; the node answers there itself
}

// layout writes the sets and rules of one table. A rule must not read the registers of the rule before it, so each
// loads all that it needs: addresses from R0, the subjects from R8, and the key of a port from R12.
//
// The data of each map begins with a word that is zero, because nft 1.0.6 aborts when it lists a rule whose key begins
// with the first word of a lookup. That of a class lies in the middle of the key of a grant.
type layout struct {
	Family
	name  string
	audit bool
	fence bool // the cluster lacks this IP family, but pods could reach their node at its link-local address
}

type exprs = []nfnl.Expr

func (l layout) id() nfnl.Family { return nfnl.FamilyOf(l.ClusterDNS) }
func (l layout) words() int      { return l.ClusterDNS.BitLen() / 32 }

// load loads the source or the destination address.
func (l layout) load(destination bool, to int) nfnl.Expr {
	offset, length := uint32(12), uint32(4*l.words())
	if l.ClusterDNS.Is6() {
		offset = 8
	}
	if destination {
		offset += length
	}
	return nfnl.Payload(nfnl.NetworkHeader, offset, length, nfnl.R(to))
}

func (l layout) sets() []nfnl.Set {
	if l.fence {
		return nil
	}

	addr := nfnl.TypeAddr4
	length := uint32(4 * l.words())
	mark := nfnl.TypeMark
	if l.ClusterDNS.Is6() {
		addr = nfnl.TypeAddr6
	}

	two := nfnl.Concat(mark, mark)
	three := nfnl.Concat(mark, mark, mark)
	port := nfnl.Concat(mark, nfnl.TypeProto, nfnl.TypePort)
	all := []nfnl.Set{
		{Name: string(policy.SetPod), Flags: nfnl.Map, KeyType: addr, KeyLen: length, DataType: three, DataLen: 12},
		{
			Name:     string(policy.SetPeer),
			Flags:    nfnl.Map,
			KeyType:  nfnl.Concat(addr, mark),
			KeyLen:   length + 4,
			DataType: two,
			DataLen:  8,
		},
		{Name: string(policy.SetGrant), Flags: nfnl.Map, KeyType: three, KeyLen: 12, DataType: two, DataLen: 8},
		{Name: string(policy.SetPort), KeyType: port, KeyLen: 12},
		{Name: string(policy.SetPortPage), KeyType: port, KeyLen: 12},
		{Name: setSelf, KeyType: nfnl.Concat(addr, addr), KeyLen: 2 * length},
	}

	for _, d := range netpol.Directions() {
		all = append(all, nfnl.Set{
			Name:             denied(d),
			Flags:            nfnl.Dynamic | nfnl.Timeout,
			Size:             MaxDenials,
			KeyType:          nfnl.Concat(addr, addr, nfnl.TypeProto, nfnl.TypePort),
			KeyLen:           2*length + 8,
			DefaultTimeoutMS: uint64(DenialTTL.Milliseconds()),
		})
	}

	for i := range all {
		all[i].Family, all[i].Table = l.id(), l.name
	}
	return all
}

// chain is a chain with its rules. A gate is a base chain that filters; without their rules, the table drops nothing.
type chain struct {
	nfnl.Chain
	rules []exprs
}

func (c chain) isGate() bool { return c.Type == "filter" }

func (l layout) chain(name string, rules ...exprs) chain {
	return chain{nfnl.Chain{Family: l.id(), Table: l.name, Name: name}, rules}
}

func (c chain) at(kind string, hook nfnl.Hook, priority int32) chain {
	c.Type = kind
	c.Hook = hook
	c.Priority = priority
	return c
}

func verdict(code nfnl.VerdictCode, chain string) exprs {
	return exprs{nfnl.ImmediateVerdict(nfnl.Verdict{Code: code, Chain: chain})}
}

func is(load nfnl.Expr, op nfnl.CmpOp, value []byte) exprs {
	return exprs{load, nfnl.Cmp(op, nfnl.R(0), value)}
}

func masked(load nfnl.Expr, mask []byte, op nfnl.CmpOp, value []byte) exprs {
	return exprs{load, nfnl.Bitwise(nfnl.R(0), nfnl.R(0), mask, make([]byte, len(mask))), nfnl.Cmp(op, nfnl.R(0), value)}
}

func inState(bits uint32) exprs {
	return nfnl.MatchBits(nfnl.Ct(nfnl.CtState, nfnl.R(0)), bits, nfnl.NotEqual)
}

func hasProtocol(p uint8) exprs {
	return is(nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Equal, []byte{p})
}

// podLink matches packets from a pod for egress, and to a pod for ingress. The names of its links have the greatest
// length, unlike podman0.
func podLink(d netpol.Direction) exprs {
	link := nfnl.MetaIIFName
	if d == netpol.Ingress {
		link = nfnl.MetaOIFName
	}
	return nfnl.MatchMaxLengthName(link, model.PodInterfacePrefix)
}

// chains returns all chains. Packets are judged after their destination is translated, and before their source is.
func (l layout) chains() []chain {
	if l.fence {
		return []chain{l.chain("input", slices.Concat(podLink(netpol.Egress), verdict(nfnl.Drop, ""))).
			at("filter", nfnl.Input, nfnl.PriorityFilter+1)}
	}

	accept := verdict(nfnl.Accept, "")
	proxy := netpol.ProxySourceAddr(l.PodCIDR).AsSlice()
	known := slices.Concat(inState(nfnl.CtStateEstablished|nfnl.CtStateRelated), accept)
	judge := func(d netpol.Direction) exprs { return slices.Concat(podLink(d), verdict(nfnl.Jump, string(d))) }
	first := append([]exprs{known}, l.strays()...)
	notToDNS := slices.Concat(is(l.load(true, 0), nfnl.NotEqual, l.ClusterDNS.AsSlice()), accept)
	wasToDNS := slices.Concat(is(nfnl.OriginalDestination(l.id(), nfnl.R(0)), nfnl.Equal, l.ClusterDNS.AsSlice()),
		is(l.load(true, 0), nfnl.Equal, l.ClusterDNS.AsSlice()), accept)
	return slices.Concat(l.direction(netpol.Egress), l.direction(netpol.Ingress), l.strayChains(), []chain{
		l.chain(chainForward, slices.Concat(first, []exprs{judge(netpol.Egress), judge(netpol.Ingress)})...).
			at("filter", nfnl.Forward, nfnl.PriorityFilter+1),
		l.chain("input", slices.Concat(first, []exprs{wasToDNS, judge(netpol.Egress)})...).
			at("filter", nfnl.Input, nfnl.PriorityFilter+1),
		// Port 53 may be redirected to another one.
		l.chain("dns", notToDNS, known, judge(netpol.Egress)).
			at("filter", nfnl.Prerouting, nfnl.PriorityServices-2),
		// The node reaches its own pods freely, but its proxy does not. So the proxy gets an address of its own.
		l.chain("proxy-source", slices.Concat(
			masked(nfnl.Meta(nfnl.MetaMark, nfnl.R(0)), nfnl.NativeU32(markBits), nfnl.Equal, nfnl.NativeU32(proxyMark)),
			is(nfnl.Meta(nfnl.MetaIIF, nfnl.R(0)), nfnl.Equal, nfnl.NativeU32(0)), l.subjects(netpol.Ingress),
			exprs{nfnl.Immediate(nfnl.R(0), proxy), nfnl.SNAT(l.id(), nfnl.R(0))})).
			at("nat", nfnl.Postrouting, nfnl.PrioritySNAT-1),
		l.chain("proxy", known, slices.Concat(is(l.load(false, 0), nfnl.Equal, proxy), judge(netpol.Ingress))).
			at("filter", nfnl.Postrouting, nfnl.PrioritySNAT+10),
	})
}

// strays finds packets from the middle of a connection that conntrack has forgotten. Otherwise such a connection would
// go on, as a new one in the opposite direction, as soon as its server sends.
func (l layout) strays() []exprs {
	if l.audit {
		return nil
	}
	const tcpFlags, syn, ack, sctpChunk, sctpInit = 13, 0x02, 0x10, 12, 1
	byteAt := func(offset uint32) nfnl.Expr { return nfnl.Payload(nfnl.TransportHeader, offset, 1, nfnl.R(0)) }
	stray := verdict(nfnl.Jump, chainStray)
	return []exprs{
		slices.Concat(inState(^uint32(nfnl.CtStateNew)), stray),
		slices.Concat(hasProtocol(unix.IPPROTO_TCP), masked(byteAt(tcpFlags), []byte{syn | ack}, nfnl.NotEqual, []byte{syn}),
			stray),
		slices.Concat(hasProtocol(unix.IPPROTO_SCTP), is(byteAt(sctpChunk), nfnl.NotEqual, []byte{sctpInit}), stray),
	}
}

// strayChains end the stray packets of isolated pods. A reset tells the sender at once, as the other end would.
func (l layout) strayChains() []chain {
	var isolated []exprs
	for _, d := range netpol.Directions() {
		isolated = append(isolated, slices.Concat(podLink(d), l.subjects(d),
			exprs{nfnl.Cmp(nfnl.NotEqual, nfnl.R(rSubjects), make([]byte, 8))}, verdict(nfnl.Goto, chainEnd)))
	}
	return []chain{l.chain(chainStray, isolated...), l.chain(chainEnd,
		slices.Concat(hasProtocol(unix.IPPROTO_TCP), inState(nfnl.CtStateNew), exprs{nfnl.RejectReset()}),
		verdict(nfnl.Drop, ""))}
}

const rSubjects, rList = 8, 12

// subjects loads both subjects of the pod whose policies decide.
func (l layout) subjects(d netpol.Direction) exprs {
	return exprs{l.load(d == netpol.Ingress, 0), nfnl.LookupMap(string(policy.SetPod), nfnl.R(0), nfnl.R(rSubjects-1))}
}

// direction returns the chains that judge a packet. They return to their caller if it may pass. A commit between two
// rules can make both miss, so a packet is judged again before it is denied.
func (l layout) direction(d netpol.Direction) []chain {
	again := string(d) + "-again"
	return slices.Concat(l.judge(d, string(d), again), l.judge(d, again, denied(d)), []chain{l.denials(d)})
}

func (l layout) judge(d netpol.Direction, name, otherwise string) []chain {
	subject := rSubjects + slices.Index(netpol.Directions(), d)
	entry := l.chain(name, slices.Concat(l.subjects(d), exprs{nfnl.Cmp(nfnl.Equal, nfnl.R(subject), nfnl.NativeU32(0))},
		verdict(nfnl.Return, "")))
	noClass := nfnl.Immediate(nfnl.R(subject+1), make([]byte, 8))
	anyone := l.chain(name+"-anyone", grants(append(l.subjects(d), noClass), subject, otherwise)...)
	all := []chain{anyone}
	for bits := l.ClusterDNS.BitLen(); bits >= 0; bits -= policy.PrefixStride {
		mask := append(slices.Repeat([]byte{0xff}, bits/8), make([]byte, 4*l.words()-bits/8)...)
		class := exprs{l.load(d == netpol.Egress, 0), nfnl.Bitwise(nfnl.R(0), nfnl.R(0), mask, make([]byte, len(mask))),
			nfnl.Immediate(nfnl.R(l.words()), nfnl.NativeU32(uint32(bits))),
			nfnl.LookupMap(string(policy.SetPeer), nfnl.R(0), nfnl.R(subject+1))}
		c := l.chain(fmt.Sprint(name, "-", bits), grants(slices.Concat(l.subjects(d), class), subject, anyone.Name)...)
		entry.rules, all = append(entry.rules, slices.Concat(class, verdict(nfnl.Goto, c.Name))), append(all, c)
	}

	entry.rules = append(entry.rules, verdict(nfnl.Goto, anyone.Name))
	return append(all, entry)
}

// grants returns the rules that let a packet pass if its port is in the list of a grant. key loads the grant's key.
func grants(key exprs, at int, otherwise string) []exprs {
	list := slices.Concat(key, exprs{nfnl.LookupMap(string(policy.SetGrant), nfnl.R(at), nfnl.R(rList-1))})
	port := nfnl.R(rList + 2)
	pass := verdict(nfnl.Return, "")
	withPort := slices.Concat(list, exprs{nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(rList+1)), destinationPort(port)})
	return []exprs{
		slices.Concat(withPort, exprs{nfnl.Lookup(string(policy.SetPort), nfnl.R(rList))}, pass),
		slices.Concat(list, exprs{nfnl.Cmp(nfnl.Equal, nfnl.R(rList), nfnl.NativeU32(policy.AllPorts))}, pass),
		slices.Concat(withPort, exprs{nfnl.Bitwise(port, port, []byte{0xff, 0}, []byte{0, 0}),
			nfnl.Lookup(string(policy.SetPortPage), nfnl.R(rList))}, pass),
		verdict(nfnl.Goto, otherwise),
	}
}

func destinationPort(to nfnl.Reg) nfnl.Expr { return nfnl.Payload(nfnl.TransportHeader, 2, 2, to) }

// denials returns the chain that counts and drops. No policy keeps a pod from itself, even through a Service.
func (l layout) denials(d netpol.Direction) chain {
	ends := exprs{l.load(false, 0), l.load(true, l.words())}
	port := nfnl.R(2*l.words() + 1)
	c := l.chain(denied(d), slices.Concat(ends, exprs{nfnl.Lookup(setSelf, nfnl.R(0))}, verdict(nfnl.Return, "")))
	isNew := inState(nfnl.CtStateNew) // unlike neighbour discovery
	for _, p := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP, l.icmp()} {
		load := destinationPort(port)
		if p == l.icmp() {
			load = nfnl.Immediate(port, nfnl.NativeU32(0))
		}
		c.rules = append(c.rules, slices.Concat(isNew, hasProtocol(p), ends,
			exprs{nfnl.Meta(nfnl.MetaL4Proto, port-1), load, nfnl.CountInSet(denied(d), nfnl.R(0))}))
	}

	c.rules = append(c.rules, append(isNew, nfnl.Counter()))
	if !l.audit {
		c.rules = append(c.rules, verdict(nfnl.Drop, ""))
	}
	return c
}

func (f Family) icmp() uint8 {
	if f.ClusterDNS.Is6() {
		return unix.IPPROTO_ICMPV6
	}
	return unix.IPPROTO_ICMP
}

// add adds the rules of a chain to a batch.
func (c chain) add(b *nfnl.Batch) {
	for _, r := range c.rules {
		b.AddRule(nfnl.Rule{Family: c.Family, Table: c.Table, Chain: c.Name, Exprs: r})
	}
}
