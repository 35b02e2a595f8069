//go:build linux

package assign

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables/rules"
)

// fill brings the slots of a pool to the desired endpoints, with as few operations as there are changes. A pool of n
// endpoints has exactly n slots, so that each endpoint is chosen equally often.
//
// Slots change in the first step. Each one moves from one existing endpoint to another, so frontends can still use
// their previous class. Surplus slots and removed endpoints are deleted in the last step, when no frontend uses them
// any more.
func (a *assignment) fill(id uint32, want []netip.AddrPort) {
	have := a.previous.pool(id).slots
	if len(have) == 0 {
		a.fillEmpty(id, want)
		return
	}

	slots := make([]uint32, len(want))
	used := map[uint32]bool{} // endpoints that stay
	var moved []uint32        // endpoints that stay, but whose slots are deleted
	missing := make(map[netip.AddrPort]bool, len(want))
	for _, w := range want {
		missing[w] = true
	}

	for i, ep := range have {
		addr, exists := a.previous.endpoint(ep)
		if !exists || !missing[addr] {
			continue
		}
		delete(missing, addr)
		used[ep] = true
		if i < len(slots) {
			slots[i] = ep
		} else {
			moved = append(moved, ep)
		}
	}

	fresh := slices.DeleteFunc(slices.Clone(want), func(w netip.AddrPort) bool { return !missing[w] })
	for i := range slots {
		if slots[i] != 0 {
			continue
		}

		old := uint32(0)
		if i < len(have) {
			old = have[i]
		}

		switch _, exists := a.previous.endpoints[old]; {
		case len(fresh) > 0 && exists && !used[old]:
			a.replace(StepPrepare, rules.Element{Set: rules.SetEndpoint, Endpoint: old, Target: fresh[0]})
			slots[i], fresh, used[old] = old, fresh[1:], true
		case len(moved) > 0:
			slots[i], moved = moved[0], moved[1:]
		default:
			slots[i] = nextID(&a.ids.endpoint, a.previous.endpoints)
			a.add(StepPrepare, rules.Element{Set: rules.SetEndpoint, Endpoint: slots[i], Target: fresh[0]})
			fresh = fresh[1:]
		}
		a.setSlot(id, i, old, slots[i])
	}
	a.trim(id, len(slots), used)
}

// setSlot moves a slot from one endpoint to another. from is 0 for a new slot.
func (a *assignment) setSlot(id uint32, slot int, from, to uint32) {
	e := (rules.Element{Set: rules.SetSlot, Pool: id, Slot: uint32(slot), Endpoint: to})
	if from == 0 {
		a.add(StepPrepare, e)
	} else if from != to {
		a.replace(StepPrepare, e)
	}
}

// trim deletes the slots of a pool from the number size on, and its endpoints that are not used.
func (a *assignment) trim(id uint32, size int, used map[uint32]bool) {
	for i, ep := range a.previous.pool(id).slots {
		if ep == 0 {
			continue
		}
		if i >= size {
			a.del(StepClean, rules.Element{Set: rules.SetSlot, Pool: id, Slot: uint32(i)})
		}
		if _, exists := a.previous.endpoints[ep]; exists && !used[ep] {
			used[ep] = true // an endpoint is deleted only once, even if several slots have it
			a.del(StepClean, rules.Element{Set: rules.SetEndpoint, Endpoint: ep})
		}
	}
}

// filling contains the endpoints that a pool without slots gets in step Prepare, in the order of their slots. A first
// sync consists of little else, and two rules.Elements for each endpoint would take more memory than the whole State.
type filling struct {
	pool    uint32
	ids     []uint32
	targets []netip.AddrPort
}

func (a *assignment) fillEmpty(pool uint32, want []netip.AddrPort) {
	ids := make([]uint32, len(want))
	for i := range ids {
		ids[i] = nextID(&a.ids.endpoint, a.previous.endpoints)
	}
	a.steps[StepPrepare].fill = append(a.steps[StepPrepare].fill, filling{pool, ids, want})
}

// each yields the endpoints and the slots. It reuses the two elements that it is given, and reports whether yield wants
// more.
func (f filling) each(ep, slot *rules.Element, yield func(*rules.Element) bool) bool {
	for i, id := range f.ids {
		ep.Endpoint = id
		ep.Target = f.targets[i]
		slot.Pool = f.pool
		slot.Slot = uint32(i)
		slot.Endpoint = id
		if !yield(ep) || !yield(slot) {
			return false
		}
	}
	return true
}
