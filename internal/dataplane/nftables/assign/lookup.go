//go:build linux

package assign

import (
	"iter"
	"maps"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// Frontend returns the pool and class of the frontend with key k, and the Service that owns it.
func (s *State) Frontend(k nftables.Key) (f Frontend, owner model.ServiceName, ok bool) {
	f, ok = s.frontends[k]
	return f, s.poolByID(f.PoolID).ownerName(), ok
}

// ownerName returns the name of the Service that owns the pool, or the zero name if it has no owner.
func (p *pool) ownerName() model.ServiceName {
	if p.owner == nil {
		return model.ServiceName{}
	}
	return p.owner.name
}

// Frontends iterates over all frontends, in any order.
func (s *State) Frontends() iter.Seq2[nftables.Key, Frontend] { return maps.All(s.frontends) }

// Masquerades reports whether connections to the frontend with key k are masqueraded.
func (s *State) Masquerades(k nftables.Key) bool { return s.masqueraded[k] }

// Endpoints iterates over the slots of a pool in order, and yields the ID and address of each slot's endpoint.
func (s *State) Endpoints(pool uint32) iter.Seq2[uint32, netip.AddrPort] {
	return func(yield func(uint32, netip.AddrPort) bool) {
		for _, id := range s.poolByID(pool).slots {
			addr, _ := s.endpointAddr(id)
			if !yield(id, addr) {
				return
			}
		}
	}
}

// SourceRanges returns the client CIDRs that a pool admits, sorted. They apply only to frontends with source ranges.
func (s *State) SourceRanges(pool uint32) []netip.Prefix {
	return slices.SortedFunc(maps.Keys(s.poolByID(pool).sourceRanges), netip.Prefix.Compare)
}

// Pools returns the IDs of a Service's pools.
func (s *State) Pools(name model.ServiceName) map[nftables.PoolKey]uint32 {
	if svc := s.services[name]; svc != nil {
		return svc.pools
	}
	return nil
}

// Services iterates over the Services that have pools or addresses.
func (s *State) Services() iter.Seq[model.ServiceName] { return maps.Keys(s.services) }

// IsClusterIP reports whether addr is programmed as a ClusterIP, whose unused ports refuse connections.
func (s *State) IsClusterIP(addr netip.Addr) bool {
	return s.addrs[addrElement{set: rules.ClusterIPSet, addr: addr}].inKernel
}

// Len returns the number of elements in the set of frontends, masqueraded frontends, endpoints or classes. It returns 0
// for any other set.
func (s *State) Len(set rules.SetName) int {
	switch set {
	case rules.FrontendMap:
		return len(s.frontends)
	case rules.MasqueradeSet:
		return len(s.masqueraded)
	case rules.EndpointAddrMap:
		return len(s.endpoints)
	case rules.ClassChainMap:
		return len(s.classes)
	}
	return 0
}

// OwnerLookup returns a function that finds the Service that owns a frontend, slot or endpoint element. For other
// elements, such as those that several Services share, that function returns the zero name.
func (s *State) OwnerLookup() func(rules.Element) model.ServiceName {
	poolsByEndpoint := map[uint32]*pool{}
	for _, p := range s.pools {
		for _, ep := range p.slots {
			poolsByEndpoint[ep] = p
		}
	}

	return func(e rules.Element) (owner model.ServiceName) {
		switch e.Set {
		case rules.FrontendMap, rules.MasqueradeSet:
			_, owner, _ = s.Frontend(e.Key)
		case rules.PoolSlotMap:
			owner = s.poolByID(e.PoolID).ownerName()
		case rules.EndpointAddrMap:
			if p := poolsByEndpoint[e.EndpointID]; p != nil {
				owner = p.ownerName()
			}
		}
		return owner
	}
}
