//go:build linux

package pass

import "minato/internal/sys/nfnl"

// TTLMark is the upper bits of the TTL of a packet that was passed on. No usual client's packet has such a TTL. The
// kernel lowers the TTL with each hop, so its lower bits count the hops. Agents of all releases must agree on the
// marks.
type TTLMark struct{ Bits, Mask byte }

// DSRMark is the mark of direct server return: a TTL from 160 to 191.
func DSRMark() TTLMark { return TTLMark{Bits: 0b1010_0000, Mask: 0b1110_0000} }

// RelayMark is the mark of the relay: a TTL from 144 to 159.
func RelayMark() TTLMark { return TTLMark{Bits: 0b1001_0000, Mask: 0b1111_0000} }

// TTL makes expressions for the TTL of one IP family. They use only the last register.
type TTL struct{ nfnl.Header }

const ttlRegister = 15

// Compare compares some bits of the TTL.
func (t TTL) Compare(mask byte, op nfnl.CmpOp, value byte) []nfnl.Expr {
	r := nfnl.R(ttlRegister)
	return []nfnl.Expr{t.LoadTTL(r), nfnl.Bitwise(r, r, []byte{mask}, []byte{0}), nfnl.Cmp(op, r, []byte{value})}
}

// MatchMark matches the packets with a mark.
func (t TTL) MatchMark(m TTLMark) []nfnl.Expr { return t.Compare(m.Mask, nfnl.Equal, m.Bits) }

// MatchWithoutMark matches all other packets.
func (t TTL) MatchWithoutMark(m TTLMark) []nfnl.Expr { return t.Compare(m.Mask, nfnl.NotEqual, m.Bits) }

// Set replaces the TTL.
func (t TTL) Set(value byte) []nfnl.Expr {
	r := nfnl.R(ttlRegister)
	return []nfnl.Expr{nfnl.Immediate(r, []byte{value}), t.SetTTL(r)}
}

// SetBits replaces some bits of the TTL.
func (t TTL) SetBits(mask, value byte) []nfnl.Expr {
	r := nfnl.R(ttlRegister)
	return []nfnl.Expr{t.LoadTTL(r), nfnl.Bitwise(r, r, []byte{^mask}, []byte{value}), t.SetTTL(r)}
}
