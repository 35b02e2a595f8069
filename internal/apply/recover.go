package apply

import (
	"fmt"

	"minato/internal/model"
	"minato/internal/sys/guard"
)

// Resetter is implemented by components whose internal state may be inconsistent after a panic. All other components
// must be safe to call again after a panic. Every component must release its locks with defer.
type Resetter interface {
	// Reset discards or rebuilds the state. It is called after a panic, before any further phase of the component.
	Reset()
}

// Isolator is a Source that can quarantine the objects that make planning panic. source.Builder implements it.
type Isolator interface {
	QuarantinePanickingObjects(good *model.Snapshot, plan model.Planner)
}

// component is a Programmer or a Publisher.
type component interface{ Name() string }

// callPhase calls a method of component c through phase, and converts a panic into an error. If the previous call to c
// panicked, it resets c first.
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
		isolator.QuarantinePanickingObjects(l.lastGoodSnapshot, plannerForNode(l.cfg.Plan, l.view))
	}
}

// plannerForNode wraps plan so that each snapshot passed to it has Snapshot.Node set, as in a real round.
func plannerForNode(plan model.Planner, view nodeView) model.Planner {
	return func(s *model.Snapshot) model.Planner {
		// A Planner may be called several times, so each call works on its own copy of the view.
		nextView := view
		if s.NodeByName(view.configuredNode.Name) == nil && view.apiNode != nil {
			// The Isolator removes the Node from a snapshot to test whether the Node causes the panic. Forget the cached Node
			// too, or the test would still use it.
			nextView = newNodeView(view.configuredNode)
		}

		nextPlan := plan(nextView.snapshotForNode(s))
		return plannerForNode(nextPlan, nextView)
	}
}
