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

const tableName = "minato-direct"

// Names of the nftables sets and maps. "address . port" is a concatenated key, as in nft syntax.
const (
	portsSet           = "ports"     // the address . port of every DSR port
	recentlyChangedSet = "unsettled" // the address . port of the DSR ports whose members have just changed
	firstNodeMap       = "first"     // address . port . bucket -> the first node to try, unless that is this node
	nextNodeMap        = "next"      // address . port . bucket -> the node to try after this one
)

// DSR stores its state in the TTL of a forwarded packet, as the bits 101N HHHH: 101 is pass.DSRMark, N is noResetBit,
// and HHHH is a hop count that each forwarding decrements. Agents of all releases must agree on this format.
const (
	// noResetBit means that the packet's connection may exist even if no node finds it in conntrack. The packet is then
	// dropped instead of being answered with a TCP reset.
	noResetBit   = 0b0001_0000
	hopCountMask = 0b0000_1111
	// initialHopCount is the hop count on the node that received the packet from the client.
	initialHopCount = hopCountMask
	// hopsLeftBit is the highest bit of the hop count. It is cleared once the packet has visited the maximum number of
	// nodes.
	hopsLeftBit = announce.MaxNodesPerBucket
	// hopCountForReturn is set when no node knows a packet, and the packet is sent back to the first node to be reset. It
	// arrives with hop count 3, which no other packet has.
	hopCountForReturn = 0b0000_0100
)

// ruleset generates the static contents of the nftables table for one IP family.
type ruleset struct {
	family   nfnl.Family
	linkName string // only packets that arrive on this interface are passed on, which excludes those from pods
}

// packetKind describes how to match one kind of packet, and where to find the fields that identify its connection.
type packetKind struct {
	chain             string
	match             []nfnl.Expr
	servicePortOffset uint32 // the offset of the Service's port from the start of the transport header
	clientPortOffset  uint32 // the offset of the client's port from the start of the transport header
	loadClientAddr    func(nfnl.Reg) nfnl.Expr
	canBeSYN          bool
}

// packetKinds returns the two kinds of packets that DSR handles: TCP segments, and ICMP errors about a TCP reply, such
// as "packet too big".
func (r ruleset) packetKinds() []packetKind {
	const quoteOffset = 8 // the offset in an ICMP error at which the original packet starts

	// An ICMP error contains the start of the packet that caused it. Locate that packet's IP protocol and TCP ports.
	icmpProtocol := uint8(unix.IPPROTO_ICMP)
	icmpType := byte(3) // destination unreachable, which includes "fragmentation needed"
	protocolOffset := uint32(quoteOffset + 9)
	portsOffset := uint32(quoteOffset + 20)
	if r.family == nfnl.IPv6 {
		icmpProtocol = unix.IPPROTO_ICMPV6
		icmpType = 2 // packet too big
		protocolOffset = quoteOffset + 6
		portsOffset = quoteOffset + 40
	}

	header := r.family.Header()
	reg := nfnl.R(0)
	segments := packetKind{
		chain:             "segments",
		match:             nfnl.MatchProtocol(unix.IPPROTO_TCP),
		servicePortOffset: 2,
		loadClientAddr:    header.LoadSource,
		canBeSYN:          true,
	}
	// The packet inside the ICMP error is a reply from the Service: its source port is the Service port, and its
	// destination is the client.
	icmpErrors := packetKind{
		chain: "errors",
		match: append(nfnl.MatchProtocol(icmpProtocol),
			nfnl.Payload(nfnl.TransportHeader, 0, 1, reg),
			nfnl.Cmp(nfnl.Equal, reg, []byte{icmpType}),
			nfnl.Payload(nfnl.TransportHeader, protocolOffset, 1, reg),
			nfnl.Cmp(nfnl.Equal, reg, []byte{unix.IPPROTO_TCP}),
		),
		servicePortOffset: portsOffset,
		clientPortOffset:  portsOffset + 2,
		loadClientAddr: func(dst nfnl.Reg) nfnl.Expr {
			return nfnl.Payload(nfnl.TransportHeader, quoteOffset+header.DestinationOffset, header.AddrLen, dst)
		},
	}
	return []packetKind{segments, icmpErrors}
}

// nodeRegister is the nftables register for the result of a map lookup. It does not overlap the lookup key's registers.
var nodeRegister = nfnl.R(10)

// loadFrontend returns expressions that load the Service's address and port into the first registers.
func (r ruleset) loadFrontend(kind packetKind) []nfnl.Expr {
	header := r.family.Header()
	return []nfnl.Expr{
		header.LoadDestination(nfnl.R(0)),
		nfnl.Payload(nfnl.TransportHeader, kind.servicePortOffset, 2, nfnl.R(header.AddrRegisters)),
	}
}

// passToNode returns expressions that forward a packet to the node that the named map lists for the packet's bucket.
// The edit expressions modify the packet first. If the map has no such entry, the packet continues with the next rule.
func (r ruleset) passToNode(kind packetKind, mapName string, edit ...nfnl.Expr) []nfnl.Expr {
	header := r.family.Header()
	// The lookup key is address . port . bucket, where the bucket is a hash of the client's address and port. Load these
	// two into the bucket's register, and hash them in place.
	bucketReg := nfnl.R(header.AddrRegisters + 1)
	lookUpNode := []nfnl.Expr{
		kind.loadClientAddr(bucketReg),
		nfnl.Payload(nfnl.TransportHeader, kind.clientPortOffset, 2, bucketReg+nfnl.Reg(header.AddrRegisters)),
		nfnl.Hash(bucketReg, header.AddrLen+4, announce.NumBuckets),
		nfnl.LookupMap(mapName, nfnl.R(0), nodeRegister),
	}
	// The dup statement forwards a copy of the packet, so the original must be dropped.
	sendCopy := []nfnl.Expr{nfnl.Duplicate(nodeRegister)}
	return slices.Concat(r.loadFrontend(kind), lookUpNode, edit, sendCopy, countedVerdict(nfnl.Drop))
}

// countedVerdict returns expressions that count the packet and then apply the verdict.
func countedVerdict(code nfnl.VerdictCode) []nfnl.Expr {
	return []nfnl.Expr{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: code})}
}

// buildRules returns all rules of the table. A packet that they accept goes to a local endpoint, as with traffic policy
// Local.
func (r ruleset) buildRules() []nfnl.Rule {
	var rules []nfnl.Rule
	for _, kind := range r.packetKinds() {
		rules = append(rules, r.rulesForKind(kind)...)
	}
	return rules
}

// rulesForKind returns the rules for one kind of packet. They forward a packet that is not in conntrack from node to
// node, until a node finds its connection. The packet's TTL counts the hops.
func (r ruleset) rulesForKind(kind packetKind) []nfnl.Rule {
	var rules []nfnl.Rule
	add := func(chain, comment string, exprs ...[]nfnl.Expr) {
		rules = append(rules, nfnl.Rule{
			Family:  r.family,
			Table:   tableName,
			Chain:   chain,
			Comment: comment,
			Exprs:   slices.Concat(exprs...),
		})
	}

	// Select the packets to a DSR port that arrive from the LAN, and belong to no connection on this node.
	reg := nfnl.R(0)
	inCtState := func(bits uint32) []nfnl.Expr { return nfnl.MatchBits(nfnl.Ct(nfnl.CtState, reg), bits, nfnl.NotEqual) }
	inSet := func(set string) []nfnl.Expr { return append(r.loadFrontend(kind), nfnl.Lookup(set, reg)) }
	gotoIfFromLink := []nfnl.Expr{
		nfnl.Meta(nfnl.MetaIIFName, reg),
		nfnl.Cmp(nfnl.Equal, reg, nfnl.InterfaceName(r.linkName)),
		nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Goto, Chain: kind.chain}),
	}
	add("prerouting", "unknown to conntrack", inCtState(nfnl.CtStateNew|nfnl.CtStateInvalid), kind.match,
		inSet(portsSet), gotoIfFromLink)

	chain := kind.chain
	ttl := pass.TTL{Header: r.family.Header()}
	mark := pass.DSRMark()
	fromClient := ttl.MatchWithoutMark(mark)
	startHops := ttl.Set(mark.Bits | initialHopCount)

	// A SYN is passed on at most once, to the first node of its bucket.
	if kind.canBeSYN {
		isSYN := nfnl.MatchTCPFlags(nfnl.SYN, nfnl.NotEqual)
		add(chain, "new, to the first node", isSYN, fromClient, r.passToNode(kind, firstNodeMap, startHops...))
		add(chain, "new, for this node", isSYN, countedVerdict(nfnl.Accept))
	}

	// Accept a packet that no node knows and that was sent back here, so that a local endpoint resets the connection. For
	// a packet that comes directly from the client, initialize the hop count.
	hasReturned := ttl.Compare(mark.Mask|hopsLeftBit|hopCountForReturn, nfnl.Equal, mark.Bits)
	add(chain, "returned to be reset", hasReturned, countedVerdict(nfnl.Accept))
	add(chain, "from the client", fromClient, startHops)

	// In two cases, a connection may exist although no node finds it, and so must not be reset. Conntrack treats a packet
	// outside the TCP window as invalid. And after a change of members, nodes may disagree on the order and skip a node.
	forbidReset := ttl.SetBits(noResetBit, noResetBit)
	add(chain, "maybe only outside the window", inCtState(nfnl.CtStateInvalid), forbidReset)
	add(chain, "nodes may disagree", inSet(recentlyChangedSet), forbidReset)

	// Try the nodes of the bucket in order.
	notPassedYet := ttl.Compare(hopCountMask, nfnl.Equal, initialHopCount)
	hasHopsLeft := ttl.Compare(hopsLeftBit, nfnl.NotEqual, 0)
	add(chain, "to the first node", notPassedYet, r.passToNode(kind, firstNodeMap))
	add(chain, "to the next node", hasHopsLeft, r.passToNode(kind, nextNodeMap))

	// No node knows the connection. Drop the packet if a reset is forbidden. Otherwise send it back to the bucket's first
	// node, which checks loadBalancerSourceRanges and has an endpoint that answers with a reset.
	resetForbidden := ttl.Compare(noResetBit, nfnl.NotEqual, 0)
	add(chain, "not found, in doubt", resetForbidden, countedVerdict(nfnl.Drop))
	add(chain, "not found", r.passToNode(kind, firstNodeMap, ttl.Set(mark.Bits|hopCountForReturn)...))
	return rules
}

// tableComment returns the comment of the table. It contains a hash of the rules, so that an outdated table can be
// recognized.
func (r ruleset) tableComment() string {
	hash := fnv.New64a()
	for _, rule := range r.buildRules() {
		for _, expr := range rule.Exprs {
			hash.Write(expr.Data)
		}
	}
	return fmt.Sprintf("direct server return, rules %016x", hash.Sum64())
}

// deleteTable adds the deletion of the table to a batch. It adds the table first, so that the deletion cannot fail.
func (r ruleset) deleteTable(b *nfnl.Batch) {
	b.AddTable(nfnl.Table{Family: r.family, Name: tableName})
	b.DeleteTable(r.family, tableName)
}

// createTable adds the table to a batch, with its chains, its rules and its empty sets.
func (r ruleset) createTable(b *nfnl.Batch) {
	b.AddTable(nfnl.Table{Family: r.family, Name: tableName, Comment: r.tableComment()})

	header := r.family.Header()
	set := nfnl.Set{
		Family:  r.family,
		Table:   tableName,
		Name:    portsSet,
		KeyType: nfnl.Concat(header.AddrType, nfnl.TypePort),
		KeyLen:  header.AddrLen + 4, // the port is padded to four bytes
	}
	b.AddSet(set)

	// The set of recently changed ports has the same keys, but its elements expire.
	set.Name = recentlyChangedSet
	set.Flags = nfnl.Timeout
	set.DefaultTimeoutMS = uint64(announce.ConvergencePeriod.Milliseconds())
	b.AddSet(set)

	for _, name := range hopMaps {
		b.AddSet(nfnl.Set{
			Family:   r.family,
			Table:    tableName,
			Name:     name,
			Flags:    nfnl.Map,
			KeyLen:   header.AddrLen + 8, // the padded port and the bucket take four bytes each
			KeyType:  nfnl.Concat(header.AddrType, nfnl.TypePort, nfnl.TypeMark),
			DataType: header.AddrType,
			DataLen:  header.AddrLen,
		})
	}

	const priorityBeforeRelay = nfnl.PriorityMangle - 10
	b.AddChain(nfnl.Chain{
		Family:   r.family,
		Table:    tableName,
		Name:     "prerouting",
		Type:     "filter",
		Hook:     nfnl.Prerouting,
		Priority: priorityBeforeRelay,
	})
	for _, kind := range r.packetKinds() {
		b.AddChain(nfnl.Chain{Family: r.family, Table: tableName, Name: kind.chain})
	}

	for _, rule := range r.buildRules() {
		b.AddRule(rule)
	}
}

// CheckKernelSupport returns an error if the kernel lacks an nftables feature that DSR needs for the IP family.
func CheckKernelSupport(kernel *nfnl.Conn, family nfnl.Family) error {
	header := family.Header()
	reg := nfnl.R(0)
	features := []struct {
		name string
		expr nfnl.Expr
	}{
		{name: "nft_dup", expr: nfnl.Duplicate(reg)},
		{name: "nft_hash", expr: nfnl.Hash(reg, header.AddrLen, 2)},
		{name: "a new TTL", expr: header.SetTTL(reg)},
	}

	for _, feature := range features {
		err := kernel.ProbeRule(family, header.LoadSource(reg), feature.expr)
		if nfnl.IsUnsupported(err) {
			return fmt.Errorf("its kernel lacks %s for %s", feature.name, family.MetricLabel())
		}
		if err != nil {
			return fmt.Errorf("its kernel refuses a rule with %s: %w", feature.name, err)
		}
	}
	return nil
}

// RemoveRules deletes the nftables rules that any Applier has installed in the namespace.
func RemoveRules(ns netns.NS, commit func(*nfnl.Batch) error) error {
	return nfnl.RemoveTables(ns, tableName, commit)
}
