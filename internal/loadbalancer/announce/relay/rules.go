//go:build linux

package relay

import (
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/sys/nfnl"
)

const tableName = "minato-relay"

// Names of the nftables sets and maps. "address" is a load balancer address, and "->" leads to a node's address.
const (
	movedAddrsSet      = "moved"      // the addresses whose packets are relayed
	recentlyChangedSet = "unsettled"  // the addresses whose relay order has just changed; elements expire
	nextNodeMap        = "before"     // address -> the next node to try for a connection
	suspectNextNodeMap = "stalled"    // address . port -> the next node to try, if it may be dead; elements expire
	returnNodeMap      = "last"       // address -> the current announcer, which resets unknown connections
	udpAnnouncerMap    = "now"        // address -> the current announcer, for UDP that this node cannot serve
	historyMap         = "announcers" // address . index -> an announcer; stored only for the next process
)

func allSets() []string {
	return []string{
		movedAddrsSet, recentlyChangedSet, nextNodeMap, suspectNextNodeMap, returnNodeMap, udpAnnouncerMap, historyMap,
	}
}

// keyHasPortOrIndex reports whether the keys of a set have a port or an index after the address.
func keyHasPortOrIndex(set string) bool { return set == suspectNextNodeMap || set == historyMap }

// mapsToNode reports whether a set is a map whose values are node addresses.
func mapsToNode(set string) bool { return set != movedAddrsSet && set != recentlyChangedSet }

// hasTimeout reports whether the elements of a set expire.
func hasTimeout(set string) bool { return set == suspectNextNodeMap || set == recentlyChangedSet }

// The relay stores its state in a packet's TTL, as the bits 1001 NHHH: 1001 is pass.RelayMark, N is noResetBit, and HHH
// is a hop count that each relaying decrements. Agents of all releases must agree on this format.
const (
	// noResetBit means that the packet's connection may exist even if no node finds it in conntrack. The packet is then
	// dropped instead of being answered with a TCP reset.
	noResetBit   = 0b1000
	hopCountMask = 0b0111
	// initialHopCount is the hop count on the node that received the packet from the client.
	initialHopCount = hopCountMask
	// hopsLeftBit is the highest bit of the hop count. It stays set as long as the packet may be relayed to another node.
	hopsLeftBit = 0b0100
	// hopCountForReturn is set when a packet is sent back to the announcer to be reset. It arrives with hop count 1, which
	// is too low to be relayed or sent back again.
	hopCountForReturn = 0b0010
)

// installTable adds the table of an IP family to a batch, with its sets, chains and rules. If the table already exists,
// its rules are replaced and its set elements are kept.
func installTable(b *nfnl.Batch, family nfnl.Family, linkName string) {
	b.AddTable(nfnl.Table{Family: family, Name: tableName, Comment: "packets for load balancer addresses that have moved"})

	header := family.Header()
	for _, name := range allSets() {
		set := nfnl.Set{Family: family, Table: tableName, Name: name, KeyType: header.AddrType, KeyLen: header.AddrLen}
		if keyHasPortOrIndex(name) {
			set.KeyType = nfnl.Concat(header.AddrType, nfnl.TypePort)
			set.KeyLen = header.AddrLen + 4
		}
		if mapsToNode(name) {
			set.Flags = nfnl.Map
			set.DataType = header.AddrType
			set.DataLen = header.AddrLen
		}
		if hasTimeout(name) {
			set.Flags |= nfnl.Timeout
		}
		b.AddSet(set)
	}

	chains := []nfnl.Chain{
		{Name: "prerouting", Type: "filter", Hook: nfnl.Prerouting, Priority: nfnl.PriorityMangle},
		{Name: "segments"},
		{Name: "datagrams"},
	}
	for _, chain := range chains {
		chain.Family = family
		chain.Table = tableName
		b.AddChain(chain)
		b.FlushChain(family, tableName, chain.Name)
	}

	for _, rule := range buildRules(family, linkName) {
		b.AddRule(rule)
	}
}

// Registers for the key of a set lookup, and for the node address that a map returns.
var (
	keyRegister  = nfnl.R(0)
	nodeRegister = nfnl.R(10)
)

// lookupExprs returns expressions that match if the set contains the packet's destination. For a map, they also load
// the node's address into nodeRegister.
func lookupExprs(header nfnl.Header, set string) []nfnl.Expr {
	exprs := []nfnl.Expr{header.LoadDestination(keyRegister)}
	if keyHasPortOrIndex(set) {
		exprs = append(exprs, nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(header.AddrRegisters))) // the destination port
	}
	if !mapsToNode(set) {
		return append(exprs, nfnl.Lookup(set, keyRegister))
	}
	return append(exprs, nfnl.LookupMap(set, keyRegister, nodeRegister))
}

// buildRules returns all rules of an IP family's table. They relay a packet that is not in conntrack from node to node,
// and count the hops in its TTL. The dataplane treats a packet that is not relayed as a new connection.
func buildRules(family nfnl.Family, linkName string) []nfnl.Rule {
	var rules []nfnl.Rule
	add := func(chain, comment string, exprs ...[]nfnl.Expr) {
		rules = append(rules, nfnl.Rule{
			Family:  family,
			Table:   tableName,
			Chain:   chain,
			Comment: comment,
			Exprs:   slices.Concat(exprs...),
		})
	}
	lookup := func(set string) []nfnl.Expr { return lookupExprs(family.Header(), set) }
	gotoChain := func(chain string) []nfnl.Expr {
		return []nfnl.Expr{nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Goto, Chain: chain})}
	}
	ttl := pass.TTL{Header: family.Header()}

	// Select the packets that may need to be relayed. In the next matches, nfnl.Equal means "none of these bits is set".
	ctState := nfnl.Ct(nfnl.CtState, keyRegister)
	unknownToConntrack := nfnl.MatchBits(ctState, nfnl.CtStateEstablished|nfnl.CtStateRelated, nfnl.Equal)
	notSYN := nfnl.MatchTCPFlags(nfnl.SYN, nfnl.Equal)
	notDSR := ttl.MatchWithoutMark(pass.DSRMark())
	fromLink := []nfnl.Expr{
		nfnl.Meta(nfnl.MetaIIFName, keyRegister),
		nfnl.Cmp(nfnl.Equal, keyRegister, nfnl.InterfaceName(linkName)),
	}
	add("prerouting", "unknown to conntrack, and not handled by direct server return",
		unknownToConntrack, nfnl.MatchProtocol(unix.IPPROTO_TCP), notSYN, notDSR, fromLink,
		lookup(movedAddrsSet), gotoChain("segments"))
	add("prerouting", "unknown to conntrack",
		unknownToConntrack, nfnl.MatchProtocol(unix.IPPROTO_UDP), fromLink, lookup(udpAnnouncerMap), gotoChain("datagrams"))

	// The dup statement forwards a copy of the packet, so sendToNode drops the original.
	drop := []nfnl.Expr{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Drop})}
	sendToNode := append([]nfnl.Expr{nfnl.Duplicate(nodeRegister)}, drop...)
	mark := pass.RelayMark()
	markIfFromClient := slices.Concat(ttl.MatchWithoutMark(mark), ttl.Set(mark.Bits|initialHopCount))
	hasHopsLeft := ttl.Compare(hopsLeftBit, nfnl.NotEqual, 0)
	mayReturn := ttl.Compare(hopsLeftBit|hopCountForReturn, nfnl.NotEqual, 0)
	forbidReset := ttl.SetBits(noResetBit, noResetBit)
	resetForbidden := ttl.Compare(noResetBit, nfnl.NotEqual, 0)

	// Start counting the hops of a segment from a client.
	add("segments", "from the client", markIfFromClient)

	// Forbid a reset if the packet may only be outside the TCP window, or if nodes may still disagree on the relay order.
	// Then try the earlier announcers in order.
	isInvalid := nfnl.MatchBits(ctState, nfnl.CtStateInvalid, nfnl.NotEqual)
	add("segments", "maybe only outside the window", isInvalid, forbidReset)
	add("segments", "nodes may disagree", lookup(recentlyChangedSet), forbidReset)
	add("segments", "to the next node", hasHopsLeft, lookup(nextNodeMap), sendToNode)
	add("segments", "to a node that may be stalled", hasHopsLeft, lookup(suspectNextNodeMap), sendToNode)

	// No node knows the connection. An earlier announcer sends the segment back to the current one to be reset, or drops
	// it if a reset is forbidden. The third rule does that drop on the current announcer, which has no entry in
	// returnNodeMap.
	add("segments", "not found, in doubt", resetForbidden, lookup(returnNodeMap), drop)
	add("segments", "back to the announcer",
		mayReturn, lookup(returnNodeMap), ttl.SetBits(hopCountMask, hopCountForReturn), sendToNode)
	add("segments", "back here, in doubt", resetForbidden, ttl.Compare(hopCountMask, nfnl.NotEqual, initialHopCount), drop)

	add("datagrams", "from the client", markIfFromClient)
	add("datagrams", "to the announcer", hasHopsLeft, lookup(udpAnnouncerMap), sendToNode)
	return rules
}
