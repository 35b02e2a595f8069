package nftables

import (
	"cmp"
	"maps"
	"math/bits"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// NoBackendDenominator is the denominator of Class.NoBackendFraction.
const NoBackendDenominator = 256

// A pool with weighted backends gives each endpoint a number of slots in proportion to its weight. These constants are
// lower bounds for the total. The total is rounded up to a power of two, so that the pool rarely needs another chain.
const (
	minWeightedSlots    = 256
	minSlotsPerEndpoint = 8
	minSlotsPerShare    = 64 // keeps the error below 2% when tiny weights are rounded up to one slot
)

// newWeightedPool builds the pool of a port whose traffic is split by weight. Each share with endpoints gets slots in
// proportion to its weight. Shares without endpoints keep their part of the connections, which then fail.
func (b *planBuilder) newWeightedPool(key PoolKey, shares []model.ShareSelection) *Pool {
	total := totalWeight(shares)
	shares = slices.DeleteFunc(shares, func(s model.ShareSelection) bool { return s.Verdict != model.Forward })
	if len(shares) == 0 {
		return &Pool{Key: key, Class: Class{Verdict: model.NoBackendVerdict(key.Protocol)}}
	}

	pool := &Pool{Key: key, Class: Class{Affinity: b.svc.SessionAffinity}}
	if unserved := total - totalWeight(shares); unserved > 0 {
		fraction := scaleRounded(unserved, total, NoBackendDenominator)
		// Rounding must not turn the fraction into none or all of the connections.
		pool.Class.NoBackendFraction = uint8(min(max(1, fraction), NoBackendDenominator-1))
	}

	slotCounts := map[netip.AddrPort]int{}
	for share, shareSlots := range divideSlots(shares) {
		backends := shares[share].Backends
		// Deal the share's slots to its backends in turn. If there are too few slots, the last backends get none.
		for i, backend := range backends[:min(shareSlots, len(backends))] {
			slotCounts[backend.Addr] += (shareSlots - i + len(backends) - 1) / len(backends)
			if runsOnNode(backend, b.node) {
				b.hairpinIPs = append(b.hairpinIPs, backend.Addr.Addr())
			}
		}
		pool.Class.SlotCount += shareSlots
	}

	pool.Endpoints = slices.SortedFunc(maps.Keys(slotCounts), netip.AddrPort.Compare)
	// With a single share, every endpoint has exactly one slot, so pool.SlotsPerEndpoint stays nil.
	if len(shares) > 1 {
		for _, e := range pool.Endpoints {
			pool.SlotsPerEndpoint = append(pool.SlotsPerEndpoint, slotCounts[e])
		}
	}
	return pool
}

// divideSlots sorts shares by ascending weight, in place, and returns the number of slots for each. Every share gets at
// least one slot. If that is more than its weight deserves, the larger shares after it get fewer.
func divideSlots(shares []model.ShareSelection) (slots []int) {
	if len(shares) == 1 {
		return []int{len(shares[0].Backends)}
	}

	slices.SortStableFunc(shares, func(a, b model.ShareSelection) int { return cmp.Compare(a.Weight, b.Weight) })
	endpoints := 0
	for _, s := range shares {
		endpoints += len(s.Backends)
	}

	minSize := max(minWeightedSlots, minSlotsPerEndpoint*endpoints, minSlotsPerShare*len(shares))
	size := 1 << bits.Len(uint(minSize-1)) // round up to a power of two

	// Round the running total instead of each share, so that rounding errors do not add up.
	total := totalWeight(shares)
	var weightSoFar, slotsSoFar int
	for _, share := range shares {
		weightSoFar += share.Weight
		n := max(1, scaleRounded(weightSoFar, total, size)-slotsSoFar)
		slots = append(slots, n)
		slotsSoFar += n
	}
	return slots
}

func totalWeight(shares []model.ShareSelection) (sum int) {
	for _, s := range shares {
		sum += s.Weight
	}
	return sum
}

// scaleRounded returns size * part / whole, rounded to the nearest integer.
func scaleRounded(part, whole, size int) int {
	return int((int64(part)*int64(size) + int64(whole)/2) / int64(whole))
}

// SlotCount returns the number of slots of p.Endpoints[endpoint].
func (p *Pool) SlotCount(endpoint int) int {
	if p.SlotsPerEndpoint == nil {
		return 1
	}
	return p.SlotsPerEndpoint[endpoint]
}

// Probability returns the fraction of new connections that go to p.Endpoints[endpoint].
func (p *Pool) Probability(endpoint int) float64 {
	served := 1 - float64(p.Class.NoBackendFraction)/NoBackendDenominator
	return served * float64(p.SlotCount(endpoint)) / float64(p.Class.SlotCount)
}
