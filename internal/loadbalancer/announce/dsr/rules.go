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

// Names of the nftables sets and maps. The comments give their keys and values.
const (
	portsSet           = "ports"     // address . port, for every DSR port
	recentlyChangedSet = "unsettled" // address . port, if the bucket orders have changed within announce.ConvergencePeriod
	firstNodeMap       = "first"     // address . port . bucket -> the bucket's first node, unless it is this node
	nextNodeMap        = "next"      // address . port . bucket -> the node after this one in the bucket's order
)

// A packet that has been passed on has a TTL of the binary form 101N HHHH, where N is noResetBit and H counts down the
// hops; see pass.TTLMark. Agents of all releases must agree on this format.
const (
	// noResetBit is set if some node may hold the connection even though none is found. The packet is then dropped instead
	// of being answered with a reset.
	noResetBit   = 0b0001_0000
	hopCountMask = 0b0000_1111
	// initialHopCount is the value of H on the node that received the packet from the client.
	initialHopCount = hopCountMask
	// hopsLeftBit is the highest bit of H. It stays set until the packet has visited the maximum number of nodes.
	hopsLeftBit = announce.MaxNodesPerBucket
	// hopCountForReturn is the value of H for the hop back to the first node. That hop decrements H to 3, by which the first node
	// recognizes the packet.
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
	const quoteOffset = 8 // where an ICMP error quotes the headers of the reply

	// The offsets lead to the protocol field of the quoted IP header, and to the TCP ports that follow that header.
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
	// The quoted packet is a reply, so its source port is the Service's, and its destination is the client.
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
			return nfnl.Payload(nfnl.TransportHeader, quoteOffset+header.Destination, header.AddrLen, dst)
		},
	}
	return []packetKind{segments, icmpErrors}
}

// nodeRegister receives the node address from a map lookup. It lies beyond the registers that hold the lookup key.
var nodeRegister = nfnl.R(10)

// loadFrontend returns expressions that load the Service's address and port into the first registers.
func (r ruleset) loadFrontend(kind packetKind) []nfnl.Expr {
	header := r.family.Header()
	return []nfnl.Expr{
		header.LoadDestination(nfnl.R(0)),
		nfnl.Payload(nfnl.TransportHeader, kind.servicePortOffset, 2, nfnl.R(header.Words)),
	}
}

// passToNode returns expressions that look up the packet's bucket in the named map, apply edit to the packet, and send
// it to the node that was found. If the map has no node for the bucket, evaluation continues with the next rule.
func (r ruleset) passToNode(kind packetKind, mapName string, edit ...nfnl.Expr) []nfnl.Expr {
	header := r.family.Header()
	// The lookup key is address . port . bucket. The client's address and port are loaded where the bucket belongs, and
	// are then replaced by their hash.
	bucketReg := nfnl.R(header.Words + 1)
	lookUpNode := []nfnl.Expr{
		kind.loadClientAddr(bucketReg),
		nfnl.Payload(nfnl.TransportHeader, kind.clientPortOffset, 2, bucketReg+nfnl.Reg(header.Words)),
		nfnl.Hash(bucketReg, header.AddrLen+4, announce.NumBuckets),
		nfnl.LookupMap(mapName, nfnl.R(0), nodeRegister),
	}
	// nftables sends a copy to the node, so the original is dropped.
	sendCopy := []nfnl.Expr{nfnl.Duplicate(nodeRegister)}
	return slices.Concat(r.loadFrontend(kind), lookUpNode, edit, sendCopy, countedVerdict(nfnl.Drop))
}

// countedVerdict returns expressions that count the packet and then apply the verdict.
func countedVerdict(code nfnl.VerdictCode) []nfnl.Expr {
	return []nfnl.Expr{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: code})}
}

// buildRules returns all rules of the table. A packet that they accept is translated as for traffic policy Local.
func (r ruleset) buildRules() []nfnl.Rule {
	var rules []nfnl.Rule
	for _, kind := range r.packetKinds() {
		rules = append(rules, r.rulesForKind(kind)...)
	}
	return rules
}

// rulesForKind returns the prerouting rule that selects one kind of packet, and the rules of the chain that handles it.
// A packet that conntrack does not know is passed from node to node until one knows it. Its TTL counts these hops, and
// has a bit that forbids a reset if no node knows it.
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

	// Accept a packet that the last rule has sent back from another node. Start counting hops for a client's packet.
	hasReturned := ttl.Compare(mark.Mask|hopsLeftBit|hopCountForReturn, nfnl.Equal, mark.Bits)
	add(chain, "returned to be reset", hasReturned, countedVerdict(nfnl.Accept))
	add(chain, "from the client", fromClient, startHops)

	// Forbid a reset if the connection may exist after all: an invalid packet may merely be outside the TCP window, and
	// nodes may skip each other while their bucket orders differ.
	forbidReset := ttl.SetBits(noResetBit, noResetBit)
	add(chain, "maybe only outside the window", inCtState(nfnl.CtStateInvalid), forbidReset)
	add(chain, "nodes may disagree", inSet(recentlyChangedSet), forbidReset)

	// Try the nodes of the bucket in order.
	notPassedYet := ttl.Compare(hopCountMask, nfnl.Equal, initialHopCount)
	hasHopsLeft := ttl.Compare(hopsLeftBit, nfnl.NotEqual, 0)
	add(chain, "to the first node", notPassedYet, r.passToNode(kind, firstNodeMap))
	add(chain, "to the next node", hasHopsLeft, r.passToNode(kind, nextNodeMap))

	// No node knows the packet. Unless a reset is forbidden, return it to the first node, which enforces the source
	// ranges and has an endpoint to send the reset.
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

	// The set of unsettled ports has the same keys, but its elements expire.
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
