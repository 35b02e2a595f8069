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
func (s *State) Frontend(k nftables.Key) (f Frontend, of model.ServiceName, ok bool) {
	f, ok = s.frontends[k]
	return f, s.pool(f.Pool).name(), ok
}

func (p *pool) name() model.ServiceName {
	if p.of == nil {
		return model.ServiceName{}
	}
	return p.of.name
}

// Frontends returns all frontends.
func (s *State) Frontends() iter.Seq2[nftables.Key, Frontend] { return maps.All(s.frontends) }

// Masquerades reports whether connections to a frontend get the node's own address as their source.
func (s *State) Masquerades(k nftables.Key) bool { return s.masq[k] }

// Endpoints returns the endpoints of a pool with their ids, in the order of their slots.
func (s *State) Endpoints(pool uint32) iter.Seq2[uint32, netip.AddrPort] {
	return func(yield func(uint32, netip.AddrPort) bool) {
		for _, ep := range s.pool(pool).slots {
			if addr, _ := s.endpoint(ep); !yield(ep, addr) {
				return
			}
		}
	}
}

// SourceRanges returns the client ranges of a pool's guarded frontends, sorted.
func (s *State) SourceRanges(pool uint32) []netip.Prefix {
	return slices.SortedFunc(maps.Keys(s.pool(pool).allow), netip.Prefix.Compare)
}

// Pools returns the pools of a Service.
func (s *State) Pools(of model.ServiceName) map[nftables.PoolKey]uint32 {
	if svc := s.services[of]; svc != nil {
		return svc.pools
	}
	return nil
}

// Services returns all Services that have pools or addresses.
func (s *State) Services() iter.Seq[model.ServiceName] { return maps.Keys(s.services) }

// IsClusterIP reports whether an address is a ClusterIP, whose unused ports are refused.
func (s *State) IsClusterIP(a netip.Addr) bool { return s.addrs[address{rules.SetVIP, a}].inKernel }

// Len returns the number of elements of a set. It does not support the sets of pools and addresses.
func (s *State) Len(set rules.SetName) int {
	return map[rules.SetName]int{
		rules.SetService:    len(s.frontends),
		rules.SetMasquerade: len(s.masq),
		rules.SetEndpoint:   len(s.endpoints),
		rules.SetClass:      len(s.classes),
	}[set]
}

// OwnerLookup returns a function that finds the Service to which an element belongs. It finds none for elements that
// several Services share.
func (s *State) OwnerLookup() func(rules.Element) model.ServiceName {
	endpoints := map[uint32]*pool{}
	for _, p := range s.pools {
		for _, ep := range p.slots {
			endpoints[ep] = p
		}
	}

	return func(e rules.Element) (of model.ServiceName) {
		switch e.Set {
		case rules.SetService, rules.SetMasquerade:
			_, of, _ = s.Frontend(e.Key)
		case rules.SetSlot:
			of = s.pool(e.Pool).name()
		case rules.SetEndpoint:
			if p := endpoints[e.Endpoint]; p != nil {
				of = p.name()
			}
		}
		return of
	}
}
