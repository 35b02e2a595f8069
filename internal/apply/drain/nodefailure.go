package drain

import (
	"time"

	"minato/internal/model"
)

const (
	// confirmDeadDelay is how long a node must miss heartbeats before it can be confirmed dead. TCP connections survive a
	// shorter network outage.
	confirmDeadDelay = 30 * time.Second

	// deletedNodeTTL is the minimum time for which a deleted Node stays confirmed dead, because its endpoints may be
	// updated after the deletion.
	deletedNodeTTL = time.Minute
)

// failureSigns records when each sign of a node's failure first appeared. A zero time means that the sign is absent.
type failureSigns struct {
	heartbeatLostAt   time.Time // the node's heartbeats stopped arriving
	readyUnknownSince time.Time // the Node has the condition Ready=Unknown
	deletedAt         time.Time // the Node was deleted while it had Ready=Unknown and sent no heartbeats
}

// confirmedDeadAt returns the time from which the node counts as dead. ok is true only if its heartbeats have stopped
// and the Kubernetes API also reports it as failed.
func (f failureSigns) confirmedDeadAt() (at time.Time, ok bool) {
	if !f.deletedAt.IsZero() {
		return f.deletedAt, true
	}

	at = laterOf(f.heartbeatLostAt.Add(confirmDeadDelay), f.readyUnknownSince)
	ok = !f.heartbeatLostAt.IsZero() && !f.readyUnknownSince.IsZero()
	return at, ok
}

func laterOf(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// suspectNodes holds the nodes that show at least one sign of failure, by name.
type suspectNodes map[string]failureSigns

// update recomputes which nodes show signs of failure in snapshot next. It reports whether any node's signs have
// changed since snapshot old.
func (s suspectNodes) update(old, next *model.Snapshot, nodeChanges []model.NodeChange, now time.Time) (changed bool) {
	if len(nodeChanges) == 0 && old.Liveness.Equal(next.Liveness) {
		return false
	}

	// updateNode recomputes the signs of one node. A node without any sign is no longer a suspect.
	updateNode := func(name string) {
		signs := s[name].updated(name, old, next, now)
		if signs != s[name] {
			changed = true
		}
		if signs == (failureSigns{}) {
			delete(s, name)
		} else {
			s[name] = signs
		}
	}

	// Check every node whose signs may have changed.
	for name := range s {
		updateNode(name)
	}
	for _, change := range nodeChanges {
		updateNode(change.Name)
	}
	for _, name := range next.DeadNodes() {
		updateNode(name)
	}
	return changed
}

// updated returns the named node's failure signs in snapshot next. f must be its signs in snapshot old.
func (f failureSigns) updated(name string, old, next *model.Snapshot, now time.Time) failureSigns {
	if next.Node != nil && next.Node.Name == name {
		return failureSigns{} // a node never suspects itself
	}

	oldNode := old.NodeByName(name)
	node := next.NodeByName(name)
	f.heartbeatLostAt = time.Time{}
	if peer, _ := next.Liveness.Peer(name); peer.State == model.PeerDead {
		f.heartbeatLostAt = peer.FailedAt
	}
	f.readyUnknownSince = trueSince(f.readyUnknownSince, now, node != nil && node.ReadyUnknown)

	deletedWhileUnknown := node == nil && oldNode != nil && oldNode.ReadyUnknown
	switch {
	case deletedWhileUnknown && !isPeerAlive(old, name) && !isPeerAlive(next, name):
		f.deletedAt = now // the Node was deleted while unresponsive, which confirms that it is dead
	case node != nil || now.Sub(f.deletedAt) > deletedNodeTTL:
		f.deletedAt = time.Time{} // the Node is back, or its deletion is too long ago to matter
	}
	return f
}

// trueSince returns the time at which a condition became true, or the zero time if it is false. previous is the result
// of the last call for the same condition.
func trueSince(previous, now time.Time, isTrue bool) time.Time {
	switch {
	case !isTrue:
		return time.Time{}
	case previous.IsZero():
		return now
	}
	return previous
}

// isPeerAlive reports whether a node sends heartbeats, or whether its kernel responds although its agent is down.
func isPeerAlive(s *model.Snapshot, node string) bool {
	peer, _ := s.Liveness.Peer(node)
	return peer.State != model.PeerDead && !peer.Unheard
}
