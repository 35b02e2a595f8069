//go:build linux

package assign

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables/rules"
)

// syncSlots updates a pool to contain the wanted endpoints, and touches only the slots that change. Each endpoint gets
// exactly one slot, so all are equally likely to be picked.
//
// During the update, frontends still pick from the old number of slots. So StepPrepare only points slots at existing
// endpoints. Surplus slots and removed endpoints are deleted later, in StepClean.
func (a *assignment) syncSlots(poolID uint32, want []netip.AddrPort) {
	have := a.oldState.poolByID(poolID).slots
	if len(have) == 0 {
		a.fillEmptyPool(poolID, want)
		return
	}

	missing := make(map[netip.AddrPort]bool, len(want))
	for _, addr := range want {
		missing[addr] = true
	}

	// Keep the endpoints that are still wanted, in their old slots if those remain.
	slots := make([]uint32, len(want))
	used := map[uint32]bool{}
	var displaced []uint32 // endpoints that stay, but whose slot is beyond the pool's new size
	for i, id := range have {
		addr, exists := a.oldState.endpointAddr(id)
		if !exists || !missing[addr] {
			continue
		}

		delete(missing, addr)
		used[id] = true
		if i < len(slots) {
			slots[i] = id
		} else {
			displaced = append(displaced, id)
		}
	}

	// Fill the empty slots, which have ID 0, with new endpoints and with those that lost their slot.
	added := slices.DeleteFunc(slices.Clone(want), func(addr netip.AddrPort) bool { return !missing[addr] })
	for i := range slots {
		if slots[i] != 0 {
			continue
		}

		var oldID uint32
		if i < len(have) {
			oldID = have[i]
		}
		_, oldExists := a.oldState.endpoints[oldID]

		switch {
		case len(added) > 0 && oldExists && !used[oldID]: // a new endpoint takes over the ID of a removed one
			a.replaceElement(StepPrepare, rules.Element{Set: rules.EndpointAddrMap, EndpointID: oldID, EndpointAddr: added[0]})
			slots[i] = oldID
			used[oldID] = true
			added = added[1:]
		case len(displaced) > 0: // move an endpoint here from beyond the pool's new size
			slots[i] = displaced[0]
			displaced = displaced[1:]
		default: // a new endpoint gets a new ID
			slots[i] = nextFreeID(&a.lastAllocatedIDs.endpoint, a.oldState.endpoints)
			a.addElement(StepPrepare, rules.Element{Set: rules.EndpointAddrMap, EndpointID: slots[i], EndpointAddr: added[0]})
			added = added[1:]
		}
		a.setSlot(poolID, i, oldID, slots[i])
	}

	a.deleteSurplusSlots(poolID, len(slots), used)
}

// setSlot reassigns a slot from one endpoint ID to another. from is 0 if the slot is new.
func (a *assignment) setSlot(poolID uint32, slot int, from, to uint32) {
	e := rules.Element{Set: rules.PoolSlotMap, PoolID: poolID, Slot: uint32(slot), EndpointID: to}
	if from == 0 {
		a.addElement(StepPrepare, e)
	} else if from != to {
		a.replaceElement(StepPrepare, e)
	}
}

// deleteSurplusSlots shrinks a pool to size slots. It also deletes each endpoint of the pool whose ID is missing from
// used.
func (a *assignment) deleteSurplusSlots(poolID uint32, size int, used map[uint32]bool) {
	for i, ep := range a.oldState.poolByID(poolID).slots {
		if ep == 0 {
			continue
		}
		if i >= size {
			a.deleteElement(StepClean, rules.Element{Set: rules.PoolSlotMap, PoolID: poolID, Slot: uint32(i)})
		}
		if _, exists := a.oldState.endpoints[ep]; exists && !used[ep] {
			used[ep] = true // delete it only once, even if it is in several slots
			a.deleteElement(StepClean, rules.Element{Set: rules.EndpointAddrMap, EndpointID: ep})
		}
	}
}

// initialEndpoints lists the endpoints to add to an empty pool, in slot order. It is a compact replacement for two
// rules.Elements per endpoint. In the initial sync all pools are empty, and those elements would need more memory than
// the whole State.
type initialEndpoints struct {
	poolID        uint32
	endpointIDs   []uint32
	endpointAddrs []netip.AddrPort
}

// fillEmptyPool gives each wanted endpoint a new ID and a slot in a pool that has no slots yet.
func (a *assignment) fillEmptyPool(poolID uint32, want []netip.AddrPort) {
	ids := make([]uint32, len(want))
	for i := range ids {
		ids[i] = nextFreeID(&a.lastAllocatedIDs.endpoint, a.oldState.endpoints)
	}

	fill := initialEndpoints{poolID: poolID, endpointIDs: ids, endpointAddrs: want}
	a.steps[StepPrepare].initialEndpoints = append(a.steps[StepPrepare].initialEndpoints, fill)
}

// yieldElements yields an endpoint element and a slot element for each endpoint, reusing the two elements passed in. It
// returns false if yield stopped the iteration.
func (f initialEndpoints) yieldElements(endpoint, slot *rules.Element, yield func(*rules.Element) bool) bool {
	for i, id := range f.endpointIDs {
		endpoint.EndpointID = id
		endpoint.EndpointAddr = f.endpointAddrs[i]
		slot.PoolID = f.poolID
		slot.Slot = uint32(i)
		slot.EndpointID = id
		if !yield(endpoint) || !yield(slot) {
			return false
		}
	}
	return true
}
