//go:build linux

package kernel

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// UnblockAddrs restores access to addresses whose traffic is dropped because a wrong Service CIDR contains them. It
// returns the addresses that were blocked.
//
// It deletes all Service CIDRs of the affected IP family from the table, and the next complete snapshot writes the
// correct ones. It also works on the tables of older minato versions, even while their agent runs.
func UnblockAddrs(ns netns.NS, addrs ...netip.Addr) (unblocked []netip.Addr, err error) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	b := nfnl.NewBatch()
	for _, addr := range addrs {
		blocked, err := isBlockedByServiceCIDR(conn, addr)
		if err != nil {
			return nil, explainKernelError(err)
		}
		if blocked && !slices.Contains(unblocked, addr) {
			unblocked = append(unblocked, addr)
			b.FlushSet(nfnl.FamilyOf(addr), DefaultTable, rules.ServiceCIDRSet)
		}
	}
	return unblocked, conn.Commit(b)
}

// isBlockedByServiceCIDR reports whether the rules drop packets to addr, because it is in a Service CIDR but is not a
// ClusterIP.
func isBlockedByServiceCIDR(conn *nfnl.Conn, addr netip.Addr) (bool, error) {
	family := nfnl.FamilyOf(addr)

	// The kernel stores each CIDR as a start element and an end element. addr is in a CIDR if the nearest element at or
	// below it is a start.
	var nearest netip.Addr
	var inRange bool
	restart := func() {
		nearest = netip.Addr{}
		inRange = false
	}
	err := conn.Elements(family, DefaultTable, rules.ServiceCIDRSet, restart, func(e nfnl.Element) {
		boundary, _ := netip.AddrFromSlice(e.Key)
		if !addr.Less(boundary) && nearest.Less(boundary) {
			nearest = boundary
			inRange = !e.IntervalEnd
		}
	})
	if err != nil || !inRange {
		return false, ignoreENOENT(err)
	}

	for _, set := range []rules.SetName{rules.ClusterIPSet, rules.PassthroughIPSet} {
		_, isClusterIP, err := conn.Element(family, DefaultTable, set, addr.AsSlice())
		if err != nil || isClusterIP {
			return false, err
		}
	}
	return true, nil
}
