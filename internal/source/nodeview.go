package source

import (
	"context"
	"sync"

	"minato/internal/model"
)

// NodeView adapts the snapshots of a Builder for the agent of one node. It adds the peers from which the agent receives
// heartbeats, and marks Services that have endpoints on dead nodes. It can be frozen while the node cannot reach the
// API. It is safe for concurrent use.
type NodeView struct {
	builder     *Builder
	nodeName    string
	subscribers subscribers

	mu              sync.Mutex // guards the fields below
	frozen          bool
	builderSnapshot *model.Snapshot // not updated while frozen
	peers           []model.Peer
	current         *model.Snapshot // builderSnapshot with the peers and dead nodes added
	needsRebuild    bool            // current is outdated
}

// NewNodeView returns the view of builder for the named node. Subscribers learn of the Builder's snapshots only while
// Run is running.
func NewNodeView(builder *Builder, node string) *NodeView {
	return &NodeView{
		builder:         builder,
		nodeName:        node,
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
		v.current = v.builderSnapshot.WithPeers(v.peers).WithDeadNodes(model.DeadNodes(v.nodeName, v.peers), v.current)
		v.needsRebuild = false
	}
	return v.current
}

// SetPeers replaces the agent's peers, even while the view is frozen. The caller must not modify peers afterwards.
func (v *NodeView) SetPeers(peers []model.Peer) {
	v.mu.Lock()
	defer v.mu.Unlock()

	v.currentLocked()
	v.peers = peers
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
