package http2

import (
	"os"
	"slices"
	"time"

	h2 "golang.org/x/net/http2"
)

// inflow is the window of a stream or a connection for DATA from the client. All in this file needs the mutex.
type inflow struct {
	available int64 // as the client knows it
	freed     int64 // and not yet granted again
}

// consume reports whether a frame fits the window.
func (f *inflow) consume(n int64) bool {
	f.available -= n
	return f.available >= 0
}

// takeIncrement returns the increment for WINDOW_UPDATE. It is 0 while that is below least and the client has enough left.
func (f *inflow) takeIncrement(minIncrement int64) (increment int64) {
	if f.freed >= min(minIncrement, f.available) {
		increment = f.freed
		f.available = f.available + f.freed
		f.freed = 0
	}
	return increment
}

// returnConnWindow lets the client send n more bytes over the connection.
func (c *conn) returnConnWindow(n int64) {
	c.inflow.freed += n
	c.sendWindowUpdate(0, c.inflow.takeIncrement(c.server.Window.StreamBytes/2))
}

func (c *conn) sendWindowUpdate(id uint32, increment int64) {
	if increment > 0 && c.phase != phaseFinished {
		_ = c.framer.WriteWindowUpdate(id, uint32(increment))
	}
}

// outflow lets the streams take turns at the connection's window, and at the room in its output.
type outflow struct {
	window              int64     // of the connection
	initialStreamWindow int64     // of each stream
	activeSenders       int       // streams that have a part of their response for the client
	waiting             []*stream // those of them that wait for their turn, in their order
}

// nextSender returns the first waiting stream that can go on; nil if none can.
func (f *outflow) nextSender() *stream {
	for _, s := range f.waiting {
		if s.canSend() {
			return s
		}
	}
	return nil
}

// wakeNextSender is called whenever the result of next may have changed.
func (f *outflow) wakeNextSender() {
	if s := f.nextSender(); s != nil {
		s.changed.Broadcast()
	}
}

// sendWindow returns how many bytes of content the stream may send. SETTINGS can make that negative.
func (s *stream) sendWindow() int64 {
	return min(s.conn.outflow.window, s.conn.outflow.initialStreamWindow+s.windowDelta)
}

func (s *stream) canSend() bool {
	return s.conn.out.hasRoom() && (!s.needsWindow || s.sendWindow() > 0)
}

// turnWait is the time that one part of a response has waited.
type turnWait struct {
	since      time.Time
	maxSenders int // the most that were sending meanwhile. A slow client may have asked for many responses at once
}

// awaitTurn returns when the stream may queue frames. The caller must then call outflow.wakeNextSender.
func (s *stream) awaitTurn(needsWindow bool, wait *turnWait) error {
	c := s.conn
	flow := &s.conn.outflow
	s.needsWindow = needsWindow
	if s.err != nil || (s.canSend() && flow.nextSender() == nil) {
		return s.err
	}
	if err := c.out.flush(s.queuedOffset, false); err != nil { // the client may need these frames to go on
		return err
	}

	s.waitedForTurn = true
	if wait.since.IsZero() {
		wait.since = time.Now()
	}

	for flow.waiting = append(flow.waiting, s); s.err == nil && flow.nextSender() != s; {
		wait.maxSenders = max(wait.maxSenders, flow.activeSenders)
		if !waitUntil(&s.changed, wait.since.Add(time.Duration(wait.maxSenders)*c.server.WriteTimeout)) {
			s.reset(h2.ErrCodeInternal, os.ErrDeadlineExceeded)
		}
	}

	flow.waiting = slices.DeleteFunc(flow.waiting, func(other *stream) bool { return other == s })
	flow.wakeNextSender()
	return s.err
}
