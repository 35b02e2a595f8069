package apply

import (
	"sync"
	"time"
)

// Progress records whether a Loop keeps up with changes. If the Loop is stuck in a kernel call or in retries, Progress
// shows since when. The zero value is ready to use, and it is safe for concurrent use.
type Progress struct {
	mu                sync.Mutex
	waitingSince      time.Time // when the oldest pending change arrived; zero if there is none
	appliedAt         time.Time // when everything was last applied
	lastRoundQueuedAt time.Time // the value of waitingSince just before appliedAt
}

// Times returns since when a change has been pending, and when everything was last applied. Each is zero if there is no
// such time. A round counts as applied even if the kernel rejected individual Services, because all others work.
func (p *Progress) Times() (waitingSince, appliedAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waitingSince, p.appliedAt
}

// QueuedAt returns when the changes of the latest round started waiting, or the zero time if there were none.
func (p *Progress) QueuedAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.waitingSince.IsZero() {
		return p.waitingSince
	}
	return p.lastRoundQueuedAt
}

// markWaiting records that work is pending. It reports whether the Loop was idle until now.
func (p *Progress) markWaiting() (wasIdle bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	wasIdle = p.waitingSince.IsZero()
	if wasIdle {
		p.waitingSince = time.Now()
	}
	return wasIdle
}

// clearWaiting undoes markWaiting when there turns out to be nothing to apply.
func (p *Progress) clearWaiting() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waitingSince = time.Time{}
}

// markApplied records that all pending changes have been applied.
func (p *Progress) markApplied() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastRoundQueuedAt = p.waitingSince
	p.waitingSince = time.Time{}
	p.appliedAt = time.Now()
}
