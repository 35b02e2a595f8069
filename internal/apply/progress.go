package apply

import (
	"sync"
	"time"
)

// Progress shows whether a Loop keeps up. If the Loop is stuck, in the kernel or after errors, Progress shows since
// when. The zero value is ready; it is safe for concurrent use.
type Progress struct {
	mu           sync.Mutex
	waitingSince time.Time
	appliedAt    time.Time
	lastQueuedAt time.Time
}

// Times returns the time since when a change has been waiting (zero if none is), and the time when everything was last
// applied (zero if never). Individual Services that the kernel refuses count as applied, since all others work.
func (p *Progress) Times() (waiting, reached time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waitingSince, p.appliedAt
}

// QueuedAt returns the time when the newest round of changes began to wait; zero if there was none.
func (p *Progress) QueuedAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.waitingSince.IsZero() {
		return p.waitingSince
	}
	return p.lastQueuedAt
}

// markWaiting records that a change is waiting, and reports whether it is the only one.
func (p *Progress) markWaiting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	first := p.waitingSince.IsZero()
	if first {
		p.waitingSince = time.Now()
	}
	return first
}

// clearWaiting records that there was nothing to apply.
func (p *Progress) clearWaiting() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waitingSince = time.Time{}
}

// markApplied records that everything was applied.
func (p *Progress) markApplied() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastQueuedAt = p.waitingSince
	p.waitingSince = time.Time{}
	p.appliedAt = time.Now()
}
