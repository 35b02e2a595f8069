//go:build linux

package relay

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

const (
	table = "minato-relay"
	chain = "prerouting"
	// These maps lead from a load balancer address to a node: to the one that had the address before it moved here, and
	// to the one that has it now, after it has moved away.
	setBefore, setNow = "before", "now"
)

type family struct {
	id nfnl.Family
	nfnl.Header
}

var families = []family{{nfnl.IPv4, nfnl.IPv4.Header()}, {nfnl.IPv6, nfnl.IPv6.Header()}}

// read returns the hops that the kernel has.
func read(conn *nfnl.Conn) map[netip.Addr]hop {
	all := map[netip.Addr]hop{}
	for _, f := range families {
		for _, set := range []string{setBefore, setNow} {
			_ = conn.Elements(f.id, table, set, func() {}, func(e nfnl.Element) { // an error means that there is no table
				addr, _ := netip.AddrFromSlice(e.Key)
				node, _ := netip.AddrFromSlice(e.Data)
				all[addr] = hop{node, set == setBefore}
			})
		}
	}
	return all
}

// replaceTables replaces everything in one transaction. A family without addresses has no table, and costs nothing.
func replaceTables(link string, hops map[netip.Addr]hop) *nfnl.Batch {
	b := nfnl.NewBatch()
	for _, f := range families {
		b.AddTable(nfnl.Table{Family: f.id, Name: table}) // so that it can be deleted
		b.DeleteTable(f.id, table)
		elements := map[string][]nfnl.Element{}
		for addr, h := range hops {
			set := setNow
			if h.here {
				set = setBefore
			}
			if nfnl.FamilyOf(addr) == f.id {
				elements[set] = append(elements[set], nfnl.Element{Key: addr.AsSlice(), Data: h.node.AsSlice()})
			}
		}
		if len(elements) > 0 {
			f.install(b, link, elements)
		}
	}
	return b
}

func (f family) install(b *nfnl.Batch, link string, elements map[string][]nfnl.Element) {
	b.AddTable(nfnl.Table{Family: f.id, Name: table, Comment: "packets for load balancer addresses that have moved"})
	b.AddChain(nfnl.Chain{Family: f.id, Table: table, Name: chain, Type: "filter", Hook: nfnl.Prerouting,
		Priority: nfnl.PriorityMangle})
	for _, set := range []string{setBefore, setNow} {
		b.AddSet(nfnl.Set{Family: f.id, Table: table, Name: set, Flags: nfnl.Map,
			KeyType: f.AddrType, KeyLen: f.AddrLen, DataType: f.AddrType, DataLen: f.AddrLen})
		b.AddElements(f.id, table, set, elements[set]...)
	}
	b.AddRule(f.relay(link, setBefore, unix.IPPROTO_TCP, nfnl.HasTCPFlags(nfnl.SYN, nfnl.Equal)...))
	b.AddRule(f.relay(link, setNow, unix.IPPROTO_UDP))
}

// relay sends packets from the link that belong to no known connection to the node that the map has for their address.
func (f family) relay(link, set string, protocol byte, match ...nfnl.Expr) nfnl.Rule {
	key, node := nfnl.R(0), nfnl.R(f.Words)
	unknown := []nfnl.Expr{
		nfnl.Ct(nfnl.CtState, key),
		nfnl.Bitwise(key, key, nfnl.Number(nfnl.CtStateEstablished|nfnl.CtStateRelated), nfnl.Number(0)),
		nfnl.Cmp(nfnl.Equal, key, nfnl.Number(0)),
		nfnl.Meta(nfnl.MetaIIFName, key), nfnl.Cmp(nfnl.Equal, key, nfnl.InterfaceName(link)),
	}
	match = append(nfnl.IsProtocol(protocol), match...)
	return nfnl.Rule{Family: f.id, Table: table, Chain: chain, Exprs: slices.Concat(unknown, match, []nfnl.Expr{
		f.LoadDestination(key), nfnl.LookupMap(set, key, node),
		f.LoadTTL(key), nfnl.Cmp(nfnl.NotEqual, key, []byte{0}),
		nfnl.Counter(), nfnl.Duplicate(node), nfnl.Decide(nfnl.Verdict{Code: nfnl.Drop}),
	})}
}
