// Package livenesstest adds an agent's record of dead nodes to the snapshots of tests.
package livenesstest

import (
	"time"

	"minato/internal/model"
)

// With returns a copy of a snapshot with a record. Unlike Snapshot.WithLiveness, it leaves the Services as they are.
func With(s *model.Snapshot, record model.Liveness) *model.Snapshot {
	next := *s
	next.Liveness = record.After(s.Liveness, time.Now())
	return &next
}

// WithPeers is like With, for an agent that hears most of the others.
func WithPeers(s *model.Snapshot, peers []model.Peer) *model.Snapshot {
	return With(s, model.Liveness{Peers: peers})
}
