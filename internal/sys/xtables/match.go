//go:build linux

// Package xtables reads and changes iptables rules without the iptables binaries. It encodes the matches that
// iptables-nft and iptables-legacy share, and it edits the tables of iptables-legacy, which netlink does not show.
//
//	match.go   matches, also as expressions of nf_tables
//	table.go   the format of a legacy table
//	legacy.go  reads and replaces such a table in the kernel
//
// The layouts are those of 64-bit kernels, see linux/netfilter/x_tables.h, ip_tables.h and ip6_tables.h.
package xtables

import (
	"encoding/binary"

	"minato/internal/sys/nfnl"
)

var byteOrder = binary.NativeEndian

// Match is what `iptables -m NAME` adds to a rule.
type Match struct {
	Name     string
	Revision uint8
	Info     []byte
}

// Expr returns the match in the encoding that iptables-nft uses. A native nftables expression would be risky: iptables
// refuses a whole table if it does not know one expression in it.
func (m Match) Expr() nfnl.Expr { return nfnl.XTablesMatch(m.Name, m.Revision, m.Info) }

// The conntrack state bits for MatchState.
const (
	StateEstablishedRelated = 1<<1 | 1<<2 // ESTABLISHED,RELATED
	StateDNAT               = 1 << 7      // DNAT
)

// MatchState is `-m conntrack --ctstate` (struct xt_conntrack_mtinfo3).
func MatchState(bits uint16) Match {
	const matchFlags, stateMask, size = 146, 150, 168
	info := make([]byte, size)
	byteOrder.PutUint16(info[matchFlags:], 1) // XT_CONNTRACK_STATE
	byteOrder.PutUint16(info[stateMask:], bits)
	return Match{"conntrack", 3, info}
}

// MatchMark is `-m mark --mark BITS/BITS` (struct xt_mark_mtinfo1).
func MatchMark(bits uint32) Match {
	info := make([]byte, 16)
	byteOrder.PutUint32(info, bits)
	byteOrder.PutUint32(info[4:], bits)
	return Match{"mark", 1, info}
}

// MatchTCPPort is `-m tcp --dport PORT` (struct xt_tcp). Its rule must have the protocol TCP.
func MatchTCPPort(port uint16) Match {
	info := make([]byte, 16)
	for i, p := range []uint16{0, 0xffff, port, port} { // any source port, and exactly this destination port
		byteOrder.PutUint16(info[2*i:], p)
	}
	return Match{"tcp", 0, info}
}
