//go:build linux

package kernel

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// UnblockAddrs makes addresses reachable that the Service ranges in the kernel cut off, and returns these addresses. It
// removes the ranges of their family; the next complete snapshot brings the right ones. It needs no Applier, and works
// on the tables of earlier versions, also while their agent runs.
func UnblockAddrs(ns netns.NS, addrs ...netip.Addr) (unblocked []netip.Addr, err error) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	b := nfnl.NewBatch()
	for _, addr := range addrs {
		blocked, err := isBlocked(conn, addr)
		if err != nil {
			return nil, explainKernelError(err)
		}
		if blocked && !slices.Contains(unblocked, addr) {
			unblocked = append(unblocked, addr)
			b.FlushSet(nfnl.FamilyOf(addr), DefaultTable, rules.SetServiceCIDRs)
		}
	}
	return unblocked, conn.Commit(b)
}

// isBlocked reports whether an address is in a Service range, and is no ClusterIP.
func isBlocked(conn *nfnl.Conn, a netip.Addr) (inRange bool, err error) {
	f := nfnl.FamilyOf(a)
	var nearest netip.Addr // the last bound of a range up to a
	err = conn.Elements(f, DefaultTable, rules.SetServiceCIDRs, func() {
		nearest = netip.Addr{}
		inRange = false
	},
		func(e nfnl.Element) {
			if bound, _ := netip.AddrFromSlice(e.Key); !a.Less(bound) && nearest.Less(bound) {
				nearest = bound
				inRange = !e.IntervalEnd
			}
		})
	if err != nil || !inRange {
		return false, ignoreMissing(err)
	}

	for _, set := range []rules.SetName{rules.SetVIP, rules.SetPassthrough} {
		if _, found, err := conn.Element(f, DefaultTable, set, a.AsSlice()); found || err != nil {
			return false, err
		}
	}
	return true, nil
}
