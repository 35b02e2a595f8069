package drain

import (
	"slices"
	"time"

	"minato/internal/model"
)

const (
	// confirmDeadDelay is how long a node must miss its heartbeats. TCP survives a shorter outage of a link.
	confirmDeadDelay = 30 * time.Second
	// deletedNodeTTL is how long a deleted Node counts as dead at least, because its endpoints may change after it.
	deletedNodeTTL = time.Minute
)

// failureSigns records since when there are signs that a node is dead. A zero time means that there is no such sign.
type failureSigns struct {
	deadSince    time.Time // its heartbeats are missing
	unknownSince time.Time // its Node has Ready=Unknown
	deletedAt    time.Time // its Node was deleted while it was Unknown and not heard
}

// confirmedDeadAt returns when the node counts as dead, if nothing changes.
func (w failureSigns) confirmedDeadAt() (at time.Time, dead bool) {
	if !w.deletedAt.IsZero() {
		return w.deletedAt, true
	}
	return laterOf(w.deadSince.Add(confirmDeadDelay), w.unknownSince), !w.deadSince.IsZero() && !w.unknownSince.IsZero()
}

func laterOf(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// suspectNodes has the nodes with at least one witness.
type suspectNodes map[string]failureSigns

// update follows the nodes from one snapshot to the next, and reports whether a witness has changed.
func (all suspectNodes) update(old, next *model.Snapshot, nodes []model.NodeChange, now time.Time) (changed bool) {
	review := func(name string) {
		w, before, node := all[name], old.NodeByName(name), next.NodeByName(name)
		w.deadSince = conditionSince(w.deadSince, now, slices.Contains(next.DeadNodes(), name))
		w.unknownSince = conditionSince(w.unknownSince, now, node != nil && node.Unknown)
		switch {
		case next.Node != nil && next.Node.Name == name:
			w = failureSigns{}
		case node == nil && before != nil && before.Unknown && !isPeerAlive(old, name) && !isPeerAlive(next, name):
			w.deletedAt = now
		case node != nil || now.Sub(w.deletedAt) > deletedNodeTTL:
			w.deletedAt = time.Time{}
		}

		changed = changed || w != all[name]
		all[name] = w
		if w == (failureSigns{}) {
			delete(all, name)
		}
	}
	if len(nodes) == 0 && slices.Equal(old.DeadNodes(), next.DeadNodes()) {
		return false
	}

	for name := range all {
		review(name)
	}

	for _, c := range nodes {
		review(c.Name)
	}

	for _, name := range next.DeadNodes() {
		review(name)
	}
	return changed
}

// conditionSince returns since when a condition holds; zero if it does not.
func conditionSince(start, now time.Time, holds bool) time.Time {
	switch {
	case !holds:
		return time.Time{}
	case start.IsZero():
		return now
	}
	return start
}

// isPeerAlive reports whether heartbeats come from a node, or its kernel answers that only the agent is gone.
func isPeerAlive(s *model.Snapshot, node string) bool {
	return slices.ContainsFunc(s.Peers, func(p model.Peer) bool { return p.NodeName == node && p.State != model.PeerDead })
}
