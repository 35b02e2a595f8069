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
	state   *State
	changes []Change
	before  map[nftables.Key]target // the frontends that the kernel still has
	touched map[address]bool
	classes []rules.Element // that the kernel does not have yet
	size    int
}

// NewBatch returns an empty Batch.
func (s *State) NewBatch() *Batch {
	return &Batch{state: s, before: map[nftables.Key]target{}, touched: map[address]bool{}}
}

// Add adds a change. Assign must have computed it from the current State.
func (b *Batch) Add(c Change) {
	b.changes = append(b.changes, c)
	b.size += len(c.targets)
	for i := range c.steps {
		b.size += len(c.steps[i].del) + len(c.steps[i].add)
		for _, f := range c.steps[i].fill {
			b.size += 2 * len(f.ids)
		}
	}

	for _, class := range c.classes {
		if e := (rules.Element{Set: rules.SetClass, Class: class}); !slices.Contains(b.classes, e) {
			b.classes = append(b.classes, e)
		}
	}

	for _, t := range c.targets {
		if _, again := b.before[t.key]; !again {
			now, exists := b.state.frontends[t.key]
			b.before[t.key] = target{t.key, now, !exists}
		}
		b.state.setFrontend(t.key, t.to, t.gone)
	}

	if c.of != nil {
		b.state.ids = c.ids
		b.hold(c.of)
	}
}

// hold assigns pools and addresses to a Service, whether or not the kernel has them yet.
func (b *Batch) hold(next *service) {
	s := b.state
	now := s.services[next.name]
	if now == nil {
		now = &service{name: next.name}
		s.services[next.name] = now
	}

	for _, id := range next.pools {
		s.editPool(id, func(p *pool) { p.of = now })
	}

	for _, a := range next.addrs {
		s.setHolders(a, holders{s.addrs[a].services + 1, s.addrs[a].inKernel})
		b.touched[a] = true
	}

	for _, a := range now.addrs {
		s.setHolders(a, holders{s.addrs[a].services - 1, s.addrs[a].inKernel})
		b.touched[a] = true
	}
	*now = *next
}

// Len returns the approximate number of operations.
func (b *Batch) Len() int { return b.size }

// Operations returns the operations of a step.
func (b *Batch) Operations(step Step) Operations {
	shared := b.shared(step)
	del := [][]rules.Element{shared.del}
	add := [][]rules.Element{shared.add}
	var fill []filling
	for i := range b.changes {
		del = append(del, b.changes[i].steps[step].del)
		add = append(add, b.changes[i].steps[step].add)
		fill = append(fill, b.changes[i].steps[step].fill...)
	}
	return Operations{each(del, nil), each(add, fill)}
}

func each(lists [][]rules.Element, fill []filling) iter.Seq[*rules.Element] {
	return func(yield func(*rules.Element) bool) {
		if len(fill) > 0 {
			ep := rules.Element{Set: rules.SetEndpoint}
			slot := rules.Element{Set: rules.SetSlot}
			for _, f := range fill {
				if !f.each(&ep, &slot, yield) {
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

// shared returns the operations for elements that several Services may share.
func (b *Batch) shared(step Step) (o operations) {
	switch step {
	case StepPrepare:
		o.add = slices.Clone(b.classes)
	case StepSwap:
		for k, before := range b.before {
			now, exists := b.state.frontends[k]
			if exists == !before.gone && now == before.to {
				continue
			}
			if !before.gone {
				o.del = append(o.del, rules.Element{Set: rules.SetService, Key: k})
			}
			if exists {
				o.add = append(o.add, now.element(k))
			}
		}
	}

	for a := range b.touched {
		switch h := b.state.addrs[a]; {
		case step == StepPrepare && h.services > 0 && !h.inKernel:
			o.add = append(o.add, a.element())
		case step == StepClean && h.services == 0 && h.inKernel:
			o.del = append(o.del, a.element())
		}
	}
	return o
}

// MarkCommitted updates the State after the kernel has accepted a step.
func (b *Batch) MarkCommitted(step Step, o Operations) {
	for e := range o.Del {
		b.state.Apply(*e, true)
	}

	for e := range o.Add {
		b.state.Apply(*e, false)
	}

	switch step {
	case StepSwap:
		clear(b.before)
	case StepClean:
		for _, c := range b.changes {
			if c.of != nil {
				b.state.giveUp(c.of.name, c.dropped)
			}
		}
		b.state.shrink()
	}
}

// giveUp removes from a Service the pools that the kernel no longer has.
func (s *State) giveUp(name model.ServiceName, pools []nftables.PoolKey) {
	of := s.services[name]
	for _, k := range pools {
		s.editPool(of.pools[k], func(p *pool) { p.of = nil })
		delete(of.pools, k)
	}
	if len(of.pools)+len(of.addrs) == 0 {
		delete(s.services, name)
	}
}

// Rollback restores the frontends whose changes the kernel has not accepted.
func (b *Batch) Rollback() {
	for k, before := range b.before {
		b.state.setFrontend(k, before.to, before.gone)
	}
}
