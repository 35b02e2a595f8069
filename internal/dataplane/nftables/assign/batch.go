//go:build linux

package assign

import (
	"iter"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// Step is one of the transactions of a Batch. A look-up always reads the newest elements, even if they changed while
// the packet was being processed. So everything that a step refers to must exist since the step before.
type Step int

// The steps, in their order.
const (
	StepPrepare Step = iota // adds endpoints, slots and chains; gives slots to other endpoints
	StepSwap                // directs frontends to other pools and classes, or deletes them
	StepClean               // deletes everything that is no longer referenced
	NumSteps
)

// Operations are the elements to delete and to add in one step. The deletions come first, so that an element can be
// replaced. Each element is valid only until the next one.
type Operations struct{ Del, Add iter.Seq[*rules.Element] }

// Batch collects the Changes of several Services that are committed together. Its State contains their new frontends at
// once, so that the next Change starts from there.
type Batch struct {
	state        *State
	changes      []Change
	oldFrontends map[nftables.Key]frontendUpdate // the frontends that the kernel still has
	changedAddrs map[sharedAddr]bool
	newClasses   []rules.Element // that the kernel does not have yet
	size         int
}

// NewBatch returns an empty Batch.
func (s *State) NewBatch() *Batch {
	return &Batch{state: s, oldFrontends: map[nftables.Key]frontendUpdate{}, changedAddrs: map[sharedAddr]bool{}}
}

// Add adds a change. Assign must have computed it from the current State.
func (b *Batch) Add(c Change) {
	b.changes = append(b.changes, c)
	b.size += len(c.frontendUpdates)
	for i := range c.steps {
		b.size += len(c.steps[i].del) + len(c.steps[i].add)
		for _, f := range c.steps[i].initialFills {
			b.size += 2 * len(f.endpointIDs)
		}
	}

	for _, class := range c.newClasses {
		if e := (rules.Element{Set: rules.SetClass, Class: class}); !slices.Contains(b.newClasses, e) {
			b.newClasses = append(b.newClasses, e)
		}
	}

	for _, t := range c.frontendUpdates {
		if _, again := b.oldFrontends[t.key]; !again {
			now, exists := b.state.frontends[t.key]
			b.oldFrontends[t.key] = frontendUpdate{t.key, now, !exists}
		}
		b.state.setFrontend(t.key, t.frontend, t.deleted)
	}

	if c.service != nil {
		b.state.lastIDs = c.lastIDs
		b.updateService(c.service)
	}
}

// updateService assigns pools and addresses to a Service, whether or not the kernel has them yet.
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

	for _, addr := range next.addrs {
		s.setAddrUsage(addr, addrUsage{s.addrs[addr].refCount + 1, s.addrs[addr].inKernel})
		b.changedAddrs[addr] = true
	}

	for _, addr := range current.addrs {
		s.setAddrUsage(addr, addrUsage{s.addrs[addr].refCount - 1, s.addrs[addr].inKernel})
		b.changedAddrs[addr] = true
	}
	*current = *next
}

// Len returns the approximate number of operations.
func (b *Batch) Len() int { return b.size }

// Operations returns the operations of a step.
func (b *Batch) Operations(step Step) Operations {
	shared := b.sharedOperations(step)
	del := [][]rules.Element{shared.del}
	add := [][]rules.Element{shared.add}
	var fills []initialFill
	for i := range b.changes {
		del = append(del, b.changes[i].steps[step].del)
		add = append(add, b.changes[i].steps[step].add)
		fills = append(fills, b.changes[i].steps[step].initialFills...)
	}
	return Operations{iterateElements(del, nil), iterateElements(add, fills)}
}

func iterateElements(lists [][]rules.Element, fills []initialFill) iter.Seq[*rules.Element] {
	return func(yield func(*rules.Element) bool) {
		if len(fills) > 0 {
			endpoint := rules.Element{Set: rules.SetEndpoint}
			slot := rules.Element{Set: rules.SetSlot}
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

// sharedOperations returns the operations for elements that several Services may share.
func (b *Batch) sharedOperations(step Step) (o stepOperations) {
	switch step {
	case StepPrepare:
		o.add = slices.Clone(b.newClasses)
	case StepSwap:
		for k, before := range b.oldFrontends {
			now, exists := b.state.frontends[k]
			if exists == !before.deleted && now == before.frontend {
				continue
			}
			if !before.deleted {
				o.del = append(o.del, rules.Element{Set: rules.SetService, Key: k})
			}
			if exists {
				o.add = append(o.add, now.toElement(k))
			}
		}
	}

	for a := range b.changedAddrs {
		switch h := b.state.addrs[a]; {
		case step == StepPrepare && h.refCount > 0 && !h.inKernel:
			o.add = append(o.add, a.toElement())
		case step == StepClean && h.refCount == 0 && h.inKernel:
			o.del = append(o.del, a.toElement())
		}
	}
	return o
}

// MarkCommitted updates the State after the kernel has accepted a step.
func (b *Batch) MarkCommitted(step Step, ops Operations) {
	for e := range ops.Del {
		b.state.Apply(*e, true)
	}

	for e := range ops.Add {
		b.state.Apply(*e, false)
	}

	switch step {
	case StepSwap:
		clear(b.oldFrontends)
	case StepClean:
		for _, c := range b.changes {
			if c.service != nil {
				b.state.releasePools(c.service.name, c.removedPools)
			}
		}
		b.state.shrinkMaps()
	}
}

// releasePools removes from a Service the pools that the kernel no longer has.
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

// Rollback restores the frontends whose changes the kernel has not accepted.
func (b *Batch) Rollback() {
	for k, before := range b.oldFrontends {
		b.state.setFrontend(k, before.frontend, before.deleted)
	}
}
