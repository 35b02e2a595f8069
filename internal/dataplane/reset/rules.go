//go:build linux

package reset

import (
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// TableName is the name of the tables, one for each IP family.
const TableName = "minato-reset"

const (
	setClosed   = "ended"    // has both directions of each connection
	setAnswered = "answered" // gets those of them in which a packet was rejected
	maxAnswered = 1 << 22    // more than both directions of all flows that a node tracks by default
)

// kubeRouterAllowMark is the bit of the packet mark by which kube-router's NetworkPolicies allow a packet. Probes and resets
// belong to a connection that the policies have allowed, but conntrack no longer says so.
const kubeRouterAllowMark = 0x10000

// newRejectBatch returns a transaction after which the ends of the connections get a reset for every packet.
func newRejectBatch(all []model.Connection) *nfnl.Batch {
	elements := map[nfnl.Family][]nfnl.Element{}
	for _, c := range all {
		for _, d := range []direction{fromClient(c), fromBackend(c)} {
			elements[d.family()] = append(elements[d.family()], nfnl.Element{Key: d.encodeKey()})
		}
	}
	b := nfnl.NewBatch()
	for f, some := range elements {
		InstallTable(b, f)
		b.AddElements(f, TableName, setClosed, some...)
	}
	return b
}

// InstallTable writes the table of a family into a batch. If the table exists, it keeps its elements.
func InstallTable(b *nfnl.Batch, f nfnl.Family) {
	h := f.Header()
	r := nfnl.R(0)
	b.AddTable(nfnl.Table{Family: f, Name: TableName, Comment: "resets for connections whose backend is gone"})

	lifetime := uint64((totalRounds * roundInterval).Milliseconds())
	ended := directionSet(f, TableName, setClosed)
	ended.Flags = nfnl.Timeout
	ended.DefaultTimeoutMS = lifetime
	b.AddSet(ended)
	answered := directionSet(f, TableName, setAnswered)
	answered.Flags = nfnl.Timeout | nfnl.Dynamic
	answered.DefaultTimeoutMS = lifetime
	answered.Size = maxAnswered
	b.AddSet(answered)

	addChain := func(name string, hook nfnl.Hook, priority int32, rules ...[]nfnl.Expr) {
		b.AddChain(nfnl.Chain{Family: f, Table: TableName, Name: name, Type: "filter", Hook: hook, Priority: priority})
		b.FlushChain(f, TableName, name)
		for _, rule := range rules {
			exprs := append(nfnl.MatchProtocol(unix.IPPROTO_TCP), rule...)
			b.AddRule(nfnl.Rule{Family: f, Table: TableName, Chain: name, Exprs: exprs})
		}
	}

	isEnded := []nfnl.Expr{nfnl.Lookup(setClosed, r)}

	// With nf_conntrack_tcp_loose=0, conntrack would take the node's own resets for invalid, and firewalls drop those.
	isProbe := []nfnl.Expr{
		nfnl.Payload(nfnl.TransportHeader, 4, 4, r), nfnl.Cmp(nfnl.Equal, r, []byte(probeSeqAck[:4])),
		nfnl.Payload(nfnl.TransportHeader, 8, 4, r), nfnl.Cmp(nfnl.Equal, r, []byte(probeSeqAck[4:]))}
	isOwnReset := slices.Concat(nfnl.MatchTCPFlags(nfnl.RST, nfnl.NotEqual), loadDirection(h, true), isEnded)
	letPass := []nfnl.Expr{
		nfnl.Meta(nfnl.MetaMark, r),
		nfnl.Bitwise(r, r, nfnl.NativeU32(^uint32(kubeRouterAllowMark)), nfnl.NativeU32(kubeRouterAllowMark)),
		nfnl.SetMeta(nfnl.MetaMark, r),
		nfnl.Counter(), nfnl.NoTrack()}
	addChain("probes", nfnl.Output, nfnl.PriorityRaw,
		slices.Concat(isProbe, letPass), slices.Concat(isOwnReset, letPass))

	// A new connection from the same port passes: its SYN has neither flag, and conntrack knows its other packets.
	// The kernel answers no reset, so the rule only drops those.
	isAnswer := slices.Concat(
		nfnl.MatchBits(nfnl.Ct(nfnl.CtState, r), nfnl.CtStateNew|nfnl.CtStateInvalid, nfnl.NotEqual),
		nfnl.MatchTCPFlags(nfnl.ACK|nfnl.RST, nfnl.NotEqual), loadDirection(h, false), isEnded)
	record := slices.Concat(isAnswer, []nfnl.Expr{nfnl.CountInSet(setAnswered, r)}) // a full set would end the rule
	reject := slices.Concat(isAnswer, []nfnl.Expr{nfnl.Counter(), nfnl.RejectReset()})
	const afterConntrack = nfnl.PriorityMangle - 20 // and before a load balancer passes unknown packets to another node
	addChain("prerouting", nfnl.Prerouting, afterConntrack, record, reject)
	addChain("output", nfnl.Output, afterConntrack, record, reject)
}

// RemoveTables deletes the tables, if there are any.
func RemoveTables(ns netns.NS, dataplane Dataplane) error {
	return nfnl.RemoveTables(ns, TableName, dataplane.Commit)
}
