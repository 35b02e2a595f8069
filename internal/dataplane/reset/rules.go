//go:build linux

package reset

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Table is the name of the tables, one for each IP family.
const Table = "minato-reset"

// setEnded has both directions of each connection: source . destination . source port . destination port.
const setEnded = "ended"

// rejections returns a transaction after which the ends of the connections get a reset for every packet.
func rejections(all []model.Connection) *nfnl.Batch {
	elements := map[nfnl.Family][]nfnl.Element{}
	for _, c := range all {
		f := nfnl.FamilyOf(c.Client.Addr())
		elements[f] = append(elements[f], direction(c.Client, c.Frontend), direction(c.Backend, c.SeenAs))
	}
	b := nfnl.NewBatch()
	for f, some := range elements {
		Install(b, f)
		b.AddElements(f, Table, setEnded, some...)
	}
	return b
}

func direction(from, to netip.AddrPort) nfnl.Element {
	return nfnl.Element{Key: slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice(),
		bigEndian(from.Port(), 0, to.Port(), 0))}
}

// Install writes the table of a family into a batch. If the table exists, it keeps its elements.
func Install(b *nfnl.Batch, f nfnl.Family) {
	h, r := f.Header(), nfnl.R(0)
	b.AddTable(nfnl.Table{Family: f, Name: Table, Comment: "resets for connections whose backend is gone"})
	b.AddSet(nfnl.Set{Family: f, Table: Table, Name: setEnded, Flags: nfnl.Timeout, KeyLen: 2*h.AddrLen + 8,
		KeyType:          nfnl.Concat(h.AddrType, h.AddrType, nfnl.TypePort, nfnl.TypePort),
		DefaultTimeoutMS: uint64((rounds * interval).Milliseconds())})
	addChain := func(name string, hook nfnl.Hook, priority int32, rules ...[]nfnl.Expr) {
		b.AddChain(nfnl.Chain{Family: f, Table: Table, Name: name, Type: "filter", Hook: hook, Priority: priority})
		b.FlushChain(f, Table, name)
		for _, rule := range rules {
			b.AddRule(nfnl.Rule{Family: f, Table: Table, Chain: name, Exprs: append(nfnl.IsProtocol(unix.IPPROTO_TCP), rule...)})
		}
	}
	addChain("probes", nfnl.Output, nfnl.PriorityRaw, []nfnl.Expr{
		nfnl.Payload(nfnl.TransportHeader, 4, 4, r), nfnl.Cmp(nfnl.Equal, r, []byte(probeNumbers[:4])),
		nfnl.Payload(nfnl.TransportHeader, 8, 4, r), nfnl.Cmp(nfnl.Equal, r, []byte(probeNumbers[4:])),
		nfnl.Counter(), nfnl.NoTrack()})

	// A new connection from the same port passes: its SYN has neither flag, and conntrack knows its other packets.
	// The kernel answers no reset, so the rule only drops those.
	reject := slices.Concat(nfnl.HasBits(nfnl.Ct(nfnl.CtState, r), nfnl.CtStateNew|nfnl.CtStateInvalid, nfnl.NotEqual),
		nfnl.HasTCPFlags(nfnl.ACK|nfnl.RST, nfnl.NotEqual), []nfnl.Expr{
			h.LoadSource(r), h.LoadDestination(nfnl.R(h.Words)),
			nfnl.Payload(nfnl.TransportHeader, 0, 2, nfnl.R(2*h.Words)),
			nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(2*h.Words+1)),
			nfnl.Lookup(setEnded, r), nfnl.Counter(), nfnl.RejectReset()})
	const afterConntrack = nfnl.PriorityMangle - 20 // and before a load balancer passes unknown packets to another node
	addChain("prerouting", nfnl.Prerouting, afterConntrack, reject)
	addChain("output", nfnl.Output, afterConntrack, reject)
}

// Remove deletes the tables, if there are any.
func Remove(ns netns.NS, through Dataplane) error {
	return nfnl.RemoveTables(ns, Table, through.Commit)
}
