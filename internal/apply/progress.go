package apply

import (
	"sync"
	"time"
)

// Progress shows whether a Loop keeps up. If the Loop is stuck, in the kernel or after errors, Progress shows since
// when. The zero value is ready; it is safe for concurrent use.
type Progress struct {
	mu      sync.Mutex
	waiting time.Time
	reached time.Time
	queued  time.Time
}

// Times returns the time since when a change has been waiting (zero if none is), and the time when everything was last
// applied (zero if never). Individual Services that the kernel refuses count as applied, since all others work.
func (p *Progress) Times() (waiting, reached time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waiting, p.reached
}

// QueuedAt returns the time when the newest round of changes began to wait; zero if there was none.
func (p *Progress) QueuedAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.waiting.IsZero() {
		return p.waiting
	}
	return p.queued
}

// begin records that a change is waiting, and reports whether it is the only one.
func (p *Progress) begin() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	first := p.waiting.IsZero()
	if first {
		p.waiting = time.Now()
	}
	return first
}

// cancel records that there was nothing to apply.
func (p *Progress) cancel() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = time.Time{}
}

// end records that everything was applied.
func (p *Progress) end() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queued = p.waiting
	p.waiting = time.Time{}
	p.reached = time.Now()
}
