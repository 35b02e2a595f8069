//go:build linux

package pass

import "minato/internal/sys/nfnl"

// TTLMark is a pattern in the upper bits of the TTL that shows that a packet was forwarded by another node. Ordinary
// clients do not send such TTLs. The lower bits count the hops, because the kernel decrements the TTL on each one.
// Agents of all releases must use the same marks.
type TTLMark struct{ Bits, Mask byte }

// DSRMark returns the mark for direct server return: a TTL from 160 to 191.
func DSRMark() TTLMark { return TTLMark{Bits: 0b1010_0000, Mask: 0b1110_0000} }

// RelayMark returns the mark for relayed packets: a TTL from 144 to 159.
func RelayMark() TTLMark { return TTLMark{Bits: 0b1001_0000, Mask: 0b1111_0000} }

// TTL builds nftables expressions that match or modify the TTL (or hop limit) of one IP family. They overwrite no
// register except ttlRegister.
type TTL struct{ nfnl.Header }

const ttlRegister = 15

// Compare returns expressions that compare the masked bits of the TTL with value.
func (t TTL) Compare(mask byte, op nfnl.CmpOp, value byte) []nfnl.Expr {
	r := nfnl.R(ttlRegister)
	return []nfnl.Expr{t.LoadTTL(r), nfnl.Bitwise(r, r, []byte{mask}, []byte{0}), nfnl.Cmp(op, r, []byte{value})}
}

// MatchMark returns expressions that match packets with the given mark.
func (t TTL) MatchMark(m TTLMark) []nfnl.Expr { return t.Compare(m.Mask, nfnl.Equal, m.Bits) }

// MatchWithoutMark returns expressions that match packets without the given mark.
func (t TTL) MatchWithoutMark(m TTLMark) []nfnl.Expr { return t.Compare(m.Mask, nfnl.NotEqual, m.Bits) }

// Set returns expressions that set the TTL to value.
func (t TTL) Set(value byte) []nfnl.Expr {
	r := nfnl.R(ttlRegister)
	return []nfnl.Expr{nfnl.Immediate(r, []byte{value}), t.SetTTL(r)}
}

// SetBits returns expressions that set the masked bits of the TTL to value.
func (t TTL) SetBits(mask, value byte) []nfnl.Expr {
	r := nfnl.R(ttlRegister)
	return []nfnl.Expr{t.LoadTTL(r), nfnl.Bitwise(r, r, []byte{^mask}, []byte{value}), t.SetTTL(r)}
}
