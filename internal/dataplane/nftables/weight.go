package nftables

import (
	"cmp"
	"maps"
	"math/bits"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// UnservedDenominator is the denominator of Class.Unserved.
const UnservedDenominator = 256

// The least numbers of slots of a pool with several shares. The number is a power of two, so the class rarely changes.
const (
	minWeightedSlots    = 256
	minSlotsPerEndpoint = 8
	minSlotsPerShare    = 64 // so that rounding all small shares up to one slot takes less than 2 % from the others
)

// newWeightedPool makes the pool of a port with shares. The class takes out the connections of the shares without
// endpoints, and the slots divide the rest.
func (b *planBuilder) newWeightedPool(key PoolKey, shares []model.ShareSelection) *Pool {
	total := totalWeight(shares)
	shares = slices.DeleteFunc(shares, func(s model.ShareSelection) bool { return s.Verdict != model.Forward })
	if len(shares) == 0 {
		return &Pool{Key: key, Class: Class{Verdict: model.NoBackendVerdict(key.Protocol)}}
	}

	pool := &Pool{Key: key, Class: Class{Affinity: b.svc.SessionAffinity}}
	if unserved := total - totalWeight(shares); unserved > 0 {
		pool.Class.Unserved = uint8(min(max(1, scaleRounded(unserved, total, UnservedDenominator)), UnservedDenominator-1))
	}

	slotCounts := map[netip.AddrPort]int{}
	for share, shareSlots := range divideSlots(shares) {
		backends := shares[share].Backends
		for i, backend := range backends[:min(shareSlots, len(backends))] {
			slotCounts[backend.Addr] += (shareSlots - i + len(backends) - 1) / len(backends)
			if runsOnNode(backend, b.node) {
				b.hairpinIPs = append(b.hairpinIPs, backend.Addr.Addr())
			}
		}
		pool.Class.Slots += shareSlots
	}

	pool.Endpoints = slices.SortedFunc(maps.Keys(slotCounts), netip.AddrPort.Compare)
	if len(shares) > 1 {
		for _, e := range pool.Endpoints {
			pool.Slots = append(pool.Slots, slotCounts[e])
		}
	}
	return pool
}

// divideSlots sorts shares by weight, and returns the number of slots of each one. Each gets at least one. The small
// shares come first, so that the large ones make up for that.
func divideSlots(shares []model.ShareSelection) (slots []int) {
	if len(shares) == 1 {
		return []int{len(shares[0].Backends)}
	}

	slices.SortStableFunc(shares, func(a, b model.ShareSelection) int { return cmp.Compare(a.Weight, b.Weight) })
	endpoints := 0
	for _, s := range shares {
		endpoints += len(s.Backends)
	}

	size := 1 << bits.Len(uint(max(minWeightedSlots, minSlotsPerEndpoint*endpoints, minSlotsPerShare*len(shares))-1))
	total := totalWeight(shares)
	weight := 0
	used := 0
	for _, s := range shares {
		weight += s.Weight
		n := max(1, scaleRounded(weight, total, size)-used)
		slots = append(slots, n)
		used = used + n
	}
	return slots
}

func totalWeight(shares []model.ShareSelection) (sum int) {
	for _, s := range shares {
		sum += s.Weight
	}
	return sum
}

// scaleRounded returns the fraction part/whole of size, rounded.
func scaleRounded(part, whole, size int) int {
	return int((int64(part)*int64(size) + int64(whole)/2) / int64(whole))
}

// SlotCount returns how many slots the endpoint with an index has.
func (p *Pool) SlotCount(endpoint int) int {
	if p.Slots == nil {
		return 1
	}
	return p.Slots[endpoint]
}

// Probability returns the fraction of new connections that the endpoint with an index gets.
func (p *Pool) Probability(endpoint int) float64 {
	return (1 - float64(p.Class.Unserved)/UnservedDenominator) * float64(p.SlotCount(endpoint)) / float64(p.Class.Slots)
}
