package apply

import (
	"sync"
	"time"
)

// Progress records when a Loop last applied all changes, and how long newer changes have been waiting. Health checks
// use it to detect a stuck Loop. The zero value is ready to use, and it is safe for concurrent use.
type Progress struct {
	mu                sync.Mutex
	waitingSince      time.Time // when the oldest pending change arrived; zero if there is none
	appliedAt         time.Time // when everything was last applied
	lastRoundQueuedAt time.Time // when the oldest change of the last applied round arrived
}

// Times returns when the oldest pending change arrived, and when the Loop last applied all changes. Either time may be
// zero. Errors that affect only some Services do not keep a change pending.
func (p *Progress) Times() (waitingSince, appliedAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waitingSince, p.appliedAt
}

// QueuedAt returns when the oldest pending change arrived. If nothing is pending, it returns that time for the last
// applied round, which may be zero.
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
