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
	Set      SetName
	Key      nftables.Key   // the frontend; a set of plain addresses, such as ClusterIPs, uses only Key.Addr
	Pool     uint32         // ID of the endpoint pool that the element belongs or points to
	Prefix   netip.Prefix   // an allowed client CIDR from loadBalancerSourceRanges
	Slot     uint32         // position in the pool's list of endpoints
	Endpoint uint32         // ID of the endpoint
	Target   netip.AddrPort // the endpoint's address and port, to which connections are DNATed
	Class    Class          // selects the chain that handles the frontend's connections
	Verdict  model.Verdict  // the outcome that a counter counts: forward, reject or drop
	Label    string         // the Service and port of a frontend, stored as the element's comment
}

// KeyOnly returns the element without its data. Two elements with the same key are the same element.
func (e Element) KeyOnly() Element {
	switch e.Set {
	case SetService:
		return Element{Set: e.Set, Key: e.Key}
	case SetSlot:
		return Element{Set: e.Set, Pool: e.Pool, Slot: e.Slot}
	case SetEndpoint:
		return Element{Set: e.Set, Endpoint: e.Endpoint}
	}
	return e
}

func (e Element) String() string {
	switch e.Set {
	case SetService:
		return fmt.Sprintf("svc %s: pool %d of %s, %s", e.Key, e.Pool, e.Label, e.Class)
	case SetSlot:
		return fmt.Sprintf("slot %d of pool %d: endpoint %d", e.Slot, e.Pool, e.Endpoint)
	case SetEndpoint:
		return fmt.Sprintf("ep %d: %s", e.Endpoint, e.Target)
	case SetMasquerade:
		return fmt.Sprintf("masq %s", e.Key)
	case SetClass:
		return fmt.Sprintf("class %s", e.Class)
	case SetSourceRanges:
		return fmt.Sprintf("allow %s to pool %d", e.Prefix, e.Pool)
	case SetCount:
		return fmt.Sprintf("count of pool %d, %s", e.Pool, e.Verdict)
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
	if e.Set == SetSourceRanges {
		_, last := prefixBounds(e.Prefix)
		raw.KeyEnd = en.appendAddr(appendUint32(nil, e.Pool), last)
	}
	return raw
}

// Encode encodes an element with its data.
func (en *Encoder) Encode(e Element) nfnl.Element {
	raw := en.EncodeKey(e)

	keyLen := len(en.buf)
	en.buf = en.appendData(en.buf, e)
	raw.Data = en.buf[keyLen:]
	raw.Comment = e.Label
	raw.HasCounter = e.Set == SetCount && e != FallbackCounter
	return raw
}

// appendKey appends the key of e in the layout of its set. Each field is padded to a multiple of four bytes.
func (en *Encoder) appendKey(b []byte, e Element) []byte {
	switch e.Set {
	case SetService, SetMasquerade:
		b = appendUint32(b, uint32(e.Key.Scope))
		b = en.appendAddr(b, e.Key.Addr)
		b = append(b, byte(e.Key.Protocol), 0, 0, 0)
		return appendPort(b, e.Key.Port)
	case SetSlot:
		b = appendUint32(b, e.Pool)
		return appendUint32(b, e.Slot)
	case SetEndpoint:
		return appendUint32(b, e.Endpoint)
	case SetHairpin: // the same address as source and as destination
		b = en.appendAddr(b, e.Key.Addr)
		return en.appendAddr(b, e.Key.Addr)
	case SetClass:
		return e.Class.appendEncoded(b)
	case SetSourceRanges:
		b = appendUint32(b, e.Pool)
		return en.appendAddr(b, e.Prefix.Addr())
	case SetCount:
		b = appendUint32(b, e.Pool)
		return appendUint32(b, uint32(e.Verdict))
	}
	return en.appendAddr(b, e.Key.Addr)
}

func (en *Encoder) appendData(b []byte, e Element) []byte {
	switch e.Set {
	case SetService:
		b = appendPaddedUint32(b, e.Pool)
		return e.Class.appendEncoded(b)
	case SetSlot:
		return appendPaddedUint32(b, e.Endpoint)
	case SetEndpoint:
		b = en.appendAddr(b, e.Target.Addr())
		return appendPort(b, e.Target.Port())
	}
	return b
}

// Decode is the inverse of Encode. It reports false for an element that Encode cannot have produced, which it detects
// by encoding the result again and comparing the bytes.
func (en *Encoder) Decode(set SetName, raw nfnl.Element) (e Element, ok bool) {
	// The only catch-all element that minato writes to these sets is the fallback counter.
	if raw.CatchAll {
		return FallbackCounter, set == SetCount
	}

	e = Element{Set: set}
	valid := true
	key := fieldReader{family: en.Family, buf: raw.Key}
	data := fieldReader{family: en.Family, buf: raw.Data}
	switch set {
	case SetService:
		e.Key = key.readFrontendKey()
		e.Pool = data.readPaddedUint32()
		e.Class = data.readClass()
		e.Label = raw.Comment
	case SetMasquerade:
		e.Key = key.readFrontendKey()
	case SetSlot:
		e.Pool = key.readUint32()
		e.Slot = key.readUint32()
		e.Endpoint = data.readPaddedUint32()
		valid = e.Slot < MaxSlots
	case SetEndpoint:
		e.Endpoint = key.readUint32()
		addr := data.readAddr()
		e.Target = netip.AddrPortFrom(addr, data.readPort())
	case SetClass:
		e.Class = key.readClass()
		valid = raw.Verdict != nil && raw.Verdict.Chain == e.Class.ChainName()
	// The kernel stores a CIDR as a range: Key has its first address, and KeyEnd its last.
	case SetSourceRanges:
		keyEnd := fieldReader{family: en.Family, buf: raw.KeyEnd}
		keyEnd.readUint32() // skip the pool ID
		e.Pool = key.readUint32()
		e.Prefix = commonPrefix(key.readAddr(), keyEnd.readAddr())
	case SetCount:
		e.Pool = key.readUint32()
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

// AffinityKey returns the key in SetAffinity for a client of a pool.
func (f *Family) AffinityKey(pool uint32, client netip.Addr) []byte {
	return f.appendAddr(appendUint32(nil, pool), client)
}

// AffinityEndpoint returns the endpoint ID stored in an element of SetAffinity.
func (f *Family) AffinityEndpoint(raw nfnl.Element) uint32 {
	data := fieldReader{family: f, buf: raw.Data}
	return data.readPaddedUint32()
}
