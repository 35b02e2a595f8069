package apply

import (
	"context"
	"time"

	"minato/internal/model"
)

// Loop keeps one node up to date with the newest snapshot.
type Loop struct {
	cfg  Config
	view nodeView

	lastGood           *model.Snapshot // of the last round without a panic
	roundPanicked      bool            // a phase of the present round has panicked
	panickedComponents map[string]bool // components whose last phase has panicked
}

// New makes a Loop. It does nothing until Run.
func New(cfg Config) *Loop {
	cfg.setDefaults()
	return &Loop{cfg: cfg, view: newNodeView(cfg.Node), panickedComponents: map[string]bool{}}
}

// Run works until ctx ends, and then returns nil. It starts no goroutines, and changes nothing before the first
// complete snapshot.
func (l *Loop) Run(ctx context.Context) error {
	changed, cancel := l.cfg.Source.Subscribe()
	defer cancel()

	observe := time.NewTicker(l.cfg.DriftCheckInterval)
	defer observe.Stop()

	retry := time.NewTimer(0)
	retry.Stop()
	defer retry.Stop()

	backoff := l.cfg.MinRetryDelay
	var last time.Time // end of the last round
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
			l.cfg.Progress.markWaiting()
			if time.Since(last) < l.cfg.MaxDebounceDelay {
				l.debounceChanges(ctx, changed)
			}
		case <-retry.C:
		case <-observe.C:
			if (l.cfg.Paused != nil && l.cfg.Paused()) || !l.detectDrift(ctx) {
				continue
			}
		}

		next := l.cfg.Source.Current()
		if !next.Complete || ctx.Err() != nil {
			continue
		}

		l.roundPanicked = false
		done := l.runRound(ctx, l.view.snapshotForNode(next))
		l.quarantineIfPanicked(next)
		last = time.Now()
		if done {
			backoff = l.cfg.MinRetryDelay
			retry.Stop()
			continue
		}

		retry.Reset(backoff)
		backoff = min(2*backoff, l.cfg.MaxRetryDelay)
	}
}

// debounceChanges waits for the end of a burst of changes, so that a rollout takes a few rounds instead of one for each pod. The
// first change after a pause is applied at once, without settle.
func (l *Loop) debounceChanges(ctx context.Context, changed <-chan struct{}) {
	limit := time.NewTimer(l.cfg.MaxDebounceDelay)
	defer limit.Stop()

	idle := time.NewTimer(l.cfg.DebounceDelay)
	defer idle.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-limit.C:
			return
		case <-idle.C:
			return
		case <-changed:
			idle.Reset(l.cfg.DebounceDelay)
		}
	}
}

// detectDrift reports whether another program has changed the kernel's state, so that it needs repair.
func (l *Loop) detectDrift(ctx context.Context) (differs bool) {
	first := l.cfg.Progress.markWaiting() // until the kernel has answered
	for _, p := range l.cfg.Programmers {
		if o, ok := p.(DriftDetector); ok {
			var d bool
			err := l.callPhase(p, func() (err error) { d, err = o.DetectDrift(ctx); return err })
			if err != nil {
				l.cfg.Log.Warn("reading the kernel's state failed", "node", l.cfg.Node.Name, "component", p.Name(), "error", err)
			}
			differs = differs || d || l.panickedComponents[p.Name()]
		}
	}

	if first && !differs {
		l.cfg.Progress.clearWaiting()
	}
	return differs
}

// nodeView shows a snapshot as this node sees it. It returns the same *model.Node until the API object changes, because
// model.Diff compares pointers. If the node is deleted from the API, its last known state stays in use.
type nodeView struct {
	configured model.Node
	apiNode    *model.Node
	merged     *model.Node
}

func newNodeView(base model.Node) nodeView { return nodeView{configured: base, merged: &base} }

func (v *nodeView) snapshotForNode(s *model.Snapshot) *model.Snapshot {
	if api := s.NodeByName(v.configured.Name); api != nil && api != v.apiNode {
		n := *api
		n.Netns = v.configured.Netns
		n.Proxy = v.configured.Proxy
		if len(n.Addrs) == 0 {
			n.Addrs = v.configured.Addrs
		}
		if len(n.PodCIDRs) == 0 {
			n.PodCIDRs = v.configured.PodCIDRs
		}
		v.apiNode = api
		v.merged = &n
	}
	return s.ForNode(v.merged)
}
