//go:build linux

package rules

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Element is one element of one of the maps, in decoded form. The set determines which fields are used.
type Element struct {
	Set      SetName
	Key      nftables.Key   // key of svc and masq; hairpin, vip, lb and pass use only its Addr
	Pool     uint32         // data of svc, key of slot, allow and count; 0 in count: for pools without a counter
	Prefix   netip.Prefix   // key of allow
	Slot     uint32         // key of slot
	Endpoint uint32         // data of slot, key of ep
	Target   netip.AddrPort // data of ep
	Class    Class          // data of svc, key of class
	Verdict  model.Verdict  // key of count
	Label    string         // comment of svc: names the pool and its Service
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

// Encoder encodes elements for the kernel, one after another. An encoded element is valid until the next one.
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

func (en *Encoder) appendKey(b []byte, e Element) []byte {
	switch e.Set {
	case SetService, SetMasquerade:
		b = en.appendAddr(appendUint32(b, uint32(e.Key.Scope)), e.Key.Addr)
		return appendPort(append(b, byte(e.Key.Protocol), 0, 0, 0), e.Key.Port)
	case SetSlot:
		return appendUint32(appendUint32(b, e.Pool), e.Slot)
	case SetEndpoint:
		return appendUint32(b, e.Endpoint)
	case SetHairpin:
		return en.appendAddr(en.appendAddr(b, e.Key.Addr), e.Key.Addr)
	case SetClass:
		return e.Class.appendWords(b)
	case SetSourceRanges:
		return en.appendAddr(appendUint32(b, e.Pool), e.Prefix.Addr())
	case SetCount:
		return appendUint32(appendUint32(b, e.Pool), uint32(e.Verdict))
	}
	return en.appendAddr(b, e.Key.Addr)
}

func (en *Encoder) appendData(b []byte, e Element) []byte {
	switch e.Set {
	case SetService:
		return e.Class.appendWords(appendUint32(appendUint32(b, 0), e.Pool))
	case SetSlot:
		return appendUint32(appendUint32(b, 0), e.Endpoint)
	case SetEndpoint:
		return appendPort(en.appendAddr(b, e.Target.Addr()), e.Target.Port())
	}
	return b
}

// Decode is the reverse of Whole. It reports false for an element that Whole cannot have written. Such an element
// differs after it was decoded and encoded again.
func (en *Encoder) Decode(set SetName, raw nfnl.Element) (e Element, ok bool) {
	if raw.CatchAll {
		return FallbackCounter, set == SetCount
	}

	e = Element{Set: set}
	ok = true
	k, d := fieldReader{en.Family, raw.Key}, fieldReader{en.Family, raw.Data}
	switch set {
	case SetService:
		e.Key = k.readFrontendKey()
		d.readUint32()
		e.Pool, e.Class, e.Label = d.readUint32(), d.readClass(), raw.Comment
	case SetMasquerade:
		e.Key = k.readFrontendKey()
	case SetSlot:
		e.Pool, e.Slot = k.readUint32(), k.readUint32()
		d.readUint32()
		e.Endpoint = d.readUint32()
		ok = e.Slot < MaxSlots
	case SetEndpoint:
		e.Endpoint = k.readUint32()
		addr := d.readAddr()
		e.Target = netip.AddrPortFrom(addr, d.readPort())
	case SetClass:
		e.Class = k.readClass()
		ok = raw.Verdict != nil && raw.Verdict.Chain == e.Class.ChainName()
	case SetSourceRanges:
		end := fieldReader{en.Family, raw.KeyEnd}
		end.readUint32()
		e.Pool, e.Prefix = k.readUint32(), commonPrefix(k.readAddr(), end.readAddr())
	case SetCount:
		e.Pool, e.Verdict = k.readUint32(), model.Verdict(k.readUint32())
		ok = e.Verdict < NumVerdicts
	default:
		e.Key.Addr = k.readAddr()
	}

	same := en.Encode(e)
	return e, ok && bytes.Equal(same.Key, raw.Key) && bytes.Equal(same.KeyEnd, raw.KeyEnd) && bytes.Equal(same.Data, raw.Data)
}

// AffinityKey returns the key of a pool's client in set aff.
func (f *Family) AffinityKey(pool uint32, client netip.Addr) []byte {
	return f.appendAddr(appendUint32(nil, pool), client)
}

// AffinityEndpoint returns the endpoint that an element of aff remembers.
func (f *Family) AffinityEndpoint(raw nfnl.Element) uint32 {
	data := fieldReader{f, raw.Data}
	data.readUint32()
	return data.readUint32()
}

// NodeElements returns the complete contents of NodeSets.
func (f *Family) NodeElements(plan nftables.NodePlan, serviceCIDRs []netip.Prefix) map[SetName][]nfnl.Element {
	inside := appendUint32(appendUint32(nil, 0), uint32(model.Inside))
	outside := appendUint32(appendUint32(nil, 0), uint32(model.Outside))
	scope := []nfnl.Element{{CatchAll: true, Data: outside}}
	scope = append(scope, f.intervalElements(plan.InsideCIDRs, inside)...)
	elements := map[SetName][]nfnl.Element{
		SetScope:         scope,
		SetLink:          interfaceScopeElements(plan.PodInterfaces),
		SetNode:          nil,
		SetCombinedScope: {{CatchAll: true, Data: inside}, {Key: outside, Data: outside}},
		SetServiceCIDRs:  f.intervalElements(serviceCIDRs, nil),
		SetNodePorts:     f.intervalElements(plan.NodePortCIDRs, nil),
	}

	source := plan.Source4
	if f.Is6 {
		source = plan.Source6
	}

	for _, key := range []uint32{nodeKeyAddress, nodeKeyInside} {
		if source.IsValid() && (key == nodeKeyAddress || plan.UseSourceForInside) {
			elements[SetNode] = append(elements[SetNode], nfnl.Element{Key: appendUint32(nil, key), Data: f.appendAddr(nil, source)})
		}
	}
	return elements
}

// interfaceScopeElements returns the elements of SetLink. Packets that start on the node have a link with an empty name.
func interfaceScopeElements(pods model.InterfaceMatcher) []nfnl.Element {
	out := []nfnl.Element{{CatchAll: true, Data: appendUint32(nil, uint32(model.Outside))}}
	add := func(name string, last int) { // names that are equal up to the byte last
		after := nfnl.InterfaceName(name)
		after[last]++
		out = append(out, nfnl.Element{Key: nfnl.InterfaceName(name), Data: appendUint32(nil, uint32(model.Inside))},
			nfnl.Element{Key: after, IntervalEnd: true})
	}

	add("", nfnl.InterfaceNameSize-1)
	switch {
	case pods.Name == "":
	case pods.Prefix:
		add(pods.Name, len(pods.Name)-1)
	default:
		add(pods.Name, nfnl.InterfaceNameSize-1)
	}
	return out
}

// intervalElements converts the prefixes of the family into elements: for each range its first address, and the first address
// after it. It joins adjacent ranges, because the kernel refuses the same address twice.
func (f *Family) intervalElements(in []netip.Prefix, data []byte) (out []nfnl.Element) {
	type span struct{ first, after netip.Addr } // after is invalid if the range ends with the last address of all
	var spans []span
	for _, p := range in {
		if p.Addr().Is6() == f.Is6 {
			first, last := prefixBounds(p)
			spans = append(spans, span{first, last.Next()})
		}
	}

	slices.SortFunc(spans, func(a, b span) int { return a.first.Compare(b.first) })
	var joined []span
	for _, s := range spans {
		if n := len(joined); n > 0 && (!joined[n-1].after.IsValid() || s.first.Compare(joined[n-1].after) <= 0) {
			if last := &joined[n-1]; last.after.IsValid() && (!s.after.IsValid() || s.after.Compare(last.after) > 0) {
				last.after = s.after
			}
			continue
		}
		joined = append(joined, s)
	}

	for _, s := range joined {
		out = append(out, nfnl.Element{Key: f.appendAddr(nil, s.first), Data: data})
		if s.after.IsValid() {
			out = append(out, nfnl.Element{Key: f.appendAddr(nil, s.after), IntervalEnd: true})
		}
	}
	return out
}
