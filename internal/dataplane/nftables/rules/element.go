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
func (c *Encoder) EncodeKey(e Element) nfnl.Element {
	if e == FallbackCounter {
		return nfnl.Element{CatchAll: true}
	}
	c.buf = c.appendKey(c.buf[:0], e)
	n := nfnl.Element{Key: c.buf}
	if e.Set == SetSourceRanges {
		_, last := bounds(e.Prefix)
		n.KeyEnd = c.addr(number(nil, e.Pool), last)
	}
	return n
}

// Encode encodes an element with its data.
func (c *Encoder) Encode(e Element) nfnl.Element {
	n := c.EncodeKey(e)
	keyLen := len(c.buf)
	c.buf = c.appendData(c.buf, e)
	n.Data = c.buf[keyLen:]
	n.Comment = e.Label
	n.HasCounter = e.Set == SetCount && e != FallbackCounter
	return n
}

func (c *Encoder) appendKey(b []byte, e Element) []byte {
	switch e.Set {
	case SetService, SetMasquerade:
		b = c.addr(number(b, uint32(e.Key.Scope)), e.Key.Addr)
		return port(append(b, byte(e.Key.Protocol), 0, 0, 0), e.Key.Port)
	case SetSlot:
		return number(number(b, e.Pool), e.Slot)
	case SetEndpoint:
		return number(b, e.Endpoint)
	case SetHairpin:
		return c.addr(c.addr(b, e.Key.Addr), e.Key.Addr)
	case SetClass:
		return e.Class.words(b)
	case SetSourceRanges:
		return c.addr(number(b, e.Pool), e.Prefix.Addr())
	case SetCount:
		return number(number(b, e.Pool), uint32(e.Verdict))
	}
	return c.addr(b, e.Key.Addr)
}

func (c *Encoder) appendData(b []byte, e Element) []byte {
	switch e.Set {
	case SetService:
		return e.Class.words(number(number(b, 0), e.Pool))
	case SetSlot:
		return number(number(b, 0), e.Endpoint)
	case SetEndpoint:
		return port(c.addr(b, e.Target.Addr()), e.Target.Port())
	}
	return b
}

// Decode is the reverse of Whole. It reports false for an element that Whole cannot have written. Such an element
// differs after it was decoded and encoded again.
func (c *Encoder) Decode(set SetName, n nfnl.Element) (e Element, ok bool) {
	if n.CatchAll {
		return FallbackCounter, set == SetCount
	}

	e = Element{Set: set}
	ok = true
	k, d := reader{c.Family, n.Key}, reader{c.Family, n.Data}
	switch set {
	case SetService:
		e.Key = k.frontend()
		d.number()
		e.Pool, e.Class, e.Label = d.number(), d.class(), n.Comment
	case SetMasquerade:
		e.Key = k.frontend()
	case SetSlot:
		e.Pool, e.Slot = k.number(), k.number()
		d.number()
		e.Endpoint = d.number()
		ok = e.Slot < MaxSlots
	case SetEndpoint:
		e.Endpoint = k.number()
		addr := d.addr()
		e.Target = netip.AddrPortFrom(addr, d.port())
	case SetClass:
		e.Class = k.class()
		ok = n.Verdict != nil && n.Verdict.Chain == e.Class.ChainName()
	case SetSourceRanges:
		end := reader{c.Family, n.KeyEnd}
		end.number()
		e.Pool, e.Prefix = k.number(), prefixOf(k.addr(), end.addr())
	case SetCount:
		e.Pool, e.Verdict = k.number(), model.Verdict(k.number())
		ok = e.Verdict < NumVerdicts
	default:
		e.Key.Addr = k.addr()
	}

	same := c.Encode(e)
	return e, ok && bytes.Equal(same.Key, n.Key) && bytes.Equal(same.KeyEnd, n.KeyEnd) && bytes.Equal(same.Data, n.Data)
}

// AffinityKey returns the key of a pool's client in set aff.
func (f *Family) AffinityKey(pool uint32, client netip.Addr) []byte {
	return f.addr(number(nil, pool), client)
}

// AffinityEndpoint returns the endpoint that an element of aff remembers.
func (f *Family) AffinityEndpoint(n nfnl.Element) uint32 {
	d := reader{f, n.Data}
	d.number()
	return d.number()
}

// NodeElements returns the complete contents of NodeSets.
func (f *Family) NodeElements(p nftables.NodePlan, serviceCIDRs []netip.Prefix) map[SetName][]nfnl.Element {
	inside := number(number(nil, 0), uint32(model.Inside))
	outside := number(number(nil, 0), uint32(model.Outside))
	scope := []nfnl.Element{{CatchAll: true, Data: outside}}
	scope = append(scope, f.intervals(p.InsideCIDRs, inside)...)
	out := map[SetName][]nfnl.Element{
		SetScope:         scope,
		SetLink:          linkScopes(p.PodInterfaces),
		SetNode:          nil,
		SetCombinedScope: {{CatchAll: true, Data: inside}, {Key: outside, Data: outside}},
		SetServiceCIDRs:  f.intervals(serviceCIDRs, nil),
		SetNodePorts:     f.intervals(p.NodePortCIDRs, nil),
	}

	source := p.Source4
	if f.Is6 {
		source = p.Source6
	}

	for _, key := range []uint32{nodeAddress, nodeInside} {
		if source.IsValid() && (key == nodeAddress || p.UseSourceForInside) {
			out[SetNode] = append(out[SetNode], nfnl.Element{Key: number(nil, key), Data: f.addr(nil, source)})
		}
	}
	return out
}

// linkScopes returns the elements of SetLink. Packets that start on the node have a link with an empty name.
func linkScopes(pods model.InterfaceMatcher) []nfnl.Element {
	out := []nfnl.Element{{CatchAll: true, Data: number(nil, uint32(model.Outside))}}
	add := func(name string, last int) { // names that are equal up to the byte last
		after := nfnl.InterfaceName(name)
		after[last]++
		out = append(out, nfnl.Element{Key: nfnl.InterfaceName(name), Data: number(nil, uint32(model.Inside))},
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

// intervals converts the prefixes of the family into elements: for each range its first address, and the first address
// after it. It joins adjacent ranges, because the kernel refuses the same address twice.
func (f *Family) intervals(in []netip.Prefix, data []byte) (out []nfnl.Element) {
	type span struct{ first, after netip.Addr } // after is invalid if the range ends with the last address of all
	var spans []span
	for _, p := range in {
		if p.Addr().Is6() == f.Is6 {
			first, last := bounds(p)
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
		out = append(out, nfnl.Element{Key: f.addr(nil, s.first), Data: data})
		if s.after.IsValid() {
			out = append(out, nfnl.Element{Key: f.addr(nil, s.after), IntervalEnd: true})
		}
	}
	return out
}
