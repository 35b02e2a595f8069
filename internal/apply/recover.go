package apply

import (
	"fmt"

	"minato/internal/model"
	"minato/internal/sys/guard"
)

// Resetter is a component that changes its state step by step, so that a panic may leave it half changed. Any other
// component must be able to repeat a phase that was interrupted. All must unlock by defer.
type Resetter interface {
	// Reset discards or rebuilds the state. It is called after a panic, before any further phase of the component.
	Reset()
}

// Isolator is a Source that can set aside the objects whose plans panic. source.Builder is one.
type Isolator interface {
	Isolate(good *model.Snapshot, plan model.Planner)
}

// component is a Programmer or a Publisher.
type component interface{ Name() string }

// call runs a phase of a component. A panic becomes its error.
func (l *Loop) call(c component, phase func() error) (err error) {
	failure := guard.Run(func() {
		if r, ok := c.(Resetter); ok && l.interrupted[c.Name()] {
			r.Reset()
		}
		delete(l.interrupted, c.Name())
		err = phase()
	})
	if failure == nil {
		return err
	}
	l.interrupted[c.Name()], l.panicked = true, true
	return fmt.Errorf("a bug in minato: %w", failure)
}

// isolate follows a round for next. If a phase has panicked, it has the Source set aside the objects that are the
// cause. The Source then has a new snapshot.
func (l *Loop) isolate(next *model.Snapshot) {
	if !l.panicked {
		l.good = next
		return
	}
	if source, ok := l.cfg.Source.(Isolator); ok && l.cfg.Plan != nil {
		source.Isolate(l.good, onNode(l.cfg.Plan, l.view))
	}
}

// onNode returns a Planner that plans snapshots as the node sees them.
func onNode(plan model.Planner, v view) model.Planner {
	return func(s *model.Snapshot) model.Planner {
		v := v
		if s.NodeByName(v.base.Name) == nil && v.api != nil { // the Node itself may be the cause
			v = newView(v.base)
		}
		s = v.of(s)
		return onNode(plan(s), v)
	}
}
