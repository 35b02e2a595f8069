//go:build linux

package dsr

import (
	"fmt"
	"hash/fnv"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

const (
	tableName = "minato-direct"

	setPorts     = "ports"     // address . port
	setUnsettled = "unsettled" // address . port whose orders have changed within announce.ConvergencePeriod
	setFirst     = "first"     // address . port . bucket -> the first node of the order, unless that is this one
	setNext      = "next"      // address . port . bucket -> the node after this one
)

// A packet that was passed on has a TTL of the form 101D HHHH; see pass.TTLMark. Agents of all releases must agree on
// this form.
const (
	doubtBit    = 0b0001_0000 // some node may have the connection although none was found, so it is not reset
	hopsMask    = 0b0000_1111
	initialHops = hopsMask                   // H at the node that got the packet from the client
	walkBit     = announce.MaxNodesPerBucket // the bit of H that is set while further nodes may be asked
	returnHops  = 0b0000_0100                // H for the hop back to the first node; it arrives without this bit
)

// ruleset describes the table of one IP family.
type ruleset struct {
	family   nfnl.Family
	linkName string // only its packets are passed on, and not those of pods
}

// packetKind says how the packets of a protocol name their connection.
type packetKind struct {
	chain            string
	match            []nfnl.Expr
	portOffset       uint32 // the offsets in the transport header of the Service's port,
	clientPortOffset uint32 // and of the client's
	loadClientAddr   func(nfnl.Reg) nfnl.Expr
	opensWithSYN     bool
}

// packetKinds are TCP, and ICMP's errors about a reply of TCP, such as "packet too big".
func (r ruleset) packetKinds() []packetKind {
	const quoted = 8 // where an error has the headers of the reply
	h := r.family.Header()
	reg := nfnl.R(0)
	icmp := uint8(unix.IPPROTO_ICMP)
	tooBig := byte(3)
	protocol := uint32(quoted + 9)
	ports := uint32(quoted + 20)
	if r.family == nfnl.IPv6 {
		icmp = unix.IPPROTO_ICMPV6
		tooBig = 2
		protocol = quoted + 6
		ports = quoted + 40
	}

	return []packetKind{
		{chain: "segments", match: nfnl.MatchProtocol(unix.IPPROTO_TCP), portOffset: 2, loadClientAddr: h.LoadSource, opensWithSYN: true},
		{
			chain:            "errors",
			portOffset:       ports,
			clientPortOffset: ports + 2,
			match: append(nfnl.MatchProtocol(icmp),
				nfnl.Payload(nfnl.TransportHeader, 0, 1, reg), nfnl.Cmp(nfnl.Equal, reg, []byte{tooBig}),
				nfnl.Payload(nfnl.TransportHeader, protocol, 1, reg), nfnl.Cmp(nfnl.Equal, reg, []byte{unix.IPPROTO_TCP})),
			loadClientAddr: func(dst nfnl.Reg) nfnl.Expr {
				return nfnl.Payload(nfnl.TransportHeader, quoted+h.Destination, h.AddrLen, dst)
			},
		},
	}
}

// nodeRegister comes after the registers of a key.
var nodeRegister = nfnl.R(10)

func (r ruleset) loadFrontend(k packetKind) []nfnl.Expr {
	h := r.family.Header()
	return []nfnl.Expr{h.LoadDestination(nfnl.R(0)), nfnl.Payload(nfnl.TransportHeader, k.portOffset, 2, nfnl.R(h.Words))}
}

// passToNode sends the packet to the node that a map has for its bucket, after an edit. The rule ends if there is no node.
func (r ruleset) passToNode(k packetKind, set string, edit ...nfnl.Expr) []nfnl.Expr {
	h := r.family.Header()
	bucket := nfnl.R(h.Words + 1)
	return slices.Concat(r.loadFrontend(k), []nfnl.Expr{
		k.loadClientAddr(bucket), nfnl.Payload(nfnl.TransportHeader, k.clientPortOffset, 2, bucket+nfnl.Reg(h.Words)),
		nfnl.Hash(bucket, h.AddrLen+4, announce.NumBuckets), nfnl.LookupMap(set, nfnl.R(0), nodeRegister),
	}, edit, []nfnl.Expr{nfnl.Duplicate(nodeRegister)}, countedVerdict(nfnl.Drop))
}

func countedVerdict(code nfnl.VerdictCode) []nfnl.Expr {
	return []nfnl.Expr{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: code})}
}

// buildRules returns the rules. A packet that they accept is translated as for policy Local.
func (r ruleset) buildRules() (all []nfnl.Rule) {
	h := r.family.Header()
	reg := nfnl.R(0)
	state := func(bits uint32) []nfnl.Expr { return nfnl.MatchBits(nfnl.Ct(nfnl.CtState, reg), bits, nfnl.NotEqual) }
	ttl := pass.TTL{Header: h}
	mark := pass.DSRMark()
	fromClient := ttl.MatchWithoutMark(mark)
	syn := nfnl.MatchTCPFlags(nfnl.SYN, nfnl.NotEqual)
	doubt := ttl.SetBits(doubtBit, doubtBit)
	for _, k := range r.packetKinds() {
		chain := "prerouting"
		add := func(comment string, parts ...[]nfnl.Expr) {
			all = append(all, nfnl.Rule{
				Family:  r.family,
				Table:   tableName,
				Chain:   chain,
				Comment: comment,
				Exprs:   slices.Concat(parts...),
			})
		}

		in := func(set string) []nfnl.Expr { return append(r.loadFrontend(k), nfnl.Lookup(set, reg)) }
		add("unknown to conntrack", state(nfnl.CtStateNew|nfnl.CtStateInvalid), k.match, in(setPorts), []nfnl.Expr{
			nfnl.Meta(nfnl.MetaIIFName, reg), nfnl.Cmp(nfnl.Equal, reg, nfnl.InterfaceName(r.linkName)),
			nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Goto, Chain: k.chain})})
		chain = k.chain
		if k.opensWithSYN {
			add("new, to the first node", syn, fromClient, r.passToNode(k, setFirst, ttl.Set(mark.Bits|initialHops)...))
			add("new, for this node", syn, countedVerdict(nfnl.Accept))
		}

		add("returned to be reset", ttl.Compare(mark.Mask|walkBit|returnHops, nfnl.Equal, mark.Bits), countedVerdict(nfnl.Accept))
		add("from the client", fromClient, ttl.Set(mark.Bits|initialHops))
		add("maybe only outside the window", state(nfnl.CtStateInvalid), doubt)
		add("nodes may disagree", in(setUnsettled), doubt)
		add("to the first node", ttl.Compare(hopsMask, nfnl.Equal, initialHops), r.passToNode(k, setFirst))
		add("to the next node", ttl.Compare(walkBit, nfnl.NotEqual, 0), r.passToNode(k, setNext))
		add("not found, in doubt", ttl.Compare(doubtBit, nfnl.NotEqual, 0), countedVerdict(nfnl.Drop))

		// The first node has an endpoint that resets the connection, and it applies the source ranges.
		add("not found", r.passToNode(k, setFirst, ttl.Set(mark.Bits|returnHops)...))
	}
	return all
}

// tableComment is the comment of the table. It changes with the rules.
func (r ruleset) tableComment() string {
	sum := fnv.New64a()
	for _, rule := range r.buildRules() {
		for _, e := range rule.Exprs {
			sum.Write(e.Data)
		}
	}
	return fmt.Sprintf("direct server return, rules %016x", sum.Sum64())
}

// deleteTable deletes the table, whether it exists or not.
func (r ruleset) deleteTable(b *nfnl.Batch) {
	b.AddTable(nfnl.Table{Family: r.family, Name: tableName})
	b.DeleteTable(r.family, tableName)
}

// createTable writes a table without elements.
func (r ruleset) createTable(b *nfnl.Batch) {
	f, h := r.family, r.family.Header()
	b.AddTable(nfnl.Table{Family: f, Name: tableName, Comment: r.tableComment()})
	set := nfnl.Set{
		Family:  f,
		Table:   tableName,
		Name:    setPorts,
		KeyType: nfnl.Concat(h.AddrType, nfnl.TypePort),
		KeyLen:  h.AddrLen + 4,
	}

	b.AddSet(set)
	set.Name = setUnsettled
	set.Flags = nfnl.Timeout
	set.DefaultTimeoutMS = uint64(announce.ConvergencePeriod.Milliseconds())
	b.AddSet(set)
	for _, name := range hopSets {
		b.AddSet(nfnl.Set{
			Family:   f,
			Table:    tableName,
			Name:     name,
			Flags:    nfnl.Map,
			KeyLen:   h.AddrLen + 8,
			KeyType:  nfnl.Concat(h.AddrType, nfnl.TypePort, nfnl.TypeMark),
			DataType: h.AddrType,
			DataLen:  h.AddrLen,
		})
	}

	const beforeRelay = nfnl.PriorityMangle - 10
	b.AddChain(nfnl.Chain{
		Family:   f,
		Table:    tableName,
		Name:     "prerouting",
		Type:     "filter",
		Hook:     nfnl.Prerouting,
		Priority: beforeRelay,
	})

	for _, k := range r.packetKinds() {
		b.AddChain(nfnl.Chain{Family: f, Table: tableName, Name: k.chain})
	}

	for _, rule := range r.buildRules() {
		b.AddRule(rule)
	}
}

// CheckKernelSupport returns an error if a kernel cannot run the rules of an IP family.
func CheckKernelSupport(kernel *nfnl.Conn, f nfnl.Family) error {
	h := f.Header()
	reg := nfnl.R(0)
	for _, needed := range []struct {
		name string
		expr nfnl.Expr
	}{{"nft_dup", nfnl.Duplicate(reg)}, {"nft_hash", nfnl.Hash(reg, h.AddrLen, 2)}, {"a new TTL", h.SetTTL(reg)}} {
		if err := kernel.ProbeRule(f, h.LoadSource(reg), needed.expr); nfnl.IsUnsupported(err) {
			return fmt.Errorf("its kernel lacks %s for %s", needed.name, f.MetricLabel())
		} else if err != nil {
			return fmt.Errorf("its kernel refuses a rule with %s: %w", needed.name, err)
		}
	}
	return nil
}

// RemoveRules deletes the rules that any Applier has left.
func RemoveRules(ns netns.NS, commit func(*nfnl.Batch) error) error {
	return nfnl.RemoveTables(ns, tableName, commit)
}
