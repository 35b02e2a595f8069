package model

import "time"

// StallGracePeriod is how long a node may miss its heartbeats before open connections through it are given up. An
// overloaded node or a paused agent is silent too, and usually comes back sooner.
const StallGracePeriod = 10 * time.Second

// StallGracePeriod returns the shorter of the constant StallGracePeriod and the Service's drain timeout.
func (s *Service) StallGracePeriod() time.Duration {
	if s.DrainTimeout == nil {
		return StallGracePeriod
	}
	return min(StallGracePeriod, *s.DrainTimeout)
}
