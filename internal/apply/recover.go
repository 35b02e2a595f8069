package apply

import (
	"fmt"

	"minato/internal/model"
	"minato/internal/sys/guard"
)

// Resetter is a component that updates its state incrementally, so that a panic may leave the state inconsistent. A
// component that does not implement it must be able to repeat an interrupted phase. All components must release their
// locks with defer.
type Resetter interface {
	// Reset discards or rebuilds the state. It is called after a panic, before any further phase of the component.
	Reset()
}

// Isolator is a Source that can quarantine the objects that make planning panic. source.Builder implements it.
type Isolator interface {
	Isolate(good *model.Snapshot, plan model.Planner)
}

// component is a Programmer or a Publisher.
type component interface{ Name() string }

// callPhase runs one phase of a component, and converts a panic into an error. It also records the panic, so that the
// component is reset before its next phase, and the Loop looks for the cause after the round.
func (l *Loop) callPhase(c component, phase func() error) (err error) {
	panicErr := guard.Run(func() {
		if resetter, ok := c.(Resetter); ok && l.panickedComponents[c.Name()] {
			resetter.Reset()
		}
		delete(l.panickedComponents, c.Name())
		err = phase()
	})
	if panicErr == nil {
		return err
	}

	l.panickedComponents[c.Name()] = true
	l.roundPanicked = true
	return fmt.Errorf("a bug in minato: %w", panicErr)
}

// quarantineIfPanicked runs after each round. If a phase panicked, it asks the Source to quarantine the objects that
// caused the panic, which results in a new snapshot. Otherwise, it remembers the round's snapshot as the last good one.
func (l *Loop) quarantineIfPanicked(snapshot *model.Snapshot) {
	if !l.roundPanicked {
		l.lastGoodSnapshot = snapshot
		return
	}
	if isolator, ok := l.cfg.Source.(Isolator); ok && l.cfg.Plan != nil {
		isolator.Isolate(l.lastGoodSnapshot, plannerForNode(l.cfg.Plan, l.view))
	}
}

// plannerForNode wraps plan so that it gets each snapshot as the node sees it.
func plannerForNode(plan model.Planner, view nodeView) model.Planner {
	return func(s *model.Snapshot) model.Planner {
		// A Planner may be called several times, so each call works on its own copy of the view.
		nextView := view
		if s.NodeByName(view.configuredNode.Name) == nil && view.apiNode != nil {
			// The caller has left out the Node to test whether it causes the panic, so do not use its last known state.
			nextView = newNodeView(view.configuredNode)
		}

		nextPlan := plan(nextView.snapshotForNode(s))
		return plannerForNode(nextPlan, nextView)
	}
}
