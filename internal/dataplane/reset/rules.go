//go:build linux

package reset

import (
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// TableName is the name of the nftables tables with the reset rules, one for each IP family.
const TableName = "minato-reset"

const (
	// closingConnsSet holds the addresses and ports of each connection that is being reset, once for each direction.
	closingConnsSet = "ended"
	// answeredSet records which peers have answered a probe, and so were sent a reset.
	answeredSet = "answered"
	// answeredSetSize is more than twice the default size of the conntrack table, because a connection has two peers.
	answeredSetSize = 1 << 22
)

// kubeRouterAllowMark is the packet mark bit with which kube-router's NetworkPolicies allow a packet. Probes and resets
// need it: they belong to a connection that the policies have allowed, but conntrack no longer knows that connection.
const kubeRouterAllowMark = 0x10000

// newRejectBatch returns the transaction after which both peers of each connection get a reset for every packet that
// they send.
func newRejectBatch(connections []model.Connection) *nfnl.Batch {
	elementsByFamily := map[nfnl.Family][]nfnl.Element{}
	for _, c := range connections {
		for _, d := range []packetTuple{tupleFromClient(c), tupleFromBackend(c)} {
			elementsByFamily[d.family()] = append(elementsByFamily[d.family()], nfnl.Element{Key: d.encodeKey()})
		}
	}

	b := nfnl.NewBatch()
	for family, elements := range elementsByFamily {
		InstallTable(b, family)
		b.AddElements(family, TableName, closingConnsSet, elements...)
	}
	return b
}

// InstallTable adds the reset table of one IP family to a batch. If the table already exists, it keeps its elements.
func InstallTable(b *nfnl.Batch, family nfnl.Family) {
	b.AddTable(nfnl.Table{Family: family, Name: TableName, Comment: "resets for connections whose backend is gone"})
	addSets(b, family)

	addChain := func(name string, hook nfnl.Hook, priority int32, rules [][]nfnl.Expr) {
		b.AddChain(nfnl.Chain{Family: family, Table: TableName, Name: name, Type: "filter", Hook: hook, Priority: priority})
		b.FlushChain(family, TableName, name)
		for _, rule := range rules {
			exprs := append(nfnl.MatchProtocol(unix.IPPROTO_TCP), rule...)
			b.AddRule(nfnl.Rule{Family: family, Table: TableName, Chain: name, Exprs: exprs})
		}
	}

	header := family.Header()
	addChain("probes", nfnl.Output, nfnl.PriorityRaw, untrackRules(header))

	// The reject rules run after conntrack, but before a load balancer passes unknown packets on to another node.
	const rejectPriority = nfnl.PriorityMangle - 20
	reject := rejectRules(header)
	addChain("prerouting", nfnl.Prerouting, rejectPriority, reject)
	addChain("output", nfnl.Output, rejectPriority, reject)
}

// addSets adds closingConnsSet and answeredSet to a batch. Their elements expire after the last round.
func addSets(b *nfnl.Batch, family nfnl.Family) {
	timeoutMS := uint64((totalRounds * roundInterval).Milliseconds())

	closed := newTupleSet(family, TableName, closingConnsSet)
	closed.Flags = nfnl.Timeout
	closed.DefaultTimeoutMS = timeoutMS
	b.AddSet(closed)

	answered := newTupleSet(family, TableName, answeredSet)
	answered.Flags = nfnl.Timeout | nfnl.Dynamic
	answered.DefaultTimeoutMS = timeoutMS
	answered.Size = answeredSetSize
	b.AddSet(answered)
}

// untrackRules returns the rules that let the node's own probes and resets bypass conntrack and kube-router's policies.
// With nf_conntrack_tcp_loose=0, conntrack would classify these resets as invalid, and firewalls drop invalid packets.
func untrackRules(header nfnl.Header) [][]nfnl.Expr {
	reg := nfnl.R(0)
	isProbe := []nfnl.Expr{
		nfnl.Payload(nfnl.TransportHeader, 4, 4, reg), // sequence number
		nfnl.Cmp(nfnl.Equal, reg, []byte(probeSeqAck[:4])),
		nfnl.Payload(nfnl.TransportHeader, 8, 4, reg), // acknowledgment number
		nfnl.Cmp(nfnl.Equal, reg, []byte(probeSeqAck[4:])),
	}
	// Our own resets have the RST flag, and go back to the sender of a connection in closingConnsSet.
	isOwnReset := slices.Concat(
		nfnl.MatchTCPFlags(nfnl.RST, nfnl.NotEqual),
		loadReverseTuple(header),
		[]nfnl.Expr{nfnl.Lookup(closingConnsSet, reg)},
	)

	// Set kubeRouterAllowMark in the packet mark, and exempt the packet from conntrack.
	markAndUntrack := []nfnl.Expr{
		nfnl.Meta(nfnl.MetaMark, reg),
		nfnl.Bitwise(reg, reg, nfnl.NativeU32(^uint32(kubeRouterAllowMark)), nfnl.NativeU32(kubeRouterAllowMark)),
		nfnl.SetMeta(nfnl.MetaMark, reg),
		nfnl.Counter(),
		nfnl.NoTrack(),
	}
	return [][]nfnl.Expr{slices.Concat(isProbe, markAndUntrack), slices.Concat(isOwnReset, markAndUntrack)}
}

// rejectRules returns the rules that answer each packet of a closing connection with a TCP reset, and record its sender
// in answeredSet. An incoming reset is only dropped, because the kernel never answers one.
func rejectRules(header nfnl.Header) [][]nfnl.Expr {
	reg := nfnl.R(0)

	// Match packets of a closed connection that conntrack does not know, and that have the ACK or RST flag. A new
	// connection from the same port does not match: its SYN has neither flag, and conntrack knows its later packets.
	isAnswer := slices.Concat(
		nfnl.MatchBits(nfnl.Ct(nfnl.CtState, reg), nfnl.CtStateNew|nfnl.CtStateInvalid, nfnl.NotEqual),
		nfnl.MatchTCPFlags(nfnl.ACK|nfnl.RST, nfnl.NotEqual),
		loadTuple(header),
		[]nfnl.Expr{nfnl.Lookup(closingConnsSet, reg)},
	)

	// Record and reject in separate rules, so that the reset is still sent when answeredSet is full.
	record := slices.Concat(isAnswer, []nfnl.Expr{nfnl.CountInSet(answeredSet, reg)})
	reject := slices.Concat(isAnswer, []nfnl.Expr{nfnl.Counter(), nfnl.RejectReset()})
	return [][]nfnl.Expr{record, reject}
}

// RemoveTables deletes the reset tables, if they exist.
func RemoveTables(ns netns.NS, dataplane Dataplane) error {
	return nfnl.RemoveTables(ns, TableName, dataplane.Commit)
}
