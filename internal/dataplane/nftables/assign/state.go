//go:build linux

package assign

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// State mirrors the elements of one nftables table, and records which Service owns each of them. Elements change only
// through Apply, after the kernel has accepted the same change or after they were read from the kernel. Frontends are
// the exception: a Batch updates them before it is committed.
type State struct {
	is6              bool
	frontends        map[nftables.Key]Frontend
	masqueraded      map[nftables.Key]bool
	pools            map[uint32]*pool      // by pool ID
	endpoints        map[uint32]packedAddr // by endpoint ID
	addrs            map[addrElement]addrUsage
	classes          map[rules.Class]bool
	services         map[model.ServiceName]*service
	peakServiceCount model.PeakSize // highest number of Services since the maps were last shrunk
	lastAllocatedIDs
}

// packedAddr is the address and port of an endpoint. Unlike netip.AddrPort it contains no pointer, so the garbage
// collector does not scan the large map State.endpoints. It also makes that map 40% smaller.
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

func (s *State) endpointAddr(id uint32) (addr netip.AddrPort, exists bool) {
	if p, exists := s.endpoints[id]; exists {
		return s.unpackAddr(p), true
	}
	return netip.AddrPort{}, false
}

// lastAllocatedIDs holds the most recently allocated pool ID and endpoint ID. Allocation continues after the highest ID
// in the kernel, and reuses an ID only after all others were used. Otherwise a session affinity entry or a packet in
// flight could reach another Service through an old ID.
type lastAllocatedIDs struct{ pool, endpoint uint32 }

// Frontend is the pool and class that serve an address and port.
type Frontend struct {
	PoolID    uint32
	Class     rules.Class
	poolLabel string // the element's comment, which identifies the pool after a restart
}

// pool is a list of endpoints that several frontends share.
type pool struct {
	owner        *service       // nil if the pool belongs to no Service
	frontends    []nftables.Key // frontends that point to this pool
	slots        []uint32       // endpoint ID in each slot; 0 if the slot is empty
	sourceRanges map[netip.Prefix]bool
	hasCounter   [rules.NumVerdicts]bool // indexed by model.Verdict
}

// service lists the pools and addresses of one Service. A pool is listed before the kernel has it, and stays listed
// until the kernel has deleted it.
type service struct {
	name  model.ServiceName
	pools map[nftables.PoolKey]uint32
	addrs []addrElement
}

// addrElement is an element of one of the address sets, such as a ClusterIP. Several Services may need the same one.
type addrElement struct {
	set  rules.SetName
	addr netip.Addr
}

// addrUsage records how many Services need a addrElement, and whether the kernel has it.
type addrUsage struct {
	refCount int
	inKernel bool
}

// NewState returns the State of an empty table. If previous is not nil, ID allocation continues where it stopped.
func NewState(f *rules.Family, previous *State) *State {
	s := &State{
		is6:         f.Is6,
		frontends:   map[nftables.Key]Frontend{},
		masqueraded: map[nftables.Key]bool{},
		pools:       map[uint32]*pool{},
		endpoints:   map[uint32]packedAddr{},
		addrs:       map[addrElement]addrUsage{},
		classes:     map[rules.Class]bool{},
		services:    map[model.ServiceName]*service{},
	}
	if previous != nil {
		s.lastAllocatedIDs = previous.lastAllocatedIDs
	}
	return s
}

// Add records that the kernel has an element.
func (s *State) Add(e rules.Element) { s.Apply(e, false) }

// Delete records that the kernel no longer has an element.
func (s *State) Delete(e rules.Element) { s.Apply(e, true) }

// Apply adds an element to the State, or deletes it if del is true.
func (s *State) Apply(e rules.Element, del bool) {
	switch e.Set {
	case rules.FrontendMap:
		s.setFrontend(e.Key, Frontend{PoolID: e.PoolID, Class: e.Class, poolLabel: e.PoolLabel}, del)
	case rules.MasqueradeSet:
		setOrDelete(s.masqueraded, e.Key, true, del)
	case rules.EndpointAddrMap:
		target := packedAddr{addr: e.EndpointAddr.Addr().As16(), port: e.EndpointAddr.Port()}
		setOrDelete(s.endpoints, e.EndpointID, target, del)
		s.lastAllocatedIDs.endpoint = max(s.lastAllocatedIDs.endpoint, e.EndpointID)
	case rules.ClassChainMap:
		setOrDelete(s.classes, e.Class, true, del)
	case rules.PoolSlotMap, rules.SourceRangeSet, rules.PoolCounterSet:
		s.editPool(e.PoolID, func(p *pool) { p.applyElement(e, del) })
	default: // a set that holds only addresses, such as the ClusterIPs
		addr := addrElement{set: e.Set, addr: e.Key.Addr}
		s.setAddrUsage(addr, addrUsage{refCount: s.addrs[addr].refCount, inKernel: !del})
	}
}

// shrinkMaps releases the memory of the maps once the number of Services has fallen far below its peak.
func (s *State) shrinkMaps() {
	if !s.peakServiceCount.ShouldShrink(len(s.services)) {
		return
	}

	model.ShrinkMap(&s.frontends)
	model.ShrinkMap(&s.masqueraded)
	model.ShrinkMap(&s.pools)
	model.ShrinkMap(&s.endpoints)
	model.ShrinkMap(&s.addrs)
	model.ShrinkMap(&s.services)
}

func setOrDelete[K comparable, V any](m map[K]V, k K, v V, del bool) {
	if del {
		delete(m, k)
	} else {
		m[k] = v
	}
}

// setAddrUsage stores the usage of an address. It forgets an address that is neither needed nor in the kernel.
func (s *State) setAddrUsage(addr addrElement, usage addrUsage) {
	unused := usage == addrUsage{}
	setOrDelete(s.addrs, addr, usage, unused)
}

// setFrontend stores or deletes a frontend, and updates the frontend lists of its old and new pool.
func (s *State) setFrontend(key nftables.Key, frontend Frontend, del bool) {
	old, existed := s.frontends[key]
	poolChanged := old.PoolID != frontend.PoolID

	if existed && (del || poolChanged) {
		s.editPool(old.PoolID, func(p *pool) {
			p.frontends = slices.DeleteFunc(p.frontends, func(k nftables.Key) bool { return k == key })
		})
	}
	if !del && (!existed || poolChanged) {
		s.editPool(frontend.PoolID, func(p *pool) { p.frontends = append(p.frontends, key) })
	}

	setOrDelete(s.frontends, key, frontend, del)
}

// editPool calls edit on the pool with the given ID. It creates the pool if necessary, and deletes it if it is unused
// afterwards.
func (s *State) editPool(id uint32, edit func(*pool)) {
	p := s.pools[id]
	if p == nil {
		p = &pool{}
		s.pools[id] = p
		s.lastAllocatedIDs.pool = max(s.lastAllocatedIDs.pool, id)
	}

	edit(p)
	if p.isUnused() {
		delete(s.pools, id)
	}
}

func (p *pool) isUnused() bool {
	return p.owner == nil &&
		len(p.frontends)+len(p.slots)+len(p.sourceRanges) == 0 &&
		p.hasCounter == [rules.NumVerdicts]bool{}
}

// poolByID returns the pool with the given ID, or an empty pool if there is none. Callers must not modify it.
func (s *State) poolByID(id uint32) *pool {
	if p := s.pools[id]; p != nil {
		return p
	}
	return &pool{}
}

// applyElement adds or deletes a source range, a counter or a slot of the pool.
func (p *pool) applyElement(e rules.Element, del bool) {
	switch e.Set {
	case rules.SourceRangeSet:
		if p.sourceRanges == nil {
			p.sourceRanges = map[netip.Prefix]bool{}
		}
		setOrDelete(p.sourceRanges, e.Prefix, true, del)
	case rules.PoolCounterSet:
		p.hasCounter[e.Verdict] = !del
	case rules.PoolSlotMap:
		for int(e.Slot) >= len(p.slots) {
			p.slots = append(p.slots, 0)
		}
		p.slots[e.Slot] = e.EndpointID
		if del {
			p.slots[e.Slot] = 0
		}

		for len(p.slots) > 0 && p.slots[len(p.slots)-1] == 0 {
			p.slots = p.slots[:len(p.slots)-1]
		}
	}
}

// AddStaticElements records the elements that are installed together with the rules.
func (s *State) AddStaticElements() {
	s.classes[rules.RejectClass] = true
	s.classes[rules.DropClass] = true
	s.Add(rules.FallbackCounter)
}

// HasStaticElements reports whether the State has all elements that are installed together with the rules.
func (s *State) HasStaticElements() bool {
	return s.classes[rules.RejectClass] && s.classes[rules.DropClass] &&
		s.poolByID(rules.FallbackCounter.PoolID).hasCounter[rules.FallbackCounter.Verdict]
}

// ReserveEndpointID keeps an ID from being allocated, because session affinity entries may still refer to it.
func (s *State) ReserveEndpointID(endpoint uint32) {
	s.lastAllocatedIDs.endpoint = max(s.lastAllocatedIDs.endpoint, endpoint)
}

// ForEachElement calls yield for each element of one set, in any order.
func (s *State) ForEachElement(set rules.SetName, yield func(rules.Element)) {
	switch set {
	case rules.FrontendMap:
		for k, f := range s.frontends {
			yield(f.toElement(k))
		}
	case rules.MasqueradeSet:
		for k := range s.masqueraded {
			yield(rules.Element{Set: set, Key: k})
		}
	case rules.EndpointAddrMap:
		for id, target := range s.endpoints {
			yield(rules.Element{Set: set, EndpointID: id, EndpointAddr: s.unpackAddr(target)})
		}
	case rules.ClassChainMap:
		for c := range s.classes {
			yield(rules.Element{Set: set, Class: c})
		}
	case rules.PoolSlotMap, rules.SourceRangeSet, rules.PoolCounterSet:
		for id, p := range s.pools {
			p.forEachElement(id, set, yield)
		}
	default: // a set that holds only addresses, such as the ClusterIPs
		for addr, usage := range s.addrs {
			if addr.set == set && usage.inKernel {
				yield(addr.toElement())
			}
		}
	}
}

// forEachElement calls yield for each of the pool's elements in one set. id is the pool's own ID.
func (p *pool) forEachElement(id uint32, set rules.SetName, yield func(rules.Element)) {
	switch set {
	case rules.PoolSlotMap:
		for i, ep := range p.slots {
			if ep != 0 {
				yield(rules.Element{Set: set, PoolID: id, Slot: uint32(i), EndpointID: ep})
			}
		}
	case rules.SourceRangeSet:
		for prefix := range p.sourceRanges {
			yield(rules.Element{Set: set, PoolID: id, Prefix: prefix})
		}
	case rules.PoolCounterSet:
		for v, has := range p.hasCounter {
			if has {
				yield(rules.Element{Set: set, PoolID: id, Verdict: model.Verdict(v)})
			}
		}
	}
}

func (f Frontend) toElement(k nftables.Key) rules.Element {
	return rules.Element{Set: rules.FrontendMap, Key: k, PoolID: f.PoolID, Class: f.Class, PoolLabel: f.poolLabel}
}

func (a addrElement) toElement() rules.Element {
	return rules.Element{Set: a.set, Key: nftables.Key{Addr: a.addr}}
}
