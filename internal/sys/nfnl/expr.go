//go:build linux

package nfnl

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Expr is one step of a rule: an nf_tables instruction with encoded attributes. If a comparison does not match or a
// lookup finds nothing, the rule ends there and the next rule is evaluated.
type Expr struct {
	Name string
	Data []byte
}

// Reg is a register of the nf_tables virtual machine. A value longer than 4 bytes occupies several consecutive
// registers.
type Reg uint32

// R returns the i-th of the 16 registers. Each has 4 bytes.
func R(i int) Reg { return Reg(unix.NFT_REG32_00 + i) }

const verdictReg Reg = unix.NFT_REG_VERDICT

func newExpr(name string, attributes ...attrs) Expr { return Expr{name, slices.Concat(attributes...)} }

// PayloadBase is the header at which a payload offset starts.
type PayloadBase uint32

// The headers of a packet.
const (
	NetworkHeader   PayloadBase = unix.NFT_PAYLOAD_NETWORK_HEADER
	TransportHeader PayloadBase = unix.NFT_PAYLOAD_TRANSPORT_HEADER
)

// Payload loads bytes from the packet.
func Payload(base PayloadBase, offset, length uint32, dst Reg) Expr {
	return newExpr("payload", u32(unix.NFTA_PAYLOAD_DREG, dst), u32(unix.NFTA_PAYLOAD_BASE, base),
		u32(unix.NFTA_PAYLOAD_OFFSET, offset), u32(unix.NFTA_PAYLOAD_LEN, length))
}

// SourceOffset returns the offset of the source address in the IP header of addr's family.
func SourceOffset(addr netip.Addr) uint32 { return FamilyOf(addr).Header().SourceOffset }

// DestinationOffset returns the offset of the destination address in the IP header of addr's family.
func DestinationOffset(addr netip.Addr) uint32 { return FamilyOf(addr).Header().DestinationOffset }

// MetaKey is metadata of a packet, such as its interface.
type MetaKey uint32

// The metadata that minato uses. Interface names are 16 bytes, padded with zeros.
const (
	MetaIIF           MetaKey = unix.NFT_META_IIF // 0 for a packet that the namespace itself has sent
	MetaIIFName       MetaKey = unix.NFT_META_IIFNAME
	MetaOIFName       MetaKey = unix.NFT_META_OIFNAME
	MetaL4Proto       MetaKey = unix.NFT_META_L4PROTO
	MetaMark          MetaKey = unix.NFT_META_MARK
	MetaPriority      MetaKey = unix.NFT_META_PRIORITY
	MetaEtherType     MetaKey = unix.NFT_META_PROTOCOL
	MetaIIFKind       MetaKey = 26 // such as "veth"; a physical NIC has no kind, so the rule does not match
	MetaOIFKind       MetaKey = 27
	InterfaceNameSize         = unix.IFNAMSIZ
)

// Meta loads metadata of the packet.
func Meta(key MetaKey, dst Reg) Expr {
	return newExpr("meta", u32(unix.NFTA_META_DREG, dst), u32(unix.NFTA_META_KEY, key))
}

// SetMeta changes metadata of the packet.
func SetMeta(key MetaKey, src Reg) Expr {
	return newExpr("meta", u32(unix.NFTA_META_SREG, src), u32(unix.NFTA_META_KEY, key))
}

// InterfaceName encodes a complete interface name for a comparison with Meta's value.
func InterfaceName(name string) []byte {
	b := make([]byte, InterfaceNameSize)
	copy(b, name)
	return b
}

// MatchFullLengthInterfaceName matches interface names that start with prefix and are exactly 15 characters long, the
// maximum. It checks the length by testing that the 15th byte is not zero.
func MatchFullLengthInterfaceName(key MetaKey, prefix string) []Expr {
	return []Expr{Meta(key, R(0)), Cmp(Equal, R(0), []byte(prefix)),
		Bitwise(R(3), R(3), []byte{0, 0, 0xff, 0}, NativeU32(0)),
		Cmp(NotEqual, R(3), NativeU32(0))}
}

// CmpOp is an operator that compares a register with a constant, byte by byte.
type CmpOp uint32

// The comparison operators.
const (
	Equal    CmpOp = unix.NFT_CMP_EQ
	NotEqual CmpOp = unix.NFT_CMP_NEQ
	Less     CmpOp = unix.NFT_CMP_LT // byte by byte
)

// Cmp ends the rule unless the comparison is true.
func Cmp(op CmpOp, src Reg, value []byte) Expr {
	return newExpr("cmp", u32(unix.NFTA_CMP_SREG, src), u32(unix.NFTA_CMP_OP, op), dataAttr(unix.NFTA_CMP_DATA, value))
}

// Bitwise computes dst = src & mask ^ xor. All operands have the same length.
func Bitwise(src, dst Reg, mask, xor []byte) Expr {
	return newExpr("bitwise", u32(unix.NFTA_BITWISE_SREG, src), u32(unix.NFTA_BITWISE_DREG, dst),
		u32(unix.NFTA_BITWISE_LEN, len(mask)), dataAttr(unix.NFTA_BITWISE_MASK, mask), dataAttr(unix.NFTA_BITWISE_XOR, xor))
}

// MatchBits tests the given bits of a 32-bit value, which load must put into R(0). With NotEqual, it matches if any of
// the bits is set. With Equal, it matches if none is.
func MatchBits(load Expr, bits uint32, op CmpOp) []Expr {
	return []Expr{load, Bitwise(R(0), R(0), NativeU32(bits), NativeU32(0)), Cmp(op, R(0), NativeU32(0))}
}

// Immediate loads a constant.
func Immediate(dst Reg, value []byte) Expr {
	return newExpr("immediate", u32(unix.NFTA_IMMEDIATE_DREG, dst), dataAttr(unix.NFTA_IMMEDIATE_DATA, value))
}

// ImmediateVerdict ends the rule with a verdict.
func ImmediateVerdict(v Verdict) Expr {
	return newExpr("immediate", u32(unix.NFTA_IMMEDIATE_DREG, verdictReg), verdictAttr(unix.NFTA_IMMEDIATE_DATA, v))
}

func verdictAttr(typ uint16, v Verdict) attrs {
	var chain attrs
	if v.Chain != "" {
		chain = stringAttr(unix.NFTA_VERDICT_CHAIN, v.Chain)
	}
	return nested(typ, nested(unix.NFTA_DATA_VERDICT, u32(unix.NFTA_VERDICT_CODE, v.Code), chain))
}

// ReversePathCheck loads 1 if the route back to the packet's source uses the interface on which the packet arrived, and
// 0 otherwise. IPv6 duplicate address detection has no source address, and always gets 1.
func ReversePathCheck(dst Reg) Expr {
	return newExpr("fib", u32(unix.NFTA_FIB_DREG, dst), u32(unix.NFTA_FIB_RESULT, unix.NFT_FIB_RESULT_OIF),
		u32(unix.NFTA_FIB_FLAGS, unix.NFTA_FIB_F_SADDR|unix.NFTA_FIB_F_IIF|unix.NFTA_FIB_F_PRESENT))
}

// DestinationType loads the route type of the packet's destination address, such as unix.RTN_LOCAL for the namespace's
// own addresses.
func DestinationType(dst Reg) Expr {
	return newExpr("fib", u32(unix.NFTA_FIB_DREG, dst), u32(unix.NFTA_FIB_RESULT, unix.NFT_FIB_RESULT_ADDRTYPE),
		u32(unix.NFTA_FIB_FLAGS, unix.NFTA_FIB_F_DADDR))
}

// Lookup ends the rule unless the set contains the key, which starts at register key. A map needs LookupMap.
func Lookup(set string, key Reg) Expr {
	return newExpr("lookup", stringAttr(unix.NFTA_LOOKUP_SET, set), u32(unix.NFTA_LOOKUP_SREG, key))
}

// LookupMap is like Lookup, but also loads the data of the element.
func LookupMap(set string, key, dst Reg) Expr {
	return newExpr("lookup", stringAttr(unix.NFTA_LOOKUP_SET, set), u32(unix.NFTA_LOOKUP_SREG, key),
		u32(unix.NFTA_LOOKUP_DREG, dst))
}

// LookupVerdict applies the verdict that a verdict map contains for the key.
func LookupVerdict(set string, key Reg) Expr { return LookupMap(set, key, verdictReg) }

// Random loads a random number from 0 to n-1, in the machine's byte order.
func Random(n uint32, dst Reg) Expr {
	return newExpr("numgen", u32(unix.NFTA_NG_DREG, dst), u32(unix.NFTA_NG_MODULUS, n),
		u32(unix.NFTA_NG_TYPE, unix.NFT_NG_RANDOM), u32(unix.NFTA_NG_OFFSET, 0))
}

// Hash replaces length bytes, starting at register r, with their hash modulo n. Machines of the same byte order get the
// same result.
func Hash(r Reg, length, n uint32) Expr {
	const seed = 1 // without a fixed seed, the kernel would pick one per rule
	return newExpr("hash", u32(unix.NFTA_HASH_SREG, r), u32(unix.NFTA_HASH_DREG, r), u32(unix.NFTA_HASH_LEN, length),
		u32(unix.NFTA_HASH_MODULUS, n), u32(unix.NFTA_HASH_SEED, seed))
}

// HashedRandom is like Random, for kernels without the numgen expression. It loads 32 random bits, and reduces them to
// a number below n with the hash expression. Hashing the source port instead would always give a client with a fixed
// port the same number.
func HashedRandom(n uint32, dst Reg) []Expr {
	return []Expr{Meta(unix.NFT_META_PRANDOM, dst), newExpr("hash", u32(unix.NFTA_HASH_SREG, dst),
		u32(unix.NFTA_HASH_DREG, dst), u32(unix.NFTA_HASH_LEN, 4), u32(unix.NFTA_HASH_MODULUS, n))}
}

// DynsetOp is an operation by which a rule changes a set.
type DynsetOp uint32

// The operations on sets. DynsetDelete needs Linux 5.4. On a map, the kernel requires a data register even for
// DynsetDelete, but ignores its value.
const (
	DynsetAdd    DynsetOp = unix.NFT_DYNSET_OP_ADD
	DynsetUpdate DynsetOp = unix.NFT_DYNSET_OP_UPDATE
	DynsetDelete DynsetOp = 2
)

// Dynset changes an element of a map while a packet is processed. A timeout of 0 means the set's default.
func Dynset(set string, op DynsetOp, key, value Reg, timeoutMS uint64) Expr {
	var timeout attrs
	if timeoutMS > 0 {
		timeout = u64(unix.NFTA_DYNSET_TIMEOUT, timeoutMS)
	}
	return newExpr("dynset", stringAttr(unix.NFTA_DYNSET_SET_NAME, set), u32(unix.NFTA_DYNSET_OP, op),
		u32(unix.NFTA_DYNSET_SREG_KEY, key), u32(unix.NFTA_DYNSET_SREG_DATA, value), timeout)
}

// CountInSet counts the packet in a set element. It adds the element if necessary, and refreshes its timeout. If the
// set is full, the rule ends.
func CountInSet(set string, key Reg) Expr {
	counter := Counter()
	return newExpr("dynset", stringAttr(unix.NFTA_DYNSET_SET_NAME, set), u32(unix.NFTA_DYNSET_OP, DynsetUpdate),
		u32(unix.NFTA_DYNSET_SREG_KEY, key), nested(unix.NFTA_DYNSET_EXPR, stringAttr(unix.NFTA_EXPR_NAME, counter.Name),
			nested(unix.NFTA_EXPR_DATA, counter.Data)))
}

// CtKey is a property of the packet's tracked connection.
type CtKey uint32

// The properties that minato uses.
const (
	CtState      CtKey = unix.NFT_CT_STATE
	CtStatus     CtKey = unix.NFT_CT_STATUS
	CtStatusDNAT       = 1 << 5 // IPS_DST_NAT
)

// The connection states that minato uses (NF_CT_STATE_BIT).
const (
	CtStateInvalid     = 1 << 0 // belongs to no connection, or lies outside the TCP window
	CtStateEstablished = 1 << 1
	CtStateRelated     = 1 << 2
	CtStateNew         = 1 << 3
)

// Ct loads a property of the connection.
func Ct(key CtKey, dst Reg) Expr {
	return newExpr("ct", u32(unix.NFTA_CT_DREG, dst), u32(unix.NFTA_CT_KEY, key))
}

// OriginalDestination loads the address to which the first packet of the connection was sent.
func OriginalDestination(f Family, dst Reg) Expr {
	key := unix.NFT_CT_DST_IP
	if f == IPv6 {
		key = unix.NFT_CT_DST_IP6
	}
	return newExpr("ct", u32(unix.NFTA_CT_DREG, dst), u32(unix.NFTA_CT_KEY, key), u8(unix.NFTA_CT_DIRECTION, 0))
}

// DNAT changes the connection's destination to the address and port in two registers.
func DNAT(f Family, addr, port Reg) Expr {
	return natExpr(unix.NFT_NAT_DNAT, f, addr, u32(unix.NFTA_NAT_REG_PROTO_MIN, port))
}

// DNATAddr changes the connection's destination to the address in a register, and keeps the port.
func DNATAddr(f Family, addr Reg) Expr { return natExpr(unix.NFT_NAT_DNAT, f, addr, nil) }

const natFullyRandom = 1 << 4 // NF_NAT_RANGE_PROTO_RANDOM_FULLY

// SNAT changes the connection's source to the address in a register, with a random port.
func SNAT(f Family, addr Reg) Expr {
	return natExpr(unix.NFT_NAT_SNAT, f, addr, u32(unix.NFTA_NAT_FLAGS, natFullyRandom))
}

func natExpr(typ int, f Family, addr Reg, port attrs) Expr {
	return newExpr("nat", u32(unix.NFTA_NAT_TYPE, typ), u32(unix.NFTA_NAT_FAMILY, f),
		u32(unix.NFTA_NAT_REG_ADDR_MIN, addr), port)
}

// Duplicate sends a copy of the packet to the neighbour whose address is in a register. The copy keeps its IP
// addresses. The rule's family must be that of the address.
func Duplicate(to Reg) Expr {
	const sregAddr = 1 // NFTA_DUP_SREG_ADDR
	return newExpr("dup", u32(sregAddr, to))
}

// ForwardTo sends the frame out of the link whose index is in a register. The rule's family must be Netdev.
func ForwardTo(link Reg) Expr { return newExpr("fwd", u32(unix.NFTA_FWD_SREG_DEV, link)) }

// Masquerade changes the connection's source to the address of the outgoing interface, with a random port.
func Masquerade() Expr {
	return newExpr("masq", u32(unix.NFTA_MASQ_FLAGS, natFullyRandom))
}

// NoTrack hides the packet from conntrack, and so from NAT. Its chain needs PriorityRaw.
func NoTrack() Expr { return newExpr("notrack") }

// RejectReset answers a TCP packet with a reset.
func RejectReset() Expr {
	return newExpr("reject", u32(unix.NFTA_REJECT_TYPE, unix.NFT_REJECT_TCP_RST))
}

// RejectPortUnreachable answers with ICMP port unreachable. TCP over IPv6 ignores this response, so use RejectReset
// there.
func RejectPortUnreachable(f Family) Expr {
	code := uint8(3)
	if f == IPv6 {
		code = 4
	}
	return newExpr("reject", u32(unix.NFTA_REJECT_TYPE, unix.NFT_REJECT_ICMP_UNREACH),
		u8(unix.NFTA_REJECT_ICMP_CODE, code))
}

// XTablesMatch ends the rule unless a match of iptables holds. info is the kernel's structure for that match.
func XTablesMatch(name string, revision uint8, info []byte) Expr {
	return newExpr("match", stringAttr(unix.NFTA_MATCH_NAME, name), u32(unix.NFTA_MATCH_REV, uint32(revision)),
		attr(unix.NFTA_MATCH_INFO, info))
}

// JumpTarget returns the chain in which a rule continues; empty if there is none.
func (r Rule) JumpTarget() string {
	for _, e := range r.Exprs {
		if e.Name == "immediate" {
			if _, v := DecodeData(Attr(e.Data, unix.NFTA_IMMEDIATE_DATA)); v != nil {
				return v.Chain
			}
		}
	}
	return ""
}

// Counter counts the packets and bytes that reach it.
func Counter() Expr {
	return newExpr("counter", u64(unix.NFTA_COUNTER_BYTES, 0), u64(unix.NFTA_COUNTER_PACKETS, 0))
}

// Packets returns what the Counter of a rule had counted when the rule was read.
func (r Rule) Packets() (n uint64) {
	for _, e := range r.Exprs {
		if e.Name == "counter" {
			n = DecodeU64(Attr(e.Data, unix.NFTA_COUNTER_PACKETS))
		}
	}
	return n
}
