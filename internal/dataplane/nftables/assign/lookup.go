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

// Frontend returns the pool and class of an address and port, and the Service that owns it.
func (s *State) Frontend(k nftables.Key) (f Frontend, owner model.ServiceName, ok bool) {
	f, ok = s.frontends[k]
	return f, s.poolByID(f.Pool).ownerName(), ok
}

func (p *pool) ownerName() model.ServiceName {
	if p.owner == nil {
		return model.ServiceName{}
	}
	return p.owner.name
}

// Frontends returns all frontends.
func (s *State) Frontends() iter.Seq2[nftables.Key, Frontend] { return maps.All(s.frontends) }

// Masquerades reports whether connections to a frontend get the node's own address as their source.
func (s *State) Masquerades(k nftables.Key) bool { return s.masqueraded[k] }

// Endpoints returns the endpoints of a pool with their ids, in the order of their slots.
func (s *State) Endpoints(pool uint32) iter.Seq2[uint32, netip.AddrPort] {
	return func(yield func(uint32, netip.AddrPort) bool) {
		for _, ep := range s.poolByID(pool).slots {
			if addr, _ := s.endpointAddr(ep); !yield(ep, addr) {
				return
			}
		}
	}
}

// SourceRanges returns the client ranges of a pool's guarded frontends, sorted.
func (s *State) SourceRanges(pool uint32) []netip.Prefix {
	return slices.SortedFunc(maps.Keys(s.poolByID(pool).sourceRanges), netip.Prefix.Compare)
}

// Pools returns the pools of a Service.
func (s *State) Pools(name model.ServiceName) map[nftables.PoolKey]uint32 {
	if svc := s.services[name]; svc != nil {
		return svc.pools
	}
	return nil
}

// Services returns all Services that have pools or addresses.
func (s *State) Services() iter.Seq[model.ServiceName] { return maps.Keys(s.services) }

// IsClusterIP reports whether an address is a ClusterIP, whose unused ports are refused.
func (s *State) IsClusterIP(a netip.Addr) bool { return s.addrs[sharedAddr{rules.SetVIP, a}].inKernel }

// Len returns the number of elements of a set. It does not support the sets of pools and addresses.
func (s *State) Len(set rules.SetName) int {
	return map[rules.SetName]int{
		rules.SetService:    len(s.frontends),
		rules.SetMasquerade: len(s.masqueraded),
		rules.SetEndpoint:   len(s.endpoints),
		rules.SetClass:      len(s.classes),
	}[set]
}

// OwnerLookup returns a function that finds the Service to which an element belongs. It finds none for elements that
// several Services share.
func (s *State) OwnerLookup() func(rules.Element) model.ServiceName {
	poolsByEndpoint := map[uint32]*pool{}
	for _, p := range s.pools {
		for _, ep := range p.slots {
			poolsByEndpoint[ep] = p
		}
	}

	return func(e rules.Element) (owner model.ServiceName) {
		switch e.Set {
		case rules.SetService, rules.SetMasquerade:
			_, owner, _ = s.Frontend(e.Key)
		case rules.SetSlot:
			owner = s.poolByID(e.Pool).ownerName()
		case rules.SetEndpoint:
			if p := poolsByEndpoint[e.Endpoint]; p != nil {
				owner = p.ownerName()
			}
		}
		return owner
	}
}
