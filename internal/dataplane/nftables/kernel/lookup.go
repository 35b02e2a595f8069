//go:build linux

package kernel

import (
	"net/netip"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// LookupResult describes how the kernel handles a new connection to a frontend.
type LookupResult struct {
	Service           model.ServiceName
	Verdict           model.Verdict
	Affinity          time.Duration
	Endpoints         []netip.AddrPort // one entry for each slot, all equally likely; an endpoint may appear repeatedly
	NoBackendFraction uint8            // how many of every 256 connections fail for lack of a backend
	Masquerade        bool
	SourceRanges      []netip.Prefix // client CIDRs that may connect; if empty, all clients may
	AdmitsCluster     bool           // nodes and pods may connect too
	PoolID            uint32
	// ConnectionCounts are the pool's counters. Only LookupInKernel fills them in.
	ConnectionCounts
}

// Lookup returns how a new connection to k is handled, according to the last committed elements. It reports false if k
// is not a frontend.
func (a *Applier) Lookup(k nftables.Key) (LookupResult, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.lookupLocked(k)
}

// lookupMasqueradedEndpoints reports whether k is a frontend, and returns its endpoints if it masquerades. It is a
// conntrack.FrontendLookup.
func (a *Applier) lookupMasqueradedEndpoints(k nftables.Key) (masqueraded []netip.AddrPort, ok bool) {
	result, ok := a.Lookup(k)
	if !result.Masquerade {
		return nil, ok
	}
	return result.Endpoints, ok
}

// lookupLocked is like Lookup. a.mu must be held.
func (a *Applier) lookupLocked(k nftables.Key) (LookupResult, bool) {
	if t := a.tableFor(k); t != nil {
		return t.lookupCommitted(k)
	}
	return LookupResult{}, false
}

// tableFor returns the table for the key's IP family, or nil if that family is disabled.
func (a *Applier) tableFor(k nftables.Key) *table {
	for _, t := range a.tables {
		if t.Is6 == k.Addr.Is6() {
			return t
		}
	}
	return nil
}

// lookupCommitted looks up a frontend in the recorded state, without reading the kernel.
func (t *table) lookupCommitted(k nftables.Key) (LookupResult, bool) {
	frontend, owner, ok := t.state.Frontend(k)
	if !ok {
		return LookupResult{}, false
	}

	result := resultFromClass(frontend.Class)
	result.Service = owner
	result.PoolID = frontend.PoolID
	result.Masquerade = t.state.Masquerades(k)
	if frontend.Class.HasSourceRanges {
		result.SourceRanges = t.state.SourceRanges(frontend.PoolID)
		result.AdmitsCluster = frontend.Class.AdmitsCluster
	}

	// After a pool has shrunk, its surplus slots may still exist. Return only as many as the frontend picks from.
	for _, addr := range t.state.Endpoints(frontend.PoolID) {
		if len(result.Endpoints) < int(frontend.Class.SlotCount) {
			result.Endpoints = append(result.Endpoints, addr)
		}
	}
	return result, true
}

func resultFromClass(class rules.Class) LookupResult {
	planned := class.ToPlan()
	return LookupResult{Verdict: planned.Verdict, Affinity: planned.Affinity, NoBackendFraction: planned.NoBackendFraction}
}

// AffinityEntry is the endpoint to which session affinity sends a client.
type AffinityEntry struct {
	Endpoint netip.AddrPort // invalid if the client has no endpoint
	TTL      time.Duration  // time until the entry expires
}

// LookupInKernel reads from the kernel how a new connection to k is handled, element by element as a packet would. If
// client is valid, it also returns that client's session affinity entry. Unlike Lookup, it does not rely on the
// recorded state, and does not wait for Program.
//
// A missing endpoint appears as the zero AddrPort. The result's Service and SourceRanges stay empty.
func (a *Applier) LookupInKernel(
	k nftables.Key, client netip.Addr,
) (result LookupResult, affinity AffinityEntry, ok bool, err error) {
	if t := a.tableFor(k); t != nil {
		return t.lookupInKernel(k, client)
	}
	return result, affinity, false, nil
}

func (r tableReader) lookupInKernel(
	k nftables.Key, client netip.Addr,
) (result LookupResult, affinity AffinityEntry, ok bool, err error) {
	// get reads one element. After the first error, which it stores in err, it reports every element as missing.
	get := func(key rules.Element) (e rules.Element, ok bool) {
		if err == nil {
			e, ok, err = r.getElement(key)
		}
		return e, ok
	}

	frontend, ok := get(rules.Element{Set: rules.FrontendMap, Key: k})
	if !ok {
		return result, affinity, false, err
	}

	result = resultFromClass(frontend.Class)
	result.PoolID = frontend.PoolID
	_, result.Masquerade = get(rules.Element{Set: rules.MasqueradeSet, Key: k})
	// Follow each slot to its endpoint ID, and that ID to the endpoint's address.
	for i := range frontend.Class.SlotCount {
		slot, _ := get(rules.Element{Set: rules.PoolSlotMap, PoolID: frontend.PoolID, Slot: i})
		endpoint, _ := get(rules.Element{Set: rules.EndpointAddrMap, EndpointID: slot.EndpointID})
		result.Endpoints = append(result.Endpoints, endpoint.EndpointAddr)
	}

	if err == nil {
		result.ConnectionCounts, err = r.readPoolCounts(frontend.PoolID)
	}
	if err == nil && result.Affinity > 0 && client.IsValid() {
		affinity, err = r.readAffinityEntry(frontend.PoolID, client)
	}
	return result, affinity, err == nil, err
}

// readAffinityEntry reads which endpoint of a pool the kernel remembers for a client. The entry's Endpoint is invalid
// if that endpoint no longer exists.
func (r tableReader) readAffinityEntry(pool uint32, client netip.Addr) (AffinityEntry, error) {
	raw, ok, err := r.kernel.Element(r.ID, r.Name, rules.SessionAffinityMap, r.AffinityKey(pool, client))
	if err != nil || !ok {
		return AffinityEntry{}, err
	}

	endpoint, _, err := r.getElement(rules.Element{Set: rules.EndpointAddrMap, EndpointID: r.AffinityEndpoint(raw)})
	return AffinityEntry{Endpoint: endpoint.EndpointAddr, TTL: time.Duration(raw.ExpiresMS) * time.Millisecond}, err
}
