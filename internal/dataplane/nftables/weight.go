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
	leastSlots       = 256
	slotsPerEndpoint = 8
	slotsPerShare    = 64 // so that rounding all small shares up to one slot takes less than 2 % from the others
)

// weightedPool makes the pool of a port with shares. The class takes out the connections of the shares without
// endpoints, and the slots divide the rest.
func (b *builder) weightedPool(key PoolKey, shares []model.ShareSelection) *Pool {
	all := totalWeight(shares)
	shares = slices.DeleteFunc(shares, func(s model.ShareSelection) bool { return s.Verdict != model.Forward })
	if len(shares) == 0 {
		return &Pool{Key: key, Class: Class{Verdict: model.NoBackendVerdict(key.Protocol)}}
	}

	p := &Pool{Key: key, Class: Class{Affinity: b.s.SessionAffinity}}
	if unserved := all - totalWeight(shares); unserved > 0 {
		p.Class.Unserved = uint8(min(max(1, scale(unserved, all, UnservedDenominator)), UnservedDenominator-1))
	}

	slots := map[netip.AddrPort]int{}
	for share, n := range divideSlots(shares) {
		backends := shares[share].Backends
		for i, be := range backends[:min(n, len(backends))] {
			slots[be.Addr] += (n - i + len(backends) - 1) / len(backends)
			if runsOn(be, b.n) {
				b.local = append(b.local, be.Addr.Addr())
			}
		}
		p.Class.Slots += n
	}

	p.Endpoints = slices.SortedFunc(maps.Keys(slots), netip.AddrPort.Compare)
	if len(shares) > 1 {
		for _, e := range p.Endpoints {
			p.Slots = append(p.Slots, slots[e])
		}
	}
	return p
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

	size := 1 << bits.Len(uint(max(leastSlots, slotsPerEndpoint*endpoints, slotsPerShare*len(shares))-1))
	total := totalWeight(shares)
	weight := 0
	used := 0
	for _, s := range shares {
		weight += s.Weight
		n := max(1, scale(weight, total, size)-used)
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

// scale returns the fraction part/whole of size, rounded.
func scale(part, whole, size int) int {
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
