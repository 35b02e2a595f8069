//go:build linux

package assign

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
)

// syncWeightedSlots is like syncSlots, for a pool in which an endpoint can have several slots. Each endpoint still has
// a single ID. A slot is reassigned only if its endpoint has too many.
func (a *assignment) syncWeightedSlots(poolID uint32, want *nftables.Pool) {
	have := make([]uint32, want.Class.SlotCount)
	copy(have, a.oldState.poolByID(poolID).slots)

	endpointIDs := a.assignEndpointIDs(poolID, want)
	used := map[uint32]bool{}
	missingSlots := map[uint32]int{} // by endpoint ID
	for i, id := range endpointIDs {
		used[id] = true
		missingSlots[id] = want.SlotsPerEndpoint[i]
	}

	// Each endpoint keeps as many of its slots as it needs.
	var freeSlots []int
	for slot, id := range have {
		if missingSlots[id] > 0 {
			missingSlots[id]--
		} else {
			freeSlots = append(freeSlots, slot)
		}
	}

	// The other slots go to the endpoints that have too few.
	for _, id := range endpointIDs {
		for _, slot := range freeSlots[:missingSlots[id]] {
			a.setSlot(poolID, slot, have[slot], id)
		}
		freeSlots = freeSlots[missingSlots[id]:]
	}

	a.deleteSurplusSlots(poolID, len(have), used)
}

// assignEndpointIDs returns the ID of each endpoint of a weighted pool, and adds the elements of new endpoints.
func (a *assignment) assignEndpointIDs(poolID uint32, want *nftables.Pool) []uint32 {
	ids := make([]uint32, len(want.Endpoints))
	slotCounts := map[uint32]int{} // by endpoint ID
	var removed []uint32
	// Endpoints that are still wanted keep their IDs. An ID can fill several slots, so only its first one is examined.
	for _, id := range a.oldState.poolByID(poolID).slots {
		addr, exists := a.oldState.endpointAddr(id)
		slotCounts[id]++
		if !exists || slotCounts[id] > 1 {
			continue
		}

		i, wanted := slices.BinarySearchFunc(want.Endpoints, addr, netip.AddrPort.Compare)
		if wanted && ids[i] == 0 {
			ids[i] = id
		} else {
			removed = append(removed, id)
		}
	}

	var added []int // indexes into want.Endpoints
	for i, id := range ids {
		if id == 0 {
			added = append(added, i)
		}
	}

	// New endpoints reuse the IDs of removed ones, and so inherit their slots. Sort both lists by slot count, so that each
	// new endpoint inherits about as many slots as it needs.
	slices.SortStableFunc(removed, func(x, y uint32) int { return cmp.Compare(slotCounts[y], slotCounts[x]) })
	slices.SortStableFunc(added, func(x, y int) int {
		return cmp.Compare(want.SlotsPerEndpoint[y], want.SlotsPerEndpoint[x])
	})

	for rank, i := range added {
		if rank < len(removed) {
			ids[i] = removed[rank]
			a.deleteElement(StepPrepare, rules.Element{Set: rules.EndpointAddrMap, EndpointID: ids[i]})
		} else {
			ids[i] = nextFreeID(&a.lastAllocatedIDs.endpoint, a.oldState.endpoints)
		}
		a.addElement(StepPrepare, rules.Element{
			Set:          rules.EndpointAddrMap,
			EndpointID:   ids[i],
			EndpointAddr: want.Endpoints[i],
		})
	}
	return ids
}
