package dashboard

import (
	"sync"
	"time"
)

// maxAbsence is how long all pages may be closed or hidden before the dashboard starts afresh. After that, nobody knows
// when the counters grew, or whether a problem went away in between.
const maxAbsence = 2 * time.Minute

// attendance knows since when the dashboard has been watching without a break.
type attendance struct {
	mu          sync.Mutex
	since, last time.Time
}

// markPresent records that a page is open.
func (a *attendance) markPresent() {
	a.mu.Lock()
	defer a.mu.Unlock()

	now := time.Now()
	if now.Sub(a.last) > maxAbsence {
		a.since = now
	}
	a.last = now
}

func (a *attendance) watchingSince() time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.since
}

// readingClock measures the time between the readings of one source.
type readingClock struct {
	attendance *attendance
	previous   time.Time
}

// tick returns the time since the previous reading, or 0 if there is none to compare with.
func (c *readingClock) tick(now time.Time) time.Duration {
	previous := c.previous
	c.previous = now
	if previous.Before(c.attendance.watchingSince()) {
		return 0
	}
	return now.Sub(previous)
}
