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

// callPhase runs a phase of a component. A panic becomes its error.
func (l *Loop) callPhase(c component, phase func() error) (err error) {
	failure := guard.Run(func() {
		if r, ok := c.(Resetter); ok && l.panickedComponents[c.Name()] {
			r.Reset()
		}
		delete(l.panickedComponents, c.Name())
		err = phase()
	})
	if failure == nil {
		return err
	}
	l.panickedComponents[c.Name()], l.roundPanicked = true, true
	return fmt.Errorf("a bug in minato: %w", failure)
}

// quarantineIfPanicked follows a round for next. If a phase has panicked, it has the Source set aside the objects that are the
// cause. The Source then has a new snapshot.
func (l *Loop) quarantineIfPanicked(next *model.Snapshot) {
	if !l.roundPanicked {
		l.lastGood = next
		return
	}
	if source, ok := l.cfg.Source.(Isolator); ok && l.cfg.Plan != nil {
		source.Isolate(l.lastGood, plannerForNode(l.cfg.Plan, l.view))
	}
}

// plannerForNode returns a Planner that plans snapshots as the node sees them.
func plannerForNode(plan model.Planner, v nodeView) model.Planner {
	return func(s *model.Snapshot) model.Planner {
		v := v
		if s.NodeByName(v.configured.Name) == nil && v.apiNode != nil { // the Node itself may be the cause
			v = newNodeView(v.configured)
		}
		s = v.snapshotForNode(s)
		return plannerForNode(plan(s), v)
	}
}
