//go:build linux

package nfnl

import "golang.org/x/sys/unix"

// Header describes the IP header of a family.
type Header struct {
	AddrType                                   Type
	AddrLen                                    uint32
	AddrRegisters                              int    // the number of registers that an address occupies
	SourceOffset, DestinationOffset, TTLOffset uint32 // offsets
}

// Header returns the layout of the family's IP header.
func (f Family) Header() Header {
	if f == IPv6 {
		return Header{
			AddrType:          TypeAddr6,
			AddrLen:           16,
			AddrRegisters:     4,
			SourceOffset:      8,
			DestinationOffset: 24,
			TTLOffset:         7,
		}
	}
	return Header{AddrType: TypeAddr4, AddrLen: 4, AddrRegisters: 1, SourceOffset: 12, DestinationOffset: 16, TTLOffset: 8}
}

// LoadSource loads the packet's source address.
func (h Header) LoadSource(dst Reg) Expr {
	return Payload(NetworkHeader, h.SourceOffset, h.AddrLen, dst)
}

// LoadDestination loads the packet's destination address.
func (h Header) LoadDestination(dst Reg) Expr {
	return Payload(NetworkHeader, h.DestinationOffset, h.AddrLen, dst)
}

// LoadTTL loads the packet's TTL or hop limit.
func (h Header) LoadTTL(dst Reg) Expr { return Payload(NetworkHeader, h.TTLOffset, 1, dst) }

// SetTTL writes the packet's TTL or hop limit from a register, and updates the IPv4 checksum.
func (h Header) SetTTL(src Reg) Expr {
	checksum := unix.NFT_PAYLOAD_CSUM_INET
	offset := 10
	if h.AddrType == TypeAddr6 {
		checksum = unix.NFT_PAYLOAD_CSUM_NONE
		offset = 0
	}
	return newExpr("payload", u32(unix.NFTA_PAYLOAD_SREG, src), u32(unix.NFTA_PAYLOAD_BASE, NetworkHeader),
		u32(unix.NFTA_PAYLOAD_OFFSET, h.TTLOffset), u32(unix.NFTA_PAYLOAD_LEN, 1),
		u32(unix.NFTA_PAYLOAD_CSUM_TYPE, checksum), u32(unix.NFTA_PAYLOAD_CSUM_OFFSET, offset))
}

// MatchProtocol matches the packets of a transport protocol.
func MatchProtocol(protocol uint8) []Expr {
	return []Expr{Meta(MetaL4Proto, R(0)), Cmp(Equal, R(0), []byte{protocol})}
}

// Flags of TCP.
const (
	SYN = 0x02
	RST = 0x04
	ACK = 0x10
)

// MatchTCPFlags is like MatchBits, for the flags of a TCP packet.
func MatchTCPFlags(flags uint8, op CmpOp) []Expr {
	const offset = 13
	return []Expr{Payload(TransportHeader, offset, 1, R(0)), Bitwise(R(0), R(0), []byte{flags}, []byte{0}),
		Cmp(op, R(0), []byte{0})}
}
