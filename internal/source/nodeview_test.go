package source

import (
	"testing"
	"testing/synctest"

	"minato/internal/model"
)

// viewed is a complete Builder with a View of it, and a subscription.
func viewed(t *testing.T) (*Builder, *NodeView, <-chan struct{}) {
	t.Helper()
	b := NewBuilder()
	b.Update(func(e *Batch) {
		e.Services.Replace(nil)
		e.EndpointSlices.Replace(nil)
		e.Nodes.Replace(nil)
		e.Namespaces.Replace(nil)
	})
	v := NewNodeView(b)
	go v.Run(t.Context())
	changed, cancel := v.Subscribe()
	t.Cleanup(cancel)
	synctest.Wait()
	<-changed
	return b, v, changed
}

func told(changed <-chan struct{}) bool {
	synctest.Wait()
	select {
	case <-changed:
		return true
	default:
		return false
	}
}

func TestAViewFollowsItsBuilder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, v, changed := viewed(t)
		b.Update(func(e *Batch) { e.Nodes.Set(&model.Node{Name: "node1"}) })
		if !told(changed) || v.Current().NodeByName("node1") == nil || v.Current().Revision != b.Current().Revision {
			t.Error("the new node is not seen")
		}
	})
}

func TestAFrozenViewStaysUntilItThaws(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, v, changed := viewed(t)
		v.SetFrozen(true)
		before := v.Current()
		b.Update(func(e *Batch) { e.Nodes.Set(&model.Node{Name: "node1"}) })
		if told(changed) || v.Current() != before || !v.IsFrozen() {
			t.Error("something passes through")
		}
		v.SetFrozen(false)
		if !told(changed) || v.Current().NodeByName("node1") == nil {
			t.Error("the new node is not seen")
		}
	})
}

func TestPeersAreSeenEvenWhileFrozen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, v, changed := viewed(t)
		v.SetFrozen(true)
		v.SetLiveness(model.Liveness{Peers: []model.Peer{{NodeName: "node2", State: model.PeerDead}}})
		if !told(changed) || len(v.Current().Liveness.Peers) != 1 {
			t.Error("the peer is not seen")
		}
		if first := v.Current(); first != v.Current() || b.Current().Liveness.Peers != nil {
			t.Error("a View makes a snapshot once, and leaves the Builder's alone")
		}
	})
}
