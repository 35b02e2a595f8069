//go:build linux

package nodes

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// The rules of this package are built from the expressions below. Rules for iptables' own chains must look as if
// iptables-nft had written them, because it refuses to list a table with unknown expressions.

type exprs []nfnl.Expr

// matchPrefix tests whether the IP header's address at offset is inside p (op Equal) or outside it (op NotEqual).
func matchPrefix(offset uint32, op nfnl.CmpOp, p netip.Prefix) exprs {
	length := p.Addr().BitLen() / 8
	load := nfnl.Payload(nfnl.NetworkHeader, offset, uint32(length), nfnl.R(0))
	compare := nfnl.Cmp(op, nfnl.R(0), p.Masked().Addr().AsSlice())
	if p.IsSingleIP() {
		return exprs{load, compare}
	}
	return exprs{load, nfnl.Bitwise(nfnl.R(0), nfnl.R(0), toIPNet(p).Mask, make([]byte, length)), compare}
}

// matchLink compares a packet's input or output interface with name, including the trailing NUL byte as iptables does.
func matchLink(key nfnl.MetaKey, op nfnl.CmpOp, name string) exprs {
	return exprs{nfnl.Meta(key, nfnl.R(0)), nfnl.Cmp(op, nfnl.R(0), append([]byte(name), 0))}
}

// matchLinkPrefix matches links whose names start with prefix.
func matchLinkPrefix(key nfnl.MetaKey, prefix string) exprs {
	return exprs{nfnl.Meta(key, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte(prefix))}
}

func matchTCPPort(port uint16) exprs {
	return exprs{
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{unix.IPPROTO_TCP}),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(0)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(0), binary.BigEndian.AppendUint16(nil, port)),
	}
}

// matchEstablished matches packets of connections that exist already, and ICMP errors about them.
func matchEstablished() exprs {
	return nfnl.MatchBits(nfnl.Ct(nfnl.CtState, nfnl.R(0)), nfnl.CtStateEstablished|nfnl.CtStateRelated, nfnl.NotEqual)
}

// matchDNAT matches packets of connections whose destination was translated.
func matchDNAT() exprs {
	return nfnl.MatchBits(nfnl.Ct(nfnl.CtStatus, nfnl.R(0)), nfnl.CtStatusDNAT, nfnl.NotEqual)
}

// encodeAttr encodes a netlink attribute, padded to 4 bytes.
func encodeAttr(kind uint16, value []byte) []byte {
	b := binary.NativeEndian.AppendUint16(nil, uint16(4+len(value)))
	b = append(binary.NativeEndian.AppendUint16(b, kind), value...)
	return append(b, make([]byte, -len(value)&3)...)
}

func accept() exprs {
	return exprs{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Accept})}
}

func drop() exprs { return exprs{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Drop})} }

// allOf concatenates matches and actions into one rule.
func allOf(parts ...exprs) (x exprs) {
	for _, p := range parts {
		x = append(x, p...)
	}
	return x
}
