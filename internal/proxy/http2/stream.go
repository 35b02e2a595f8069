package http2

import (
	"context"
	"io"
	"sync"
	"time"

	h2 "golang.org/x/net/http2"

	"minato/internal/proxy/message"
)

// stream is one request, and its message.Responder.
type stream struct {
	conn    *conn
	id      uint32
	request message.Request
	upload  *upload // nil if the request has ended with its header
	ctx     context.Context
	cancel  context.CancelFunc

	changed   sync.Cond // wakes the goroutines that read the upload and that send the response
	err       error     // why it was reset
	unclaimed int       // its part of conn.unclaimed; 0 once a budget counts it
	answered  bool      // the whole response is queued

	credit      int64  // its window for DATA, less outflow.initial
	needsWindow bool   // it is about to send content
	waited      bool   // for its turn
	queued      uint64 // the end of its last frame in the output
}

var streams = sync.Pool{New: func() any { return new(stream) }}

// awaitPlace counts a new stream as working, and reports whether there is room for it. Otherwise some of the others
// are closed, and end soon without further frames. A queue would hold memory that no budget counts, and an immediate
// refusal would hit browsers that leave one page for the next. The caller has the mutex.
func (c *conn) awaitPlace() bool {
	for c.working++; c.working > message.MaxStreams; {
		if c.fullSince.IsZero() {
			c.fullSince = time.Now()
		}
		if !wait(&c.relieved, c.fullSince.Add(placeTimeout)) {
			c.working--
			return false
		}
	}
	c.fullSince = time.Time{}
	return true
}

// start opens the stream, and lets a worker serve it. The caller has the mutex.
func (s *stream) start(ended bool) {
	c := s.conn
	r := &s.request
	r.Conn = c.about
	s.changed.L = &c.mu
	s.ctx, s.cancel = context.WithCancel(context.Background())
	if !ended {
		s.upload = newUpload(s)
		r.Body.Stream = s.upload
	}
	s.hold(streamMemory + r.HeadSize())
	c.streams[s.id] = s
	c.server.workers.start(s)
}

// hold counts memory until a budget does; see maxUnclaimed.
func (s *stream) hold(size int) {
	s.unclaimed += size
	s.conn.unclaimed += size
}

func (s *stream) serve() {
	defer s.end()
	defer s.conn.server.logPanic()
	if s.ctx.Err() == nil { // the client still wants a response
		s.conn.server.Handler.Serve(s.ctx, &s.request, s)
	}
}

// MarkCounted is for message.Pacer.
func (s *stream) MarkCounted() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.hold(-s.unclaimed)
	s.conn.relieved.Signal()
}

// end frees the stream's place after its Handler.
func (s *stream) end() {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()

	code := h2.ErrCodeInternal
	if s.answered {
		code = h2.ErrCodeNo // the rest of the upload is not needed (section 8.1)
	}
	if s.err == nil && !s.upload.complete() {
		c.crossing = burst
	}

	s.reset(code, io.ErrClosedPipe)
	s.hold(-s.unclaimed)
	c.relieved.Signal()
	c.working--
	if c.working == 0 {
		c.idleSince = time.Now()
		c.finishIfIdle()
	}
	if s.answered && s.upload == nil && !s.waited { // so no timer and no other goroutine can have it
		*s = stream{request: message.Request{Header: s.request.Header.Reset()}}
		streams.Put(s)
	}
}

// closed and the following functions need the mutex.
func (s *stream) closed() bool { return s.err != nil || (s.answered && s.upload.complete()) }

// update is called after each change of the stream's state.
func (s *stream) update() {
	s.changed.Broadcast()
	if s.closed() {
		delete(s.conn.streams, s.id)
	}
}

// reset aborts the stream, and tells the client unless it is closed already.
func (s *stream) reset(code h2.ErrCode, cause error) {
	if !s.closed() {
		s.conn.sendReset(s.id, code)
	}
	s.abort(cause)
}

// abort cancels the request, and makes its reads and writes fail.
func (s *stream) abort(cause error) {
	if s.err == nil {
		s.err = cause
		s.cancel()
		s.upload.drop()
		s.update()
	}
}

// wait returns after a change, or at the deadline, which may be zero. It returns false if the deadline had passed.
func wait(changed *sync.Cond, deadline time.Time) bool {
	if !deadline.IsZero() {
		left := time.Until(deadline)
		if left <= 0 {
			return false
		}
		defer time.AfterFunc(left, func() {
			changed.L.Lock()
			defer changed.L.Unlock()
			changed.Broadcast()
		}).Stop()
	}
	changed.Wait()
	return true
}
