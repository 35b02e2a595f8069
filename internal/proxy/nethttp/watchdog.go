package nethttp

import (
	"sync"
	"sync/atomic"
	"time"
)

// writeWatchdog resets an HTTP/2 or HTTP/3 stream whose write is blocked on flow control for too long. The connection's
// write timeout does not cover that wait, and setting a deadline for each write would be expensive. Its methods may be
// called on nil.
type writeWatchdog struct {
	timeout       time.Duration
	activeWriters *atomic.Int32 // streams of the same connection that are currently in a write
	resetStream   func()

	mu              sync.Mutex
	timer           *time.Timer
	writing         bool
	timeoutExtended bool // the timeout of the current write was already extended
	timedOut        bool
}

// beginWrite starts the timer before a write.
func (s *writeWatchdog) beginWrite() {
	if s == nil {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.activeWriters.Add(1)
	s.writing = true
	s.timeoutExtended = false
	if s.timer == nil {
		s.timer = time.AfterFunc(s.timeout, s.onTimeout)
	} else {
		s.timer.Reset(s.timeout)
	}
}

// endWrite stops the timer after a write. Once it returns, resetStream is not running.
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

// hasTimedOut reports whether a write has timed out. It must not be called during a write.
func (s *writeWatchdog) hasTimedOut() bool { return s != nil && s.timedOut }

// onTimeout resets the stream, unless the write has finished. It first extends the timeout once if other streams are
// writing too.
func (s *writeWatchdog) onTimeout() {
	s.mu.Lock()
	defer s.mu.Unlock()

	others := s.activeWriters.Load() - 1
	switch {
	case !s.writing:
		// The write finished just as the timer fired.
	case others > 0 && !s.timeoutExtended: // the streams share a slow client's bandwidth, so allow more time
		s.timeoutExtended = true
		s.timer.Reset(time.Duration(others) * s.timeout)
	default:
		s.timedOut = true
		s.resetStream()
	}
}
