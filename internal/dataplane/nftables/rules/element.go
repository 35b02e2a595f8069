//go:build linux

package rules

import (
	"bytes"
	"fmt"
	"net/netip"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Element is a decoded element of one of the ServiceSets. Set determines which other fields are used.
type Element struct {
	Set          SetName
	Key          nftables.Key   // the frontend; a set of plain addresses, such as ClusterIPs, uses only Key.Addr
	PoolID       uint32         // ID of the endpoint pool that the element belongs or points to
	Prefix       netip.Prefix   // an allowed client CIDR from loadBalancerSourceRanges
	Slot         uint32         // position in the pool's list of endpoints
	EndpointID   uint32         // ID of the endpoint
	EndpointAddr netip.AddrPort // the endpoint's address and port, to which connections are DNATed
	Class        Class          // selects the chain that handles the frontend's connections
	Verdict      model.Verdict  // the outcome that a counter counts: forward, reject or drop
	PoolLabel    string         // the Service and port of a frontend, stored as the element's comment
}

// KeyOnly returns the element without its data. Two elements with the same key are the same element.
func (e Element) KeyOnly() Element {
	switch e.Set {
	case FrontendMap:
		return Element{Set: e.Set, Key: e.Key}
	case PoolSlotMap:
		return Element{Set: e.Set, PoolID: e.PoolID, Slot: e.Slot}
	case EndpointAddrMap:
		return Element{Set: e.Set, EndpointID: e.EndpointID}
	}
	return e
}

func (e Element) String() string {
	switch e.Set {
	case FrontendMap:
		return fmt.Sprintf("svc %s: pool %d of %s, %s", e.Key, e.PoolID, e.PoolLabel, e.Class)
	case PoolSlotMap:
		return fmt.Sprintf("slot %d of pool %d: endpoint %d", e.Slot, e.PoolID, e.EndpointID)
	case EndpointAddrMap:
		return fmt.Sprintf("ep %d: %s", e.EndpointID, e.EndpointAddr)
	case MasqueradeSet:
		return fmt.Sprintf("masq %s", e.Key)
	case ClassChainMap:
		return fmt.Sprintf("class %s", e.Class)
	case SourceRangeSet:
		return fmt.Sprintf("allow %s to pool %d", e.Prefix, e.PoolID)
	case PoolCounterSet:
		return fmt.Sprintf("count of pool %d, %s", e.PoolID, e.Verdict)
	}
	return fmt.Sprintf("%s %s", e.Set, e.Key.Addr)
}

// Encoder converts elements to and from the kernel's format. It reuses one buffer, so an encoded element is valid only
// until the next call.
type Encoder struct {
	*Family
	buf []byte
}

// EncodeKey encodes only the key of an element.
func (en *Encoder) EncodeKey(e Element) nfnl.Element {
	if e == FallbackCounter {
		return nfnl.Element{CatchAll: true}
	}

	en.buf = en.appendKey(en.buf[:0], e)
	raw := nfnl.Element{Key: en.buf}
	if e.Set == SourceRangeSet {
		_, last := prefixBounds(e.Prefix)
		raw.KeyEnd = en.appendAddr(appendUint32(nil, e.PoolID), last)
	}
	return raw
}

// Encode encodes an element with its data.
func (en *Encoder) Encode(e Element) nfnl.Element {
	raw := en.EncodeKey(e)

	keyLen := len(en.buf)
	en.buf = en.appendData(en.buf, e)
	raw.Data = en.buf[keyLen:]
	raw.Comment = e.PoolLabel
	raw.HasCounter = e.Set == PoolCounterSet && e != FallbackCounter
	return raw
}

// appendKey appends the key of e in the layout of its set. Each field is padded to a multiple of four bytes.
func (en *Encoder) appendKey(b []byte, e Element) []byte {
	switch e.Set {
	case FrontendMap, MasqueradeSet:
		b = appendUint32(b, uint32(e.Key.Scope))
		b = en.appendAddr(b, e.Key.Addr)
		b = append(b, byte(e.Key.Protocol), 0, 0, 0)
		return appendPort(b, e.Key.Port)
	case PoolSlotMap:
		b = appendUint32(b, e.PoolID)
		return appendUint32(b, e.Slot)
	case EndpointAddrMap:
		return appendUint32(b, e.EndpointID)
	case HairpinSet: // the same address as source and as destination
		b = en.appendAddr(b, e.Key.Addr)
		return en.appendAddr(b, e.Key.Addr)
	case ClassChainMap:
		return e.Class.appendEncoded(b)
	case SourceRangeSet:
		b = appendUint32(b, e.PoolID)
		return en.appendAddr(b, e.Prefix.Addr())
	case PoolCounterSet:
		b = appendUint32(b, e.PoolID)
		return appendUint32(b, uint32(e.Verdict))
	}
	return en.appendAddr(b, e.Key.Addr)
}

func (en *Encoder) appendData(b []byte, e Element) []byte {
	switch e.Set {
	case FrontendMap:
		b = appendPaddedUint32(b, e.PoolID)
		return e.Class.appendEncoded(b)
	case PoolSlotMap:
		return appendPaddedUint32(b, e.EndpointID)
	case EndpointAddrMap:
		b = en.appendAddr(b, e.EndpointAddr.Addr())
		return appendPort(b, e.EndpointAddr.Port())
	}
	return b
}

// Decode is the inverse of Encode. It reports false for an element that Encode cannot have produced, which it detects
// by encoding the result again and comparing the bytes.
func (en *Encoder) Decode(set SetName, raw nfnl.Element) (e Element, ok bool) {
	// The only catch-all element that minato writes to these sets is the fallback counter.
	if raw.CatchAll {
		return FallbackCounter, set == PoolCounterSet
	}

	e = Element{Set: set}
	valid := true
	key := fieldReader{family: en.Family, buf: raw.Key}
	data := fieldReader{family: en.Family, buf: raw.Data}
	switch set {
	case FrontendMap:
		e.Key = key.readFrontendKey()
		e.PoolID = data.readPaddedUint32()
		e.Class = data.readClass()
		e.PoolLabel = raw.Comment
	case MasqueradeSet:
		e.Key = key.readFrontendKey()
	case PoolSlotMap:
		e.PoolID = key.readUint32()
		e.Slot = key.readUint32()
		e.EndpointID = data.readPaddedUint32()
		valid = e.Slot < MaxSlots
	case EndpointAddrMap:
		e.EndpointID = key.readUint32()
		addr := data.readAddr()
		e.EndpointAddr = netip.AddrPortFrom(addr, data.readPort())
	case ClassChainMap:
		e.Class = key.readClass()
		valid = raw.Verdict != nil && raw.Verdict.Chain == e.Class.ChainName()
	// The kernel stores a CIDR as a range: Key has its first address, and KeyEnd its last.
	case SourceRangeSet:
		keyEnd := fieldReader{family: en.Family, buf: raw.KeyEnd}
		keyEnd.readUint32() // skip the pool ID
		e.PoolID = key.readUint32()
		e.Prefix = commonPrefix(key.readAddr(), keyEnd.readAddr())
	case PoolCounterSet:
		e.PoolID = key.readUint32()
		e.Verdict = model.Verdict(key.readUint32())
		valid = e.Verdict < NumVerdicts
	default:
		e.Key.Addr = key.readAddr()
	}

	encoded := en.Encode(e)
	return e, valid && sameBytes(encoded, raw)
}

func sameBytes(a, b nfnl.Element) bool {
	return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.KeyEnd, b.KeyEnd) && bytes.Equal(a.Data, b.Data)
}

// AffinityKey returns the key in SessionAffinityMap for a client of a pool.
func (f *Family) AffinityKey(pool uint32, client netip.Addr) []byte {
	return f.appendAddr(appendUint32(nil, pool), client)
}

// AffinityEndpoint returns the endpoint ID stored in an element of SessionAffinityMap.
func (f *Family) AffinityEndpoint(raw nfnl.Element) uint32 {
	data := fieldReader{family: f, buf: raw.Data}
	return data.readPaddedUint32()
}
