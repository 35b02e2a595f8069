//go:build linux

package assign

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
)

// fillWeighted is fill for a pool whose endpoints have several slots. Each endpoint still has one id. A slot changes
// only if its endpoint has too many.
func (a *assignment) fillWeighted(id uint32, want *nftables.Pool) {
	have := make([]uint32, want.Class.Slots)
	copy(have, a.previous.pool(id).slots)
	ids := a.identify(id, want)
	used := map[uint32]bool{}
	missing := map[uint32]int{}
	for i, ep := range ids {
		used[ep], missing[ep] = true, want.Slots[i]
	}

	var free []int
	for slot, ep := range have {
		if missing[ep] > 0 {
			missing[ep]--
		} else {
			free = append(free, slot)
		}
	}

	for _, ep := range ids {
		for _, slot := range free[:missing[ep]] {
			a.setSlot(id, slot, have[slot], ep)
		}
		free = free[missing[ep]:]
	}
	a.trim(id, len(have), used)
}

// identify returns the id of each endpoint of a weighted pool, and writes the new endpoints. These take over the ids of
// removed endpoints, and with them the slots. Both are paired in the order of their numbers of slots.
func (a *assignment) identify(id uint32, want *nftables.Pool) []uint32 {
	ids := make([]uint32, len(want.Endpoints))
	slots := map[uint32]int{}
	var removed []uint32
	for _, ep := range a.previous.pool(id).slots {
		addr, exists := a.previous.endpoint(ep)
		slots[ep]++
		if !exists || slots[ep] > 1 {
			continue
		}
		if i, ok := slices.BinarySearchFunc(want.Endpoints, addr, netip.AddrPort.Compare); ok && ids[i] == 0 {
			ids[i] = ep
		} else {
			removed = append(removed, ep)
		}
	}

	var fresh []int
	for i, ep := range ids {
		if ep == 0 {
			fresh = append(fresh, i)
		}
	}

	slices.SortStableFunc(removed, func(x, y uint32) int { return cmp.Compare(slots[y], slots[x]) })
	slices.SortStableFunc(fresh, func(x, y int) int { return cmp.Compare(want.Slots[y], want.Slots[x]) })
	for n, i := range fresh {
		if n < len(removed) {
			ids[i] = removed[n]
			a.del(StepPrepare, rules.Element{Set: rules.SetEndpoint, Endpoint: ids[i]})
		} else {
			ids[i] = nextID(&a.ids.endpoint, a.previous.endpoints)
		}
		a.add(StepPrepare, rules.Element{Set: rules.SetEndpoint, Endpoint: ids[i], Target: want.Endpoints[i]})
	}
	return ids
}
