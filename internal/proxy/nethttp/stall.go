package nethttp

import (
	"sync"
	"sync/atomic"
	"time"
)

// stall resets a stream of HTTP/2 if a write waits too long for flow control. The connection does not notice this wait,
// and a deadline for each write would cost a message to the connection's goroutine. Its methods may be called on nil.
type stall struct {
	limit   time.Duration
	writers *atomic.Int32 // the streams of the connection that are in a write
	reset   func()

	mu       sync.Mutex
	timer    *time.Timer
	writing  bool
	extended bool // the write has got more time
	expired  bool
}

// begin is called before a write.
func (s *stall) begin() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writers.Add(1)
	s.writing, s.extended = true, false
	if s.timer == nil {
		s.timer = time.AfterFunc(s.limit, s.expire)
	} else {
		s.timer.Reset(s.limit)
	}
}

// end is called after a write. When it returns, reset is not running.
func (s *stall) end() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writers.Add(-1)
	s.writing = false
	s.timer.Stop()
}

// hasReset reports whether a write has taken too long. It must be called between writes.
func (s *stall) hasReset() bool { return s != nil && s.expired }

func (s *stall) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch others := s.writers.Load() - 1; {
	case !s.writing:
	case others > 0 && !s.extended: // streams take turns, and a slow client may have asked for many at once
		s.extended = true
		s.timer.Reset(time.Duration(others) * s.limit)
	default:
		s.expired = true
		s.reset()
	}
}
