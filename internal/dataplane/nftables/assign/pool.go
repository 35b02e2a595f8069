//go:build linux

package assign

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables/rules"
)

// syncSlots brings the slots of a pool to the desired endpoints, with as few operations as there are changes. A pool of n
// endpoints has exactly n slots, so that each endpoint is chosen equally often.
//
// Slots change in the first step. Each one moves from one existing endpoint to another, so frontends can still use
// their previous class. Surplus slots and removed endpoints are deleted in the last step, when no frontend uses them
// any more.
func (a *assignment) syncSlots(poolID uint32, want []netip.AddrPort) {
	have := a.previous.poolByID(poolID).slots
	if len(have) == 0 {
		a.fillEmptyPool(poolID, want)
		return
	}

	slots := make([]uint32, len(want))
	used := map[uint32]bool{} // endpoints that stay
	var displaced []uint32    // endpoints that stay, but whose slots are deleted
	missing := make(map[netip.AddrPort]bool, len(want))
	for _, w := range want {
		missing[w] = true
	}

	for i, ep := range have {
		addr, exists := a.previous.endpointAddr(ep)
		if !exists || !missing[addr] {
			continue
		}
		delete(missing, addr)
		used[ep] = true
		if i < len(slots) {
			slots[i] = ep
		} else {
			displaced = append(displaced, ep)
		}
	}

	added := slices.DeleteFunc(slices.Clone(want), func(w netip.AddrPort) bool { return !missing[w] })
	for i := range slots {
		if slots[i] != 0 {
			continue
		}

		old := uint32(0)
		if i < len(have) {
			old = have[i]
		}

		switch _, exists := a.previous.endpoints[old]; {
		case len(added) > 0 && exists && !used[old]:
			a.replaceElement(StepPrepare, rules.Element{Set: rules.SetEndpoint, Endpoint: old, Target: added[0]})
			slots[i], added, used[old] = old, added[1:], true
		case len(displaced) > 0:
			slots[i], displaced = displaced[0], displaced[1:]
		default:
			slots[i] = nextFreeID(&a.lastIDs.endpoint, a.previous.endpoints)
			a.addElement(StepPrepare, rules.Element{Set: rules.SetEndpoint, Endpoint: slots[i], Target: added[0]})
			added = added[1:]
		}
		a.setSlot(poolID, i, old, slots[i])
	}
	a.deleteSurplus(poolID, len(slots), used)
}

// setSlot moves a slot from one endpoint to another. from is 0 for a new slot.
func (a *assignment) setSlot(poolID uint32, slot int, from, to uint32) {
	e := (rules.Element{Set: rules.SetSlot, Pool: poolID, Slot: uint32(slot), Endpoint: to})
	if from == 0 {
		a.addElement(StepPrepare, e)
	} else if from != to {
		a.replaceElement(StepPrepare, e)
	}
}

// deleteSurplus deletes the slots of a pool from the number size on, and its endpoints that are not used.
func (a *assignment) deleteSurplus(poolID uint32, size int, used map[uint32]bool) {
	for i, ep := range a.previous.poolByID(poolID).slots {
		if ep == 0 {
			continue
		}
		if i >= size {
			a.deleteElement(StepClean, rules.Element{Set: rules.SetSlot, Pool: poolID, Slot: uint32(i)})
		}
		if _, exists := a.previous.endpoints[ep]; exists && !used[ep] {
			used[ep] = true // an endpoint is deleted only once, even if several slots have it
			a.deleteElement(StepClean, rules.Element{Set: rules.SetEndpoint, Endpoint: ep})
		}
	}
}

// initialFill contains the endpoints that a pool without slots gets in step Prepare, in the order of their slots. A first
// sync consists of little else, and two rules.Elements for each endpoint would take more memory than the whole State.
type initialFill struct {
	pool        uint32
	endpointIDs []uint32
	targets     []netip.AddrPort
}

func (a *assignment) fillEmptyPool(poolID uint32, want []netip.AddrPort) {
	ids := make([]uint32, len(want))
	for i := range ids {
		ids[i] = nextFreeID(&a.lastIDs.endpoint, a.previous.endpoints)
	}
	a.steps[StepPrepare].initialFills = append(a.steps[StepPrepare].initialFills, initialFill{poolID, ids, want})
}

// yieldElements yields the endpoints and the slots. It reuses the two elements that it is given, and reports whether yield wants
// more.
func (f initialFill) yieldElements(endpoint, slot *rules.Element, yield func(*rules.Element) bool) bool {
	for i, id := range f.endpointIDs {
		endpoint.Endpoint = id
		endpoint.Target = f.targets[i]
		slot.Pool = f.pool
		slot.Slot = uint32(i)
		slot.Endpoint = id
		if !yield(endpoint) || !yield(slot) {
			return false
		}
	}
	return true
}
