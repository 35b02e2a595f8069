package nethttp

import (
	"sync"
	"sync/atomic"
	"time"
)

// writeWatchdog resets a stream of HTTP/2 if a write waits too long for flow control. The connection does not notice this wait,
// and a deadline for each write would cost a message to the connection's goroutine. Its methods may be called on nil.
type writeWatchdog struct {
	timeout       time.Duration
	activeWriters *atomic.Int32 // the streams of the connection that are in a write
	resetStream   func()

	mu       sync.Mutex
	timer    *time.Timer
	writing  bool
	extended bool // the write has got more time
	expired  bool
}

// beginWrite is called before a write.
func (s *writeWatchdog) beginWrite() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.activeWriters.Add(1)
	s.writing, s.extended = true, false
	if s.timer == nil {
		s.timer = time.AfterFunc(s.timeout, s.onTimeout)
	} else {
		s.timer.Reset(s.timeout)
	}
}

// endWrite is called after a write. When it returns, reset is not running.
func (s *writeWatchdog) endWrite() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.activeWriters.Add(-1)
	s.writing = false
	s.timer.Stop()
}

// hasReset reports whether a write has taken too long. It must be called between writes.
func (s *writeWatchdog) hasReset() bool { return s != nil && s.expired }

func (s *writeWatchdog) onTimeout() {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch others := s.activeWriters.Load() - 1; {
	case !s.writing:
	case others > 0 && !s.extended: // streams take turns, and a slow client may have asked for many at once
		s.extended = true
		s.timer.Reset(time.Duration(others) * s.timeout)
	default:
		s.expired = true
		s.resetStream()
	}
}
