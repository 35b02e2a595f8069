//go:build linux

package assign

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
)

// syncWeightedSlots is fill for a pool whose endpoints have several slots. Each endpoint still has one id. A slot changes
// only if its endpoint has too many.
func (a *assignment) syncWeightedSlots(poolID uint32, want *nftables.Pool) {
	have := make([]uint32, want.Class.Slots)
	copy(have, a.previous.poolByID(poolID).slots)
	endpointIDs := a.assignEndpointIDs(poolID, want)
	used := map[uint32]bool{}
	missingSlots := map[uint32]int{}
	for i, ep := range endpointIDs {
		used[ep], missingSlots[ep] = true, want.Slots[i]
	}

	var freeSlots []int
	for slot, ep := range have {
		if missingSlots[ep] > 0 {
			missingSlots[ep]--
		} else {
			freeSlots = append(freeSlots, slot)
		}
	}

	for _, ep := range endpointIDs {
		for _, slot := range freeSlots[:missingSlots[ep]] {
			a.setSlot(poolID, slot, have[slot], ep)
		}
		freeSlots = freeSlots[missingSlots[ep]:]
	}
	a.deleteSurplus(poolID, len(have), used)
}

// assignEndpointIDs returns the id of each endpoint of a weighted pool, and writes the new endpoints. These take over the ids of
// removed endpoints, and with them the slots. Both are paired in the order of their numbers of slots.
func (a *assignment) assignEndpointIDs(poolID uint32, want *nftables.Pool) []uint32 {
	ids := make([]uint32, len(want.Endpoints))
	slotCounts := map[uint32]int{}
	var removed []uint32
	for _, ep := range a.previous.poolByID(poolID).slots {
		addr, exists := a.previous.endpointAddr(ep)
		slotCounts[ep]++
		if !exists || slotCounts[ep] > 1 {
			continue
		}
		if i, ok := slices.BinarySearchFunc(want.Endpoints, addr, netip.AddrPort.Compare); ok && ids[i] == 0 {
			ids[i] = ep
		} else {
			removed = append(removed, ep)
		}
	}

	var added []int
	for i, ep := range ids {
		if ep == 0 {
			added = append(added, i)
		}
	}

	slices.SortStableFunc(removed, func(x, y uint32) int { return cmp.Compare(slotCounts[y], slotCounts[x]) })
	slices.SortStableFunc(added, func(x, y int) int { return cmp.Compare(want.Slots[y], want.Slots[x]) })
	for n, i := range added {
		if n < len(removed) {
			ids[i] = removed[n]
			a.deleteElement(StepPrepare, rules.Element{Set: rules.SetEndpoint, Endpoint: ids[i]})
		} else {
			ids[i] = nextFreeID(&a.lastIDs.endpoint, a.previous.endpoints)
		}
		a.addElement(StepPrepare, rules.Element{Set: rules.SetEndpoint, Endpoint: ids[i], Target: want.Endpoints[i]})
	}
	return ids
}
