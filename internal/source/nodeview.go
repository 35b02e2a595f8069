package source

import (
	"context"
	"sync"

	"minato/internal/model"
)

// NodeView gives the agent of one node the snapshots of a Builder. They have the peers that this agent hears, mark the
// Services with endpoints on silent nodes, and do not change while the node cannot reach the API. It is safe for
// concurrent use.
type NodeView struct {
	builder     *Builder
	node        string
	subscribers subscribers

	mu      sync.Mutex // guards all below
	frozen  bool
	base    *model.Snapshot // the newest one of the Builder that the agent may know
	peers   []model.Peer
	current *model.Snapshot // base with peers
	stale   bool            // current has to be made again
}

// NewNodeView makes a View of a Builder for a node. Subscribers are notified while Run runs.
func NewNodeView(builder *Builder, node string) *NodeView {
	return &NodeView{builder: builder, node: node, base: model.EmptySnapshot(), current: model.EmptySnapshot()}
}

// Run notifies subscribers of newer snapshots until ctx ends.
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

// Current is the newest snapshot that the agent may know.
func (v *NodeView) Current() *model.Snapshot {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.currentLocked()
}

// currentLocked is Current. The mutex is held.
func (v *NodeView) currentLocked() *model.Snapshot {
	if base := v.builder.Current(); !v.frozen && base != v.base {
		v.base = base
		v.stale = true
	}
	if v.stale {
		v.current = v.base.WithPeers(v.peers).WithDeadNodes(model.DeadNodes(v.node, v.peers), v.current)
		v.stale = false
	}
	return v.current
}

// SetPeers replaces the peers that the agent hears, also while the View is frozen. The caller gives p away.
func (v *NodeView) SetPeers(peers []model.Peer) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.currentLocked()
	v.peers = peers
	v.stale = true
	v.subscribers.notifyAll()
}

// SetFrozen keeps the agent at the present snapshot, or lets it have newer ones again.
func (v *NodeView) SetFrozen(frozen bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.frozen == frozen {
		return
	}
	v.currentLocked()
	v.frozen = frozen
	if !frozen {
		v.subscribers.notifyAll()
	}
}

// IsFrozen reports whether newer snapshots are stopped.
func (v *NodeView) IsFrozen() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.frozen
}

// Subscribe is as Builder.Subscribe.
func (v *NodeView) Subscribe() (changed <-chan struct{}, cancel func()) {
	return v.subscribers.subscribe(v)
}
