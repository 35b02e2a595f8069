//go:build linux

package assign

import (
	"iter"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// Step is one of the three nftables transactions that apply a Batch. A packet in flight can see the maps both before
// and after a transaction. So an element must be added in an earlier step than the elements that refer to it.
type Step int

// The steps, in the order in which they are committed.
const (
	StepPrepare         Step = iota // adds endpoints, slots and chains, and reassigns slots
	StepSwitchFrontends             // points frontends at other pools and classes, or deletes them
	StepClean                       // deletes everything that is no longer referenced
	NumSteps
)

// Operations lists the elements to delete and to add in one step. Deletions are applied first, so that an element can
// be replaced. The iterators reuse their memory: an element is valid only until the next one is yielded.
type Operations struct{ Del, Add iter.Seq[*rules.Element] }

// Batch collects the Changes of several Services that are committed together. The new frontends of each Change are
// written to the State immediately, so that the next Change is computed against them.
type Batch struct {
	state          *State
	changes        []Change
	oldFrontends   map[nftables.Key]frontendUpdate // the kernel's current version of each changed frontend
	changedAddrs   map[addrElement]bool            // addresses whose reference count may have changed
	newClasses     []rules.Element                 // classes that the kernel does not have yet
	operationCount int                             // approximate number of operations
}

// NewBatch returns an empty Batch that modifies s.
func (s *State) NewBatch() *Batch {
	return &Batch{state: s, oldFrontends: map[nftables.Key]frontendUpdate{}, changedAddrs: map[addrElement]bool{}}
}

// Add appends a change to the batch. The change must have been computed from the current State.
func (b *Batch) Add(c Change) {
	b.changes = append(b.changes, c)

	b.operationCount += len(c.frontendUpdates)
	for i := range c.steps {
		b.operationCount += len(c.steps[i].del) + len(c.steps[i].add)
		for _, fill := range c.steps[i].initialEndpoints {
			b.operationCount += 2 * len(fill.endpointIDs) // an endpoint and its slot
		}
	}

	for _, class := range c.newClasses {
		e := rules.Element{Set: rules.ClassChainMap, Class: class}
		if !slices.Contains(b.newClasses, e) {
			b.newClasses = append(b.newClasses, e)
		}
	}

	// Update the frontends in the State now, but save the kernel's version of each, for StepSwitchFrontends and Rollback.
	for _, update := range c.frontendUpdates {
		if _, saved := b.oldFrontends[update.key]; !saved {
			current, exists := b.state.frontends[update.key]
			b.oldFrontends[update.key] = frontendUpdate{key: update.key, frontend: current, deleted: !exists}
		}
		b.state.setFrontend(update.key, update.frontend, update.deleted)
	}

	if c.service != nil {
		b.state.lastAllocatedIDs = c.lastAllocatedIDs
		b.updateService(c.service)
	}
}

// updateService records in the State that a Service owns the pools and uses the addresses in next, even if the kernel
// does not have them yet.
func (b *Batch) updateService(next *service) {
	s := b.state
	current := s.services[next.name]
	if current == nil {
		current = &service{name: next.name}
		s.services[next.name] = current
	}

	for _, id := range next.pools {
		s.editPool(id, func(p *pool) { p.owner = current })
	}

	// Count the new addresses before releasing the old ones, so that an unchanged address never drops to zero users.
	for _, addr := range next.addrs {
		b.addAddrRefs(addr, 1)
	}
	for _, addr := range current.addrs {
		b.addAddrRefs(addr, -1)
	}

	*current = *next
}

func (b *Batch) addAddrRefs(addr addrElement, delta int) {
	usage := b.state.addrs[addr]
	usage.refCount += delta
	b.state.setAddrUsage(addr, usage)
	b.changedAddrs[addr] = true
}

// Len returns the approximate number of operations.
func (b *Batch) Len() int { return b.operationCount }

// Operations returns the elements to delete and to add in one step, for all changes of the batch.
func (b *Batch) Operations(step Step) Operations {
	shared := b.sharedOperations(step)
	del := [][]rules.Element{shared.del}
	add := [][]rules.Element{shared.add}
	var fills []initialEndpoints
	for i := range b.changes {
		ops := &b.changes[i].steps[step]
		del = append(del, ops.del)
		add = append(add, ops.add)
		fills = append(fills, ops.initialEndpoints...)
	}

	return Operations{Del: iterateElements(del, nil), Add: iterateElements(add, fills)}
}

// iterateElements yields the elements of fills, and then those of lists.
func iterateElements(lists [][]rules.Element, fills []initialEndpoints) iter.Seq[*rules.Element] {
	return func(yield func(*rules.Element) bool) {
		if len(fills) > 0 {
			endpoint := rules.Element{Set: rules.EndpointAddrMap}
			slot := rules.Element{Set: rules.PoolSlotMap}
			for _, f := range fills {
				if !f.yieldElements(&endpoint, &slot, yield) {
					return
				}
			}
		}

		for _, list := range lists {
			for i := range list {
				if !yield(&list[i]) {
					return
				}
			}
		}
	}
}

// sharedOperations returns a step's operations on the elements that several Services may change in one batch: classes,
// frontends and addresses. Only the net result of those changes is sent to the kernel.
func (b *Batch) sharedOperations(step Step) stepOperations {
	var ops stepOperations
	switch step {
	case StepPrepare:
		ops.add = slices.Clone(b.newClasses)
	case StepSwitchFrontends:
		// Replace each frontend that differs from the kernel's version.
		for key, old := range b.oldFrontends {
			current, exists := b.state.frontends[key]
			existed := !old.deleted
			if exists == existed && current == old.frontend {
				continue
			}

			if existed {
				ops.del = append(ops.del, rules.Element{Set: rules.FrontendMap, Key: key})
			}
			if exists {
				ops.add = append(ops.add, current.toElement(key))
			}
		}
	}

	// An address is added in the first step if a Service needs it, and deleted in the last step if none does.
	for addr := range b.changedAddrs {
		usage := b.state.addrs[addr]
		switch {
		case step == StepPrepare && usage.refCount > 0 && !usage.inKernel:
			ops.add = append(ops.add, addr.toElement())
		case step == StepClean && usage.refCount == 0 && usage.inKernel:
			ops.del = append(ops.del, addr.toElement())
		}
	}
	return ops
}

// MarkCommitted updates the State after the kernel has accepted a step.
func (b *Batch) MarkCommitted(step Step, ops Operations) {
	for e := range ops.Del {
		b.state.Delete(*e)
	}
	for e := range ops.Add {
		b.state.Add(*e)
	}

	switch step {
	case StepSwitchFrontends:
		clear(b.oldFrontends) // the kernel has the new frontends, so there is nothing to roll back
	case StepClean:
		for _, c := range b.changes {
			if c.service != nil {
				b.state.releasePools(c.service.name, c.removedPools)
			}
		}
		b.state.shrinkMaps()
	}
}

// releasePools removes deleted pools from a Service. It forgets the Service once it has no pools and no addresses.
func (s *State) releasePools(name model.ServiceName, pools []nftables.PoolKey) {
	svc := s.services[name]
	for _, k := range pools {
		s.editPool(svc.pools[k], func(p *pool) { p.owner = nil })
		delete(svc.pools, k)
	}

	if len(svc.pools)+len(svc.addrs) == 0 {
		delete(s.services, name)
	}
}

// Rollback undoes the frontend changes that Add made to the State, unless the kernel has already accepted them.
func (b *Batch) Rollback() {
	for key, old := range b.oldFrontends {
		b.state.setFrontend(key, old.frontend, old.deleted)
	}
}
