package fakecri

import (
	"time"

	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// SetClockBack imitates a step of the machine's clock: all times that were recorded so far move into the future.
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

// CutPower ends all sandboxes and containers, and keeps their records.
func (r *Runtime) CutPower() {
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

// Backdate makes the sandboxes and containers of one attempt look as if they were created earlier.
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
