//go:build linux

package rules

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// SetName names one of the sets and maps of a table.
type SetName = string

// ServiceSets depend on the Services, and NodeSets on the node alone.
var (
	ServiceSets = []SetName{SetService, SetClass, SetSlot, SetEndpoint, SetSourceRanges,
		SetMasquerade, SetHairpin, SetVIP, SetLB,
		SetPassthrough, SetCount}
	NodeSets = []SetName{SetScope, SetLink, SetCombinedScope, SetServiceCIDRs, SetNode, SetNodePorts}
)

// MaxSlots is the largest number of slots that a pool can have.
const MaxSlots = 1 << 20

// The sets. Some values are the key of another look-up. They are in the second word of their map's data, after an
// unused word: nft 1.0.6 aborts when it lists a rule whose look-up key comes from the first word of another look-up.
const (
	SetScope         = "scope"   // source address (intervals)             -> 0 . scope
	SetLink          = "link"    // name of the incoming link (intervals)  -> scope
	SetCombinedScope = "either"  // scope of the source . of the link      -> 0 . scope
	SetNode          = "node"    // nodeKeyAddress or nodeKeyInside              -> the node's own address
	SetServiceCIDRs  = "range"   // addresses of the Service CIDRs (intervals)
	SetService       = "svc"     // scope . address . protocol . port      -> 0 . pool . endpoints . affinity
	SetClass         = "class"   // endpoints . affinity                   -> goto its chain
	SetSlot          = "slot"    // pool . number of the slot              -> 0 . endpoint
	SetEndpoint      = "ep"      // endpoint                               -> address . port
	SetAffinity      = "aff"     // pool . client address                  -> 0 . endpoint, filled by the rules
	SetSourceRanges  = "allow"   // pool . client address (ranges) of clients in spec.loadBalancerSourceRanges
	SetMasquerade    = "masq"    // scope . address . protocol . port of connections to masquerade
	SetHairpin       = "hairpin" // address . address of endpoints on this node
	SetVIP           = "vip"     // ClusterIPs; ports without a frontend are refused
	SetLB            = "lb"      // load balancer addresses; they answer pings, and other ports drop packets
	SetPassthrough   = "pass"    // ClusterIPs that another program serves
	SetCount         = "count"   // pool . verdict, with a counter of connections

	SetNodePorts = "nodeports" // addresses that answer NodePorts if the machine has them (intervals)
)

// The keys of SetNode.
const (
	nodeKeyAddress = 0 // for pings, and for the pod links of `minato up`
	nodeKeyInside  = 1 // for connections to addresses of scope Inside; without it they get the address of their link
)

// Family holds the differences between the tables for IPv4 and IPv6.
type Family struct {
	ID                       nfnl.Family
	Is6                      bool
	addrType                 nfnl.Type
	addrLen                  uint32
	addrWords                int // number of registers that an address takes
	saddrOffset, daddrOffset uint32
	icmpProtocol             uint8 // protocol number
	echoRequestType          uint8
}

// IPv4 and IPv6 are the families that a node can have.
var (
	IPv4 = &Family{
		ID:              nfnl.IPv4,
		addrType:        nfnl.TypeAddr4,
		addrLen:         4,
		addrWords:       1,
		saddrOffset:     12,
		daddrOffset:     16,
		icmpProtocol:    unix.IPPROTO_ICMP,
		echoRequestType: 8,
	}
	IPv6 = &Family{
		ID:              nfnl.IPv6,
		Is6:             true,
		addrType:        nfnl.TypeAddr6,
		addrLen:         16,
		addrWords:       4,
		saddrOffset:     8,
		daddrOffset:     24,
		icmpProtocol:    unix.IPPROTO_ICMPV6,
		echoRequestType: 128,
	}
)

// setDefinitions returns the sets of the table, in an order in which they can be created.
func (t Table) setDefinitions() []nfnl.Set {
	const mark = nfnl.TypeMark
	f := t.Family
	key := nfnl.Concat(mark, f.addrType, nfnl.TypeProto, nfnl.TypePort)
	pair := nfnl.Concat(mark, mark)
	sets := []nfnl.Set{
		{
			Name:     SetScope,
			Flags:    nfnl.Map | nfnl.Interval,
			KeyType:  f.addrType,
			KeyLen:   f.addrLen,
			DataType: pair,
			DataLen:  8,
		},
		{
			Name:     SetLink,
			Flags:    nfnl.Map | nfnl.Interval,
			KeyType:  nfnl.TypeIfName,
			KeyLen:   nfnl.InterfaceNameSize,
			DataType: mark,
			DataLen:  4,
		},
		{Name: SetCombinedScope, Flags: nfnl.Map, KeyType: pair, KeyLen: 8, DataType: pair, DataLen: 8},
		{Name: SetNodePorts, Flags: nfnl.Interval, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: SetNode, Flags: nfnl.Map, KeyType: mark, KeyLen: 4, DataType: f.addrType, DataLen: f.addrLen},
		{Name: SetServiceCIDRs, Flags: nfnl.Interval, KeyType: f.addrType, KeyLen: f.addrLen},
		{
			Name:     SetService,
			Flags:    nfnl.Map,
			KeyType:  key,
			KeyLen:   f.addrLen + 12,
			DataType: nfnl.Concat(mark, mark, mark, mark),
			DataLen:  16,
		},
		{Name: SetClass, Flags: nfnl.Map, KeyType: pair, KeyLen: 8, DataType: nfnl.TypeVerdict},
		{Name: SetSlot, Flags: nfnl.Map, KeyType: pair, KeyLen: 8, DataType: pair, DataLen: 8},
		{
			Name:     SetEndpoint,
			Flags:    nfnl.Map,
			KeyType:  mark,
			KeyLen:   4,
			DataType: nfnl.Concat(f.addrType, nfnl.TypePort),
			DataLen:  f.addrLen + 4,
		},
		{
			Name:             SetAffinity,
			Flags:            nfnl.Map | nfnl.Timeout | nfnl.Dynamic,
			KeyType:          nfnl.Concat(mark, f.addrType),
			KeyLen:           f.addrLen + 4,
			DataType:         pair,
			DataLen:          8,
			Size:             uint32(t.MaxAffinityClients),
			DefaultTimeoutMS: 10800 * 1000,
		},
		{
			Name:      SetSourceRanges,
			Flags:     nfnl.Interval | nfnl.Concatenated,
			KeyType:   nfnl.Concat(mark, f.addrType),
			KeyLen:    f.addrLen + 4,
			FieldLens: [4]uint32{4, f.addrLen},
		},
		{Name: SetMasquerade, KeyType: key, KeyLen: f.addrLen + 12},
		{Name: SetHairpin, KeyType: nfnl.Concat(f.addrType, f.addrType), KeyLen: 2 * f.addrLen},
		{Name: SetVIP, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: SetLB, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: SetPassthrough, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: SetCount, KeyType: pair, KeyLen: 8},
	}

	for i := range sets {
		sets[i].Family, sets[i].Table = f.ID, t.Name
	}
	return sets
}

func (f *Family) appendAddr(b []byte, a netip.Addr) []byte {
	if f.Is6 {
		v := a.As16()
		return append(b, v[:]...)
	}
	v := a.As4()
	return append(b, v[:]...)
}

func appendUint32(b []byte, v uint32) []byte { return binary.NativeEndian.AppendUint32(b, v) }
func appendPort(b []byte, p uint16) []byte   { return append(b, byte(p>>8), byte(p), 0, 0) }

// fieldReader decodes the bytes that addr, number and port have encoded. It reads missing bytes as zeros.
type fieldReader struct {
	family *Family
	buf    []byte
}

func (r *fieldReader) readBytes(n int) []byte {
	if len(r.buf) < n {
		return make([]byte, n)
	}
	v := r.buf[:n]
	r.buf = r.buf[n:]
	return v
}

func (r *fieldReader) readUint32() uint32 { return binary.NativeEndian.Uint32(r.readBytes(4)) }
func (r *fieldReader) readPort() uint16   { return binary.BigEndian.Uint16(r.readBytes(4)) }
func (r *fieldReader) readAddr() netip.Addr {
	a, _ := netip.AddrFromSlice(r.readBytes(int(r.family.addrLen)))
	return a
}

func (r *fieldReader) readFrontendKey() nftables.Key {
	return nftables.Key{
		Scope:    model.Scope(r.readUint32()),
		Addr:     r.readAddr(),
		Protocol: model.Protocol(r.readBytes(4)[0]),
		Port:     r.readPort(),
	}
}

// prefixBounds returns the first and the last address of a prefix.
func prefixBounds(p netip.Prefix) (first, last netip.Addr) {
	first = p.Masked().Addr()
	b := first.AsSlice()
	for i := p.Bits(); i < first.BitLen(); i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	last, _ = netip.AddrFromSlice(b)
	return first, last
}

// commonPrefix returns the longest prefix that contains both addresses.
func commonPrefix(first, last netip.Addr) netip.Prefix {
	p := netip.PrefixFrom(first, first.BitLen())
	for !p.Contains(last) {
		p, _ = first.Prefix(p.Bits() - 1)
	}
	return p
}
