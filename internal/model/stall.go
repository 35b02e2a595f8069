package model

import "time"

// StallGracePeriod is how long a node may miss heartbeats before the open connections through it are abandoned. An
// overloaded node or a paused agent also misses heartbeats, but usually recovers within this time.
const StallGracePeriod = 10 * time.Second

// StallGracePeriod returns the default StallGracePeriod, or the Service's drain timeout if that is shorter.
func (s *Service) StallGracePeriod() time.Duration {
	if s.DrainTimeout == nil {
		return StallGracePeriod
	}
	return min(StallGracePeriod, *s.DrainTimeout)
}
