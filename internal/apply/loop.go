package apply

import (
	"context"
	"time"

	"minato/internal/model"
)

// Loop keeps one node up to date with the latest snapshot.
type Loop struct {
	cfg  Config
	view nodeView

	lastGoodSnapshot   *model.Snapshot // the snapshot of the last round without a panic
	roundPanicked      bool            // a phase of the current round has panicked
	panickedComponents map[string]bool // the components whose last phase panicked, by name
}

// New returns a Loop, which does nothing until Run is called.
func New(cfg Config) *Loop {
	cfg.setDefaults()
	return &Loop{cfg: cfg, view: newNodeView(cfg.Node), panickedComponents: map[string]bool{}}
}

// Run applies snapshots until ctx is canceled, and then returns nil. It starts no goroutines, and changes nothing
// before the first complete snapshot.
func (l *Loop) Run(ctx context.Context) error {
	changed, unsubscribe := l.cfg.Source.Subscribe()
	defer unsubscribe()

	driftTicker := time.NewTicker(l.cfg.DriftCheckInterval)
	defer driftTicker.Stop()

	// The retry timer starts out stopped. Only a failed round sets it.
	retryTimer := time.NewTimer(0)
	retryTimer.Stop()
	defer retryTimer.Stop()

	backoff := l.cfg.MinRetryDelay
	var lastRoundAt time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
			l.cfg.Progress.markWaiting()
			// A change soon after the last round is probably part of a burst, so wait for the rest.
			if time.Since(lastRoundAt) < l.cfg.MaxDebounceDelay {
				l.debounceChanges(ctx, changed)
			}
		case <-retryTimer.C:
		case <-driftTicker.C:
			// Run a round only if another process has changed the kernel's state.
			if l.cfg.Paused != nil && l.cfg.Paused() {
				continue
			}
			if drifted := l.detectDrift(ctx); !drifted {
				continue
			}
		}

		next := l.cfg.Source.Current()
		if !next.Complete || ctx.Err() != nil {
			continue
		}

		l.roundPanicked = false
		applied := l.runRound(ctx, l.view.snapshotForNode(next))
		l.quarantineIfPanicked(next)
		lastRoundAt = time.Now()

		if applied {
			backoff = l.cfg.MinRetryDelay
			retryTimer.Stop()
		} else {
			retryTimer.Reset(backoff)
			backoff = min(2*backoff, l.cfg.MaxRetryDelay)
		}
	}
}

// debounceChanges waits for the end of a burst of changes, so that a rollout takes a few rounds instead of one for each
// pod. Run skips it for the first change after a quiet period.
func (l *Loop) debounceChanges(ctx context.Context, changed <-chan struct{}) {
	deadline := time.NewTimer(l.cfg.MaxDebounceDelay)
	defer deadline.Stop()

	idle := time.NewTimer(l.cfg.DebounceDelay)
	defer idle.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-deadline.C:
			return
		case <-idle.C:
			return
		case <-changed:
			idle.Reset(l.cfg.DebounceDelay)
		}
	}
}

// detectDrift runs every DriftDetector, and reports whether the kernel's state needs repair.
func (l *Loop) detectDrift(ctx context.Context) bool {
	// Count the check as pending work, so that Progress shows the Loop as stuck if a kernel call hangs.
	wasIdle := l.cfg.Progress.markWaiting()

	// Check the Publishers last. If a flush happens in between, they are then never repaired later than the Programmers.
	needsRepair := false
	for _, programmer := range l.cfg.Programmers {
		needsRepair = l.hasDrifted(ctx, programmer) || needsRepair
	}
	for _, publisher := range l.cfg.Publishers {
		needsRepair = l.hasDrifted(ctx, publisher) || needsRepair
	}

	// If this check was the only pending work and found no drift, the Loop is idle again.
	if wasIdle && !needsRepair {
		l.cfg.Progress.clearWaiting()
	}
	return needsRepair
}

// hasDrifted runs a component's DriftDetector, if it has one. A detector that panics counts as drift.
func (l *Loop) hasDrifted(ctx context.Context, c component) bool {
	detector, ok := c.(DriftDetector)
	if !ok {
		return false
	}

	var drifted bool
	err := l.callPhase(c, func() (err error) {
		drifted, err = detector.DetectDrift(ctx)
		return err
	})
	if err != nil {
		l.cfg.Log.Warn("reading the kernel's state failed", "node", l.cfg.Node.Name, "component", c.Name(), "error", err)
	}
	return drifted || l.panickedComponents[c.Name()]
}

// nodeView supplies Snapshot.Node, the Node for which the Loop applies a snapshot. It keeps the same pointer while the
// API object is unchanged or deleted, because model.Diff compares pointers.
type nodeView struct {
	configuredNode model.Node  // from Config.Node
	apiNode        *model.Node // the version last seen in the API
	mergedNode     *model.Node // apiNode, with missing fields taken from configuredNode
}

func newNodeView(configured model.Node) nodeView {
	return nodeView{configuredNode: configured, mergedNode: &configured}
}

// snapshotForNode returns a copy of s whose Node field is set to this node.
func (v *nodeView) snapshotForNode(s *model.Snapshot) *model.Snapshot {
	apiNode := s.NodeByName(v.configuredNode.Name)
	// Keep the previous Node if the API object is unchanged, or does not exist.
	if apiNode == nil || apiNode == v.apiNode {
		return s.ForNode(v.mergedNode)
	}

	// Start from the API object, and fill in what only the local configuration knows.
	merged := *apiNode
	merged.Netns = v.configuredNode.Netns
	merged.KubeProxy = v.configuredNode.KubeProxy
	if len(merged.Addrs) == 0 {
		merged.Addrs = v.configuredNode.Addrs
	}
	if len(merged.PodCIDRs) == 0 {
		merged.PodCIDRs = v.configuredNode.PodCIDRs
	}

	v.apiNode = apiNode
	v.mergedNode = &merged
	return s.ForNode(v.mergedNode)
}
