//go:build linux

package kernel

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Connections are counted by counters in elements. The connections of a pool are counted in set count, which the pool's
// chain looks up last. Those of an endpoint are counted in set ep, which the chain looks up anyway. The count of a
// Service starts with its pool, and does not shrink when an endpoint is removed.

// maxCountedEndpoints is how many endpoints of a table have counters. A counter takes 16 bytes for each processor, and
// doubles the time to add or read an element, so more of them would cost too much. Pools always have counters.
// Each counter is created explicitly, and not by the set: kernels before 6.10 allocate those without waiting for
// memory, so a large batch fails.
const maxCountedEndpoints = 1 << 14

// ConnectionCounts are the numbers of new connections that the kernel has counted. If a connection is refused or
// dropped, each packet that the client sends again counts again.
type ConnectionCounts struct {
	Forwarded, Refused, Dropped uint64
}

func (c *ConnectionCounts) add(verdict model.Verdict, n uint64) {
	switch verdict {
	case model.Forward:
		c.Forwarded += n
	case model.Reject:
		c.Refused += n
	case model.Drop:
		c.Dropped += n
	}
}

// PoolCounts are the connections to one port of a Service, by IP family and traffic policy. Counting starts when
// the port's first frontend is programmed. The counts survive a restart of this process, but not a change of the rules.
type PoolCounts struct {
	Service model.ServiceName
	nftables.PoolKey
	ConnectionCounts
	Endpoints []EndpointCounts // only if a single Service was asked for
}

// EndpointCounts are the connections forwarded to one endpoint.
type EndpointCounts struct {
	Addr      netip.AddrPort
	Forwarded uint64
	Counted   bool // false: there were too many endpoints to count each
}

// ReadConnectionCounts reads the counters of all Services, sorted. If only is not the zero name, it reads that Service
// alone, with its endpoints. Reading all takes some milliseconds at 10,000 Services; no change is programmed during
// that time.
func (a *Applier) ReadConnectionCounts(only model.ServiceName) (counts []PoolCounts, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, t := range a.tables {
		var tableCounts []PoolCounts
		switch {
		case t.outdated:
		case only == model.ServiceName{}:
			tableCounts, err = t.readAllCounts()
		default:
			tableCounts, err = t.readServiceCounts(only)
		}
		if err != nil {
			return nil, err
		}
		counts = append(counts, tableCounts...)
	}

	slices.SortFunc(counts, func(a, b PoolCounts) int {
		return cmp.Or(a.Service.Compare(b.Service), a.PoolKey.Compare(b.PoolKey))
	})
	return counts, nil
}

// readAllCounts reads the counters of all pools.
func (t *table) readAllCounts() (all []PoolCounts, err error) {
	var counted map[uint32]ConnectionCounts // by pool
	enc := rules.Encoder{Family: t.Family}
	err = t.kernel.Elements(t.ID, t.Name, rules.SetCount, func() { counted = map[uint32]ConnectionCounts{} },
		func(n nfnl.Element) {
			if e, ok := enc.Decode(rules.SetCount, n); ok && n.Packets > 0 {
				c := counted[e.Pool]
				c.add(e.Verdict, n.Packets)
				counted[e.Pool] = c
			}
		})

	for name := range t.state.Services() {
		for k, id := range t.state.Pools(name) {
			all = append(all, PoolCounts{Service: name, PoolKey: k, ConnectionCounts: counted[id]})
		}
	}
	return all, ignoreMissing(err)
}

// readServiceCounts reads the counters of one Service, pool by pool.
func (t *table) readServiceCounts(name model.ServiceName) (all []PoolCounts, err error) {
	for k, id := range t.state.Pools(name) {
		c, err := t.readPoolCounts(id)
		if err != nil {
			return nil, err
		}

		p := PoolCounts{Service: name, PoolKey: k, ConnectionCounts: c}
		listed := map[uint32]bool{} // an endpoint may have several slots
		for ep, addr := range t.state.Endpoints(id) {
			if listed[ep] {
				continue
			}
			listed[ep] = true
			n, _, err := t.getRawElement(rules.Element{Set: rules.SetEndpoint, Endpoint: ep})
			if err != nil {
				return nil, err
			}
			p.Endpoints = append(p.Endpoints, EndpointCounts{addr, n.Packets, n.HasCounter})
		}
		all = append(all, p)
	}
	return all, nil
}

// readPoolCounts reads the counters of one pool.
func (r tableReader) readPoolCounts(poolID uint32) (counts ConnectionCounts, err error) {
	for verdict := range rules.NumVerdicts {
		raw, _, err := r.getRawElement(rules.Element{Set: rules.SetCount, Pool: poolID, Verdict: verdict})
		if err != nil {
			return counts, err
		}
		counts.add(verdict, raw.Packets)
	}
	return counts, nil
}
