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

// The kernel counts connections in counters that are attached to set elements. A pool's counters are in
// rules.PoolCounterSet, and an endpoint's counter is in SetEndpoint. The rules increment a counter by looking up its
// element. A Service's count starts when its pool is created, and does not decrease when an endpoint is removed.

// maxCountedEndpoints limits how many endpoints of a table get a connection counter. A counter takes 16 bytes per CPU,
// and doubles the time to add or read an element. Pools always have counters.
//
// Each element requests its own counter. Declaring counters for the whole set would make large batches fail on kernels
// before 6.10, which then allocate them without waiting for free memory.
const maxCountedEndpoints = 1 << 14

// ConnectionCounts holds the numbers of new connections that the kernel has counted, by verdict. For a refused or
// dropped connection, each retransmission counts again.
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

// PoolCounts holds the connection counts of one Service port, for one IP family and traffic policy. Counting starts
// when the port's first frontend is programmed. The counts survive a restart of this process, but not a change of the
// rules.
type PoolCounts struct {
	Service model.ServiceName
	nftables.PoolKey
	ConnectionCounts
	Endpoints []EndpointCounts // set only when a single Service was requested
}

// EndpointCounts holds the number of connections forwarded to one endpoint.
type EndpointCounts struct {
	Addr       netip.AddrPort
	Forwarded  uint64
	HasCounter bool // false if the table had too many endpoints to give this one a counter
}

// ReadConnectionCounts returns the counters of all Services, sorted. If only names a Service, it returns just that one,
// with counts per endpoint. Reading all counters blocks Program for a few milliseconds per 10,000 Services.
func (a *Applier) ReadConnectionCounts(only model.ServiceName) (counts []PoolCounts, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, t := range a.tables {
		var tableCounts []PoolCounts
		switch {
		case t.isOutdated: // skip a table that was written with different rules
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

func (t *table) readAllCounts() ([]PoolCounts, error) {
	// Elements calls restart before every attempt, including the first, so the map is created there.
	var countsByPool map[uint32]ConnectionCounts
	restart := func() { countsByPool = map[uint32]ConnectionCounts{} }
	enc := rules.Encoder{Family: t.Family}
	err := t.kernel.Elements(t.ID, t.Name, rules.PoolCounterSet, restart, func(raw nfnl.Element) {
		if e, ok := enc.Decode(rules.PoolCounterSet, raw); ok && raw.Packets > 0 {
			counts := countsByPool[e.PoolID]
			counts.add(e.Verdict, raw.Packets)
			countsByPool[e.PoolID] = counts
		}
	})

	// The kernel knows pools only by ID. The recorded state says which Service each one belongs to.
	var pools []PoolCounts
	for name := range t.state.Services() {
		for key, id := range t.state.Pools(name) {
			pools = append(pools, PoolCounts{Service: name, PoolKey: key, ConnectionCounts: countsByPool[id]})
		}
	}
	return pools, ignoreENOENT(err)
}

// readServiceCounts reads the counters of one Service's pools and of their endpoints.
func (t *table) readServiceCounts(name model.ServiceName) ([]PoolCounts, error) {
	var pools []PoolCounts
	for key, poolID := range t.state.Pools(name) {
		counts, err := t.readPoolCounts(poolID)
		if err != nil {
			return nil, err
		}
		endpoints, err := t.readEndpointCounts(poolID)
		if err != nil {
			return nil, err
		}
		pools = append(pools, PoolCounts{Service: name, PoolKey: key, ConnectionCounts: counts, Endpoints: endpoints})
	}
	return pools, nil
}

func (t *table) readEndpointCounts(poolID uint32) ([]EndpointCounts, error) {
	var endpoints []EndpointCounts
	seen := map[uint32]bool{} // an endpoint may be in several slots
	for id, addr := range t.state.Endpoints(poolID) {
		if seen[id] {
			continue
		}
		seen[id] = true

		raw, _, err := t.getRawElement(rules.Element{Set: rules.EndpointAddrMap, EndpointID: id})
		if err != nil {
			return nil, err
		}
		endpoints = append(endpoints, EndpointCounts{Addr: addr, Forwarded: raw.Packets, HasCounter: raw.HasCounter})
	}
	return endpoints, nil
}

func (r tableReader) readPoolCounts(poolID uint32) (counts ConnectionCounts, err error) {
	for verdict := range rules.NumVerdicts {
		raw, _, err := r.getRawElement(rules.Element{Set: rules.PoolCounterSet, PoolID: poolID, Verdict: verdict})
		if err != nil {
			return counts, err
		}
		counts.add(verdict, raw.Packets)
	}
	return counts, nil
}
