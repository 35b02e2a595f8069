//go:build linux

package assign

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// State describes the elements in the maps of one table, and the Services that own them. Only Apply changes elements:
// after the kernel has accepted the same change, or after reading them from the kernel. Frontends are the exception:
// while a Batch is being committed, they are already in their new state.
type State struct {
	is6         bool
	frontends   map[nftables.Key]Frontend
	masqueraded map[nftables.Key]bool
	pools       map[uint32]*pool
	endpoints   map[uint32]packedAddr
	addrs       map[sharedAddr]addrUsage
	classes     map[rules.Class]bool
	services    map[model.ServiceName]*service
	peak        model.PeakSize // of services
	lastIDs
}

// packedAddr is the address and port of an endpoint. Unlike a netip.AddrPort it has no pointer, so the garbage
// collector skips the largest map of a State, and that map is smaller by two fifths.
type packedAddr struct {
	addr [16]byte
	port uint16
}

func (s *State) unpackAddr(p packedAddr) netip.AddrPort {
	addr := netip.AddrFrom16(p.addr)
	if !s.is6 {
		addr = addr.Unmap()
	}
	return netip.AddrPortFrom(addr, p.port)
}

// endpointAddr returns the address and port of the endpoint with an id.
func (s *State) endpointAddr(id uint32) (addr netip.AddrPort, exists bool) {
	if p, exists := s.endpoints[id]; exists {
		return s.unpackAddr(p), true
	}
	return netip.AddrPort{}, false
}

// lastIDs are the last ids that were assigned. An id is not used again before all others were used. Otherwise a remembered
// client, or a packet that is being processed, could reach another Service by an old id. New ids start after the
// highest one in the kernel.
type lastIDs struct{ pool, endpoint uint32 }

// Frontend is the destination of an address and port.
type Frontend struct {
	Pool  uint32
	Class rules.Class
	label string // names the pool in the kernel
}

// pool is a list of endpoints that several frontends share.
type pool struct {
	owner        *service       // nil: the pool belongs to no Service
	frontends    []nftables.Key // frontends that lead to this pool
	slots        []uint32       // the endpoint of each slot; 0: the slot is empty
	sourceRanges map[netip.Prefix]bool
	hasCounter   [rules.NumVerdicts]bool
}

// service has the pools and addresses of one Service. A pool is in it before the kernel has the pool, and until the
// kernel has deleted it.
type service struct {
	name  model.ServiceName
	pools map[nftables.PoolKey]uint32
	addrs []sharedAddr
}

// sharedAddr is an element that several Services may need.
type sharedAddr struct {
	set  rules.SetName
	addr netip.Addr
}

// addrUsage records how many Services need an address, and whether the kernel has it.
type addrUsage struct {
	refCount int
	inKernel bool
}

// NewState returns the State of an empty table. It does not reuse the ids that before has assigned. before may be nil.
func NewState(f *rules.Family, previous *State) *State {
	s := &State{
		is6:         f.Is6,
		frontends:   map[nftables.Key]Frontend{},
		masqueraded: map[nftables.Key]bool{},
		pools:       map[uint32]*pool{},
		endpoints:   map[uint32]packedAddr{},
		addrs:       map[sharedAddr]addrUsage{},
		classes:     map[rules.Class]bool{},
		services:    map[model.ServiceName]*service{},
	}
	if previous != nil {
		s.lastIDs = previous.lastIDs
	}
	return s
}

// Apply adds or deletes an element.
func (s *State) Apply(e rules.Element, del bool) {
	switch e.Set {
	case rules.SetService:
		s.setFrontend(e.Key, Frontend{e.Pool, e.Class, e.Label}, del)
	case rules.SetMasquerade:
		setOrDelete(s.masqueraded, e.Key, true, del)
	case rules.SetEndpoint:
		setOrDelete(s.endpoints, e.Endpoint, packedAddr{e.Target.Addr().As16(), e.Target.Port()}, del)
		s.lastIDs.endpoint = max(s.lastIDs.endpoint, e.Endpoint)
	case rules.SetClass:
		setOrDelete(s.classes, e.Class, true, del)
	case rules.SetSlot, rules.SetSourceRanges, rules.SetCount:
		s.editPool(e.Pool, func(p *pool) { p.applyElement(e, del) })
	default:
		a := sharedAddr{e.Set, e.Key.Addr}
		s.setAddrUsage(a, addrUsage{s.addrs[a].refCount, !del})
	}
}

func (s *State) shrinkMaps() {
	if s.peak.ShouldShrink(len(s.services)) {
		model.ShrinkMap(&s.frontends)
		model.ShrinkMap(&s.masqueraded)
		model.ShrinkMap(&s.pools)
		model.ShrinkMap(&s.endpoints)
		model.ShrinkMap(&s.addrs)
		model.ShrinkMap(&s.services)
	}
}

func setOrDelete[K comparable, V any](m map[K]V, k K, v V, del bool) {
	if del {
		delete(m, k)
	} else {
		m[k] = v
	}
}

func (s *State) setAddrUsage(a sharedAddr, usage addrUsage) {
	setOrDelete(s.addrs, a, usage, usage == addrUsage{})
}

func (s *State) setFrontend(k nftables.Key, f Frontend, del bool) {
	if now, ok := s.frontends[k]; ok && (del || now.Pool != f.Pool) {
		s.editPool(now.Pool, func(p *pool) {
			p.frontends = slices.DeleteFunc(p.frontends, func(x nftables.Key) bool { return x == k })
		})
	}
	if now, ok := s.frontends[k]; !del && (!ok || now.Pool != f.Pool) {
		s.editPool(f.Pool, func(p *pool) { p.frontends = append(p.frontends, k) })
	}
	setOrDelete(s.frontends, k, f, del)
}

// editPool changes a pool. It creates the pool with its first element, and deletes it after the last one.
func (s *State) editPool(id uint32, edit func(*pool)) {
	p := s.pools[id]
	if p == nil {
		p = &pool{}
		s.pools[id] = p
		s.lastIDs.pool = max(s.lastIDs.pool, id)
	}
	edit(p)
	if p.owner == nil && len(p.frontends)+len(p.slots)+len(p.sourceRanges) == 0 && p.hasCounter == [rules.NumVerdicts]bool{} {
		delete(s.pools, id)
	}
}

// poolByID returns the pool with an id, never nil. Callers must not modify it.
func (s *State) poolByID(id uint32) *pool {
	if p := s.pools[id]; p != nil {
		return p
	}
	return &pool{}
}

func (p *pool) applyElement(e rules.Element, del bool) {
	switch e.Set {
	case rules.SetSourceRanges:
		if p.sourceRanges == nil {
			p.sourceRanges = map[netip.Prefix]bool{}
		}
		setOrDelete(p.sourceRanges, e.Prefix, true, del)
	case rules.SetCount:
		p.hasCounter[e.Verdict] = !del
	case rules.SetSlot:
		for int(e.Slot) >= len(p.slots) {
			p.slots = append(p.slots, 0)
		}
		p.slots[e.Slot] = e.Endpoint
		if del {
			p.slots[e.Slot] = 0
		}
		for len(p.slots) > 0 && p.slots[len(p.slots)-1] == 0 {
			p.slots = p.slots[:len(p.slots)-1]
		}
	}
}

// AddStaticElements adds the elements that are installed together with the rules.
func (s *State) AddStaticElements() {
	s.classes[rules.RejectClass], s.classes[rules.DropClass] = true, true
	s.Apply(rules.FallbackCounter, false)
}

// HasStaticElements reports whether all elements exist that are installed together with the rules.
func (s *State) HasStaticElements() bool {
	return s.classes[rules.RejectClass] && s.classes[rules.DropClass] &&
		s.poolByID(rules.FallbackCounter.Pool).hasCounter[rules.FallbackCounter.Verdict]
}

// ReserveEndpointID records that clients may be remembered for an endpoint, so that no other endpoint gets its id.
func (s *State) ReserveEndpointID(endpoint uint32) {
	s.lastIDs.endpoint = max(s.lastIDs.endpoint, endpoint)
}

// ForEachElement calls yield for each element of one set, in any order.
func (s *State) ForEachElement(set rules.SetName, yield func(rules.Element)) {
	switch set {
	case rules.SetService:
		for k, f := range s.frontends {
			yield(f.toElement(k))
		}
	case rules.SetMasquerade:
		for k := range s.masqueraded {
			yield(rules.Element{Set: set, Key: k})
		}
	case rules.SetEndpoint:
		for id, t := range s.endpoints {
			yield(rules.Element{Set: set, Endpoint: id, Target: s.unpackAddr(t)})
		}
	case rules.SetClass:
		for c := range s.classes {
			yield(rules.Element{Set: set, Class: c})
		}
	case rules.SetSlot, rules.SetSourceRanges, rules.SetCount:
		for id, p := range s.pools {
			p.forEachElement(id, set, yield)
		}
	default:
		for a, h := range s.addrs {
			if a.set == set && h.inKernel {
				yield(a.toElement())
			}
		}
	}
}

// forEachElement calls yield for each element that the pool with this id has in a set.
func (p *pool) forEachElement(id uint32, set rules.SetName, yield func(rules.Element)) {
	switch set {
	case rules.SetSlot:
		for i, ep := range p.slots {
			if ep != 0 {
				yield(rules.Element{Set: set, Pool: id, Slot: uint32(i), Endpoint: ep})
			}
		}
	case rules.SetSourceRanges:
		for prefix := range p.sourceRanges {
			yield(rules.Element{Set: set, Pool: id, Prefix: prefix})
		}
	case rules.SetCount:
		for v, has := range p.hasCounter {
			if has {
				yield(rules.Element{Set: set, Pool: id, Verdict: model.Verdict(v)})
			}
		}
	}
}

func (f Frontend) toElement(k nftables.Key) rules.Element {
	return rules.Element{Set: rules.SetService, Key: k, Pool: f.Pool, Class: f.Class, Label: f.label}
}

func (a sharedAddr) toElement() rules.Element {
	return rules.Element{Set: a.set, Key: nftables.Key{Addr: a.addr}}
}
