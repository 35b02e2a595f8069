package model

import "time"

// StallGrace is how long a node may miss its heartbeats before open connections through it are given up. An overloaded
// node or a paused agent is silent too, and usually comes back sooner.
const StallGrace = 10 * time.Second

// StallGrace returns the shorter of the constant StallGrace and the Service's drain timeout.
func (s *Service) StallGrace() time.Duration {
	if s.DrainTimeout == nil {
		return StallGrace
	}
	return min(StallGrace, *s.DrainTimeout)
}
