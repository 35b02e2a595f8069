package drain

import (
	"slices"
	"time"

	"minato/internal/model"
)

const (
	// deadAfter is how long a node must miss its heartbeats. TCP survives a shorter outage of a link.
	deadAfter = 30 * time.Second
	// rememberDeleted is how long a deleted Node counts as dead at least, because its endpoints may change after it.
	rememberDeleted = time.Minute
)

// witnesses records since when there are signs that a node is dead. A zero time means that there is no such sign.
type witnesses struct {
	silent  time.Time // its heartbeats are missing
	unknown time.Time // its Node has Ready=Unknown
	deleted time.Time // its Node was deleted while it was Unknown and not heard
}

// deadSince returns when the node counts as dead, if nothing changes.
func (w witnesses) deadSince() (at time.Time, dead bool) {
	if !w.deleted.IsZero() {
		return w.deleted, true
	}
	return later(w.silent.Add(deadAfter), w.unknown), !w.silent.IsZero() && !w.unknown.IsZero()
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// suspects has the nodes with at least one witness.
type suspects map[string]witnesses

// update follows the nodes from one snapshot to the next, and reports whether a witness has changed.
func (all suspects) update(old, next *model.Snapshot, nodes []model.NodeChange, now time.Time) (changed bool) {
	review := func(name string) {
		w, before, node := all[name], old.NodeByName(name), next.NodeByName(name)
		w.silent = since(w.silent, now, slices.Contains(next.DeadNodes(), name))
		w.unknown = since(w.unknown, now, node != nil && node.Unknown)
		switch {
		case next.Node != nil && next.Node.Name == name:
			w = witnesses{}
		case node == nil && before != nil && before.Unknown && !hears(old, name) && !hears(next, name):
			w.deleted = now
		case node != nil || now.Sub(w.deleted) > rememberDeleted:
			w.deleted = time.Time{}
		}

		changed = changed || w != all[name]
		all[name] = w
		if w == (witnesses{}) {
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

// since returns since when a condition holds; zero if it does not.
func since(start, now time.Time, holds bool) time.Time {
	switch {
	case !holds:
		return time.Time{}
	case start.IsZero():
		return now
	}
	return start
}

// hears reports whether heartbeats come from a node, or its kernel answers that only the agent is gone.
func hears(s *model.Snapshot, node string) bool {
	return slices.ContainsFunc(s.Peers, func(p model.Peer) bool { return p.NodeName == node && p.State != model.PeerDead })
}
