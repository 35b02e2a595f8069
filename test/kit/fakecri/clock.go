package fakecri

import (
	"time"

	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// SetClockBack simulates setting the system clock back by d: it moves all recorded timestamps d into the future.
func (r *Runtime) SetClockBack(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, s := range r.sandboxes {
		s.createdAt = s.createdAt.Add(d)
	}
	for _, c := range r.containers {
		for _, t := range []*time.Time{&c.createdAt, &c.startedAt, &c.finishedAt} {
			if !t.IsZero() {
				*t = t.Add(d)
			}
		}
	}
}

// SimulatePowerLoss simulates a power failure. It stops all sandboxes and containers but keeps their records.
func (r *Runtime) SimulatePowerLoss() {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, s := range r.sandboxes {
		s.ready = false
	}
	for _, c := range r.containers {
		if c.state == cri.ContainerState_CONTAINER_RUNNING {
			r.markExited(c, 255)
		}
	}
}

// Backdate moves the creation time of all sandboxes and containers with the given attempt number back by d.
func (r *Runtime) Backdate(attempt uint32, d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, s := range r.sandboxes {
		if s.config.Metadata.Attempt == attempt {
			s.createdAt = s.createdAt.Add(-d)
		}
	}
	for _, c := range r.containers {
		if c.config.Metadata.Attempt == attempt {
			c.createdAt = c.createdAt.Add(-d)
		}
	}
}
