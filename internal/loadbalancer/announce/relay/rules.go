//go:build linux

package relay

import (
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/sys/nfnl"
)

const tableName = "minato-relay"

// All keys begin with a load balancer address, and all sets but the first two lead to a node.
const (
	setMoved      = "moved"
	setUnsettled  = "unsettled"  // the order has just changed, so nodes may disagree; the elements expire
	setBefore     = "before"     // the next node to ask for a connection
	setStalled    = "stalled"    // address . port: the same, for a silent node; the elements expire
	setLast       = "last"       // the announcer, whose endpoint resets a connection that no node knows
	setNow        = "now"        // the announcer, for UDP datagrams that this node cannot serve
	setAnnouncers = "announcers" // address . index: the history, for the next process; no rule reads it
)

func allSets() []string {
	return []string{setMoved, setUnsettled, setBefore, setStalled, setLast, setNow, setAnnouncers}
}

func keyHasNumber(set string) bool { return set == setStalled || set == setAnnouncers }
func mapsToNode(set string) bool   { return set != setMoved && set != setUnsettled }
func hasTimeout(set string) bool   { return set == setStalled || set == setUnsettled }

// A relayed packet has a TTL of the form 1001 DHHH; see pass.TTLMark. Agents of all releases must agree on this form.
const (
	doubtBit    = 0b1000 // some node may have the connection although none was found, so it is not reset
	hopsMask    = 0b0111
	initialHops = hopsMask // H at the node that got the packet from the client
	walkBit     = 0b0100   // the bit of H that is set while further nodes may be asked
	returnHops  = 0b0010   // H for the hop back to the announcer; it arrives without this bit
	// Older agents go on lowering the TTL. Such a packet must not start anew, or it could circle forever.
	exhaustedMark = 0b1000_1000
)

// installTable writes the table of a family and its rules. If the table exists, it keeps its elements.
func installTable(b *nfnl.Batch, f nfnl.Family, link string) {
	h := f.Header()
	b.AddTable(nfnl.Table{Family: f, Name: tableName, Comment: "packets for load balancer addresses that have moved"})
	for _, name := range allSets() {
		set := nfnl.Set{Family: f, Table: tableName, Name: name, KeyType: h.AddrType, KeyLen: h.AddrLen}
		if keyHasNumber(name) {
			set.KeyType = nfnl.Concat(h.AddrType, nfnl.TypePort)
			set.KeyLen = h.AddrLen + 4
		}

		if mapsToNode(name) {
			set.Flags = nfnl.Map
			set.DataType = h.AddrType
			set.DataLen = h.AddrLen
		}

		if hasTimeout(name) {
			set.Flags |= nfnl.Timeout
		}
		b.AddSet(set)
	}

	for _, c := range []nfnl.Chain{
		{Name: "prerouting", Type: "filter", Hook: nfnl.Prerouting, Priority: nfnl.PriorityMangle},
		{Name: "segments"},
		{Name: "datagrams"},
	} {
		c.Family = f
		c.Table = tableName
		b.AddChain(c)
		b.FlushChain(f, tableName, c.Name)
	}

	for _, r := range buildRules(f, link) {
		b.AddRule(r)
	}
}

// buildRules returns the rules of a family. A packet that they accept is translated like a new connection.
func buildRules(f nfnl.Family, link string) (all []nfnl.Rule) {
	h := f.Header()
	ttl := pass.TTL{Header: f.Header()}
	key, node := nfnl.R(0), nfnl.R(10)
	add := func(chain, comment string, parts ...[]nfnl.Expr) {
		all = append(all, nfnl.Rule{
			Family:  f,
			Table:   tableName,
			Chain:   chain,
			Comment: comment,
			Exprs:   slices.Concat(parts...),
		})
	}

	drop := []nfnl.Expr{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Drop})}
	send := append([]nfnl.Expr{nfnl.Duplicate(node)}, drop...)
	lookUp := func(set string) []nfnl.Expr {
		exprs := []nfnl.Expr{h.LoadDestination(key)}
		if keyHasNumber(set) {
			exprs = append(exprs, nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(h.Words)))
		}
		if !mapsToNode(set) {
			return append(exprs, nfnl.Lookup(set, key))
		}
		return append(exprs, nfnl.LookupMap(set, key, node))
	}

	state := nfnl.Ct(nfnl.CtState, key)
	unknown := nfnl.MatchBits(state, nfnl.CtStateEstablished|nfnl.CtStateRelated, nfnl.Equal)
	enter := func(inSet []nfnl.Expr, chain string) []nfnl.Expr {
		fromLink := []nfnl.Expr{nfnl.Meta(nfnl.MetaIIFName, key), nfnl.Cmp(nfnl.Equal, key, nfnl.InterfaceName(link))}
		return slices.Concat(fromLink, inSet, []nfnl.Expr{nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Goto, Chain: chain})})
	}

	add("prerouting", "unknown to conntrack, and not handled by direct server return", unknown,
		nfnl.MatchProtocol(unix.IPPROTO_TCP), nfnl.MatchTCPFlags(nfnl.SYN, nfnl.Equal), ttl.MatchWithoutMark(pass.DSRMark()),
		enter(lookUp(setMoved), "segments"))
	add("prerouting", "unknown to conntrack", unknown, nfnl.MatchProtocol(unix.IPPROTO_UDP),
		enter(lookUp(setNow), "datagrams"))

	fromClient := slices.Concat(ttl.MatchWithoutMark(pass.RelayMark()), ttl.Set(pass.RelayMark().Bits|initialHops))
	mayWalk := ttl.Compare(walkBit, nfnl.NotEqual, 0)
	doubt := ttl.SetBits(doubtBit, doubtBit)
	inDoubt := ttl.Compare(doubtBit, nfnl.NotEqual, 0)

	add("segments", "used up by older agents", ttl.Compare(^byte(hopsMask), nfnl.Equal, exhaustedMark), drop)
	add("segments", "from the client", fromClient)
	add("segments", "maybe only outside the window", nfnl.MatchBits(state, nfnl.CtStateInvalid, nfnl.NotEqual), doubt)
	add("segments", "nodes may disagree", lookUp(setUnsettled), doubt)
	add("segments", "to the next node", mayWalk, lookUp(setBefore), send)
	add("segments", "to a node that may be stalled", mayWalk, lookUp(setStalled), send)
	add("segments", "not found, in doubt", inDoubt, lookUp(setLast), drop)
	add("segments", "back to the announcer", ttl.Compare(walkBit|returnHops, nfnl.NotEqual, 0), lookUp(setLast),
		ttl.SetBits(hopsMask, returnHops), send)
	add("segments", "back here, in doubt", inDoubt, ttl.Compare(hopsMask, nfnl.NotEqual, initialHops), drop)

	add("datagrams", "from the client", fromClient)
	add("datagrams", "to the announcer", mayWalk, lookUp(setNow), send)
	return all
}
