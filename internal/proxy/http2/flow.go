package http2

import (
	"os"
	"slices"
	"time"

	h2 "golang.org/x/net/http2"
)

// receiveWindow is the receive window of a stream or a connection. Every function in this file requires conn.mu.
type receiveWindow struct {
	available  int64 // bytes that the client may still send
	freedBytes int64 // bytes consumed but not yet returned with WINDOW_UPDATE
}

// consume subtracts n bytes from the window, and reports whether they fit.
func (f *receiveWindow) consume(n int64) bool {
	f.available -= n
	return f.available >= 0
}

// takeIncrement returns the increment for the next WINDOW_UPDATE frame, and grows the window by it. To avoid tiny
// updates, it returns 0 while fewer than minIncrement bytes are freed, unless the window is about to run out.
func (f *receiveWindow) takeIncrement(minIncrement int64) (increment int64) {
	if f.freedBytes >= min(minIncrement, f.available) {
		increment = f.freedBytes
		f.available += f.freedBytes
		f.freedBytes = 0
	}
	return increment
}

// returnConnWindow lets the client send n more bytes over the connection.
func (c *conn) returnConnWindow(n int64) {
	c.receiveWindow.freedBytes += n
	c.sendWindowUpdate(0, c.receiveWindow.takeIncrement(c.server.Window.StreamBytes/2))
}

func (c *conn) sendWindowUpdate(id uint32, increment int64) {
	if increment > 0 && c.phase != phaseFinished {
		_ = c.framer.WriteWindowUpdate(id, uint32(increment))
	}
}

// sendScheduler tracks the send windows of a connection. When the window or the output buffer is full, it decides which
// stream sends next.
type sendScheduler struct {
	connWindow          int64     // the connection's send window
	initialStreamWindow int64     // the client's SETTINGS_INITIAL_WINDOW_SIZE
	activeSenders       int       // streams currently inside sendPart
	waitingStreams      []*stream // senders waiting for their turn, oldest first
}

// nextSender returns the first waiting stream that is able to send, or nil.
func (f *sendScheduler) nextSender() *stream {
	for _, s := range f.waitingStreams {
		if s.canSend() {
			return s
		}
	}
	return nil
}

// wakeNextSender wakes the stream whose turn it is. Call it whenever the result of nextSender may have changed.
func (f *sendScheduler) wakeNextSender() {
	if s := f.nextSender(); s != nil {
		s.stateChanged.Broadcast()
	}
}

// sendWindow returns how many body bytes the stream may send. A SETTINGS frame can make the result negative.
func (s *stream) sendWindow() int64 {
	return min(s.conn.sendScheduler.connWindow, s.conn.sendScheduler.initialStreamWindow+s.sendWindowDelta)
}

func (s *stream) canSend() bool {
	return s.conn.out.hasRoom() && (!s.needsWindow || s.sendWindow() > 0)
}

// sendWait tracks how long one part of a response has waited to be sent.
type sendWait struct {
	since time.Time
	// maxSenders is the highest number of streams that were sending during the wait. The write timeout is multiplied by
	// this number, because all these streams share the client's bandwidth.
	maxSenders int
}

// awaitTurnToSend blocks until the stream may queue frames. After queueing them, the caller must call wakeNextSender.
func (s *stream) awaitTurnToSend(needsWindow bool, wait *sendWait) error {
	c := s.conn
	flow := &s.conn.sendScheduler
	s.needsWindow = needsWindow
	if s.err != nil || (s.canSend() && flow.nextSender() == nil) { // no need to wait
		return s.err
	}

	// Flush before waiting, because the client may send WINDOW_UPDATE only after it has received the queued frames.
	if err := c.out.flush(s.lastFrameEnd, writeNow); err != nil {
		return err
	}

	s.hasWaitedToSend = true
	if wait.since.IsZero() {
		wait.since = time.Now()
	}

	// Wait until this stream is the first in the queue that can send.
	flow.waitingStreams = append(flow.waitingStreams, s)
	for s.err == nil && flow.nextSender() != s {
		wait.maxSenders = max(wait.maxSenders, flow.activeSenders)
		deadline := wait.since.Add(time.Duration(wait.maxSenders) * c.server.WriteTimeout)
		if !waitUntil(&s.stateChanged, deadline) {
			s.reset(h2.ErrCodeInternal, os.ErrDeadlineExceeded) // sets s.err, which ends the loop
		}
	}

	flow.waitingStreams = slices.DeleteFunc(flow.waitingStreams, func(other *stream) bool { return other == s })
	flow.wakeNextSender()
	return s.err
}
