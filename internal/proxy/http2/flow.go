package http2

import (
	"os"
	"slices"
	"time"

	h2 "golang.org/x/net/http2"
)

// inflow is the window of a stream or a connection for DATA from the client. All in this file needs the mutex.
type inflow struct {
	left  int64 // as the client knows it
	freed int64 // and not yet granted again
}

// take reports whether a frame fits the window.
func (f *inflow) take(n int64) bool {
	f.left -= n
	return f.left >= 0
}

// grant returns the increment for WINDOW_UPDATE. It is 0 while that is below least and the client has enough left.
func (f *inflow) grant(least int64) (increment int64) {
	if f.freed >= min(least, f.left) {
		increment = f.freed
		f.left = f.left + f.freed
		f.freed = 0
	}
	return increment
}

// free lets the client send n more bytes over the connection.
func (c *conn) free(n int64) {
	c.inflow.freed += n
	c.widen(0, c.inflow.grant(c.server.Window.StreamBytes/2))
}

func (c *conn) widen(id uint32, increment int64) {
	if increment > 0 && c.phase != finished {
		_ = c.framer.WriteWindowUpdate(id, uint32(increment))
	}
}

// outflow lets the streams take turns at the connection's window, and at the room in its output.
type outflow struct {
	window  int64     // of the connection
	initial int64     // of each stream
	sending int       // streams that have a part of their response for the client
	waiting []*stream // those of them that wait for their turn, in their order
}

// next returns the first waiting stream that can go on; nil if none can.
func (f *outflow) next() *stream {
	for _, s := range f.waiting {
		if s.canSend() {
			return s
		}
	}
	return nil
}

// wake is called whenever the result of next may have changed.
func (f *outflow) wake() {
	if s := f.next(); s != nil {
		s.changed.Broadcast()
	}
}

// window returns how many bytes of content the stream may send. SETTINGS can make that negative.
func (s *stream) window() int64 { return min(s.conn.outflow.window, s.conn.outflow.initial+s.credit) }

func (s *stream) canSend() bool { return s.conn.out.hasRoom() && (!s.needsWindow || s.window() > 0) }

// stall is the time that one part of a response has waited.
type stall struct {
	since   time.Time
	streams int // the most that were sending meanwhile. A slow client may have asked for many responses at once
}

// awaitTurn returns when the stream may queue frames. The caller must then call outflow.wake.
func (s *stream) awaitTurn(needsWindow bool, waited *stall) error {
	c := s.conn
	f := &s.conn.outflow
	s.needsWindow = needsWindow
	if s.err != nil || (s.canSend() && f.next() == nil) {
		return s.err
	}
	if err := c.out.flush(s.queued, false); err != nil { // the client may need these frames to go on
		return err
	}

	s.waited = true
	if waited.since.IsZero() {
		waited.since = time.Now()
	}

	for f.waiting = append(f.waiting, s); s.err == nil && f.next() != s; {
		waited.streams = max(waited.streams, f.sending)
		if !wait(&s.changed, waited.since.Add(time.Duration(waited.streams)*c.server.WriteTimeout)) {
			s.reset(h2.ErrCodeInternal, os.ErrDeadlineExceeded)
		}
	}

	f.waiting = slices.DeleteFunc(f.waiting, func(other *stream) bool { return other == s })
	f.wake()
	return s.err
}
