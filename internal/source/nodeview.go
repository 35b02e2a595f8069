package source

import (
	"context"
	"sync"
	"time"

	"minato/internal/model"
)

// NodeView adapts the snapshots of a Builder for the agent of one node. It adds the agent's model.Liveness, and marks
// Services that have endpoints on dead nodes. It can be frozen while the node cannot reach the API. It is safe for
// concurrent use.
type NodeView struct {
	builder     *Builder
	subscribers subscribers

	mu              sync.Mutex // guards the fields below
	frozen          bool
	builderSnapshot *model.Snapshot // not updated while frozen
	liveness        model.Liveness
	current         *model.Snapshot // builderSnapshot with liveness added
	needsRebuild    bool            // current is outdated
}

// NewNodeView returns the view of builder for one node. Subscribers learn of the Builder's snapshots only while Run is
// running.
func NewNodeView(builder *Builder) *NodeView {
	return &NodeView{
		builder:         builder,
		builderSnapshot: model.EmptySnapshot(),
		current:         model.EmptySnapshot(),
	}
}

// Run notifies subscribers of the Builder's new snapshots until ctx is canceled.
func (v *NodeView) Run(ctx context.Context) error {
	changed, cancel := v.builder.Subscribe()
	defer cancel()

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
			v.mu.Lock()
			if !v.frozen {
				v.subscribers.notifyAll()
			}
			v.mu.Unlock()
		}
	}
}

// Current returns the latest snapshot for this node.
func (v *NodeView) Current() *model.Snapshot {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.currentLocked()
}

// currentLocked brings the view up to date and returns its snapshot. v.mu must be held.
func (v *NodeView) currentLocked() *model.Snapshot {
	if base := v.builder.Current(); !v.frozen && base != v.builderSnapshot {
		v.builderSnapshot = base
		v.needsRebuild = true
	}

	if v.needsRebuild {
		v.current = v.builderSnapshot.WithLiveness(v.liveness, v.current)
		v.needsRebuild = false
	}
	return v.current
}

// SetLiveness replaces the agent's record, even while the view is frozen.
func (v *NodeView) SetLiveness(record model.Liveness) {
	v.mu.Lock()
	defer v.mu.Unlock()

	v.currentLocked()
	v.liveness = record
	v.needsRebuild = true
	v.subscribers.notifyAll()
}

// SetFrozen freezes the view at the current snapshot, or lets it follow the Builder again.
func (v *NodeView) SetFrozen(frozen bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.frozen == frozen {
		return
	}

	// Take the Builder's latest snapshot now, so that the view does not freeze at an older one.
	v.currentLocked()
	v.frozen = frozen
	if !frozen {
		v.subscribers.notifyAll()
	}
}

// CatchUp moves a frozen view to the Builder's latest snapshot.
func (v *NodeView) CatchUp() {
	v.mu.Lock()
	defer v.mu.Unlock()

	if latest := v.builder.Current(); latest != v.builderSnapshot {
		v.builderSnapshot = latest
		v.needsRebuild = true
		v.subscribers.notifyAll()
	}
}

// IsFrozen reports whether the view is ignoring new snapshots from the Builder.
func (v *NodeView) IsFrozen() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.frozen
}

// Subscribe is like Builder.Subscribe, but reports changes of this view.
func (v *NodeView) Subscribe() (changed <-chan struct{}, cancel func()) {
	return v.subscribers.subscribe(v)
}

// LastingDoubt is longer than the three seconds for which a returning agent is in doubt.
const LastingDoubt = 5 * time.Second

// WatchDoubt calls report each time that the agent has been in doubt for a while. It returns nil when ctx is canceled.
func (v *NodeView) WatchDoubt(ctx context.Context, report func()) error {
	changed, cancel := v.Subscribe()
	defer cancel()

	var due <-chan time.Time
	wasInDoubt := false
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-due:
			report()
		case <-changed:
		}

		inDoubt := v.Current().Liveness.InDoubt()
		if !inDoubt {
			due = nil
		} else if !wasInDoubt {
			due = time.After(LastingDoubt)
		}
		wasInDoubt = inDoubt
	}
}
