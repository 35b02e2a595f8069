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

	changed          sync.Cond // wakes the goroutines that read the upload and that send the response
	err              error     // why it was reset
	unaccountedBytes int       // its part of conn.unaccountedBytes; 0 once a budget counts it
	responseQueued   bool      // the whole response is queued

	windowDelta   int64  // its window for DATA, less outflow.initialStreamWindow
	needsWindow   bool   // it is about to send content
	waitedForTurn bool   // for its turn
	queuedOffset  uint64 // the end of its last frame in the output
}

var streamPool = sync.Pool{New: func() any { return new(stream) }}

// acquireHandlerSlot counts a new stream as working, and reports whether there is room for it. Otherwise some of the others
// are closed, and end soon without further frames. A queue would hold memory that no budget counts, and an immediate
// refusal would hit browsers that leave one page for the next. The caller has the mutex.
func (c *conn) acquireHandlerSlot() bool {
	for c.activeHandlers++; c.activeHandlers > message.MaxStreams; {
		if c.fullSince.IsZero() {
			c.fullSince = time.Now()
		}
		if !waitUntil(&c.capacityFreed, c.fullSince.Add(handlerSlotTimeout)) {
			c.activeHandlers--
			return false
		}
	}
	c.fullSince = time.Time{}
	return true
}

// start opens the stream, and lets a worker serve it. The caller has the mutex.
func (s *stream) start(endStream bool) {
	c := s.conn
	r := &s.request
	r.Conn = c.info
	s.changed.L = &c.mu
	s.ctx, s.cancel = context.WithCancel(context.Background())
	if !endStream {
		s.upload = newUpload(s)
		r.Body.Stream = s.upload
	}
	s.addUnaccounted(streamOverheadBytes + r.HeadSize())
	c.streams[s.id] = s
	c.server.workers.dispatch(s)
}

// addUnaccounted counts memory until a budget does; see maxUnaccountedBytes.
func (s *stream) addUnaccounted(size int) {
	s.unaccountedBytes += size
	s.conn.unaccountedBytes += size
}

func (s *stream) serve() {
	defer s.release()
	defer s.conn.server.logPanic()
	if s.ctx.Err() == nil { // the client still wants a response
		s.conn.server.Handler.Serve(s.ctx, &s.request, s)
	}
}

// MarkCounted is for message.Pacer.
func (s *stream) MarkCounted() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.addUnaccounted(-s.unaccountedBytes)
	s.conn.capacityFreed.Signal()
}

// release frees the stream's place after its Handler.
func (s *stream) release() {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()

	code := h2.ErrCodeInternal
	if s.responseQueued {
		code = h2.ErrCodeNo // the rest of the upload is not needed (section 8.1)
	}
	if s.err == nil && !s.upload.isComplete() {
		c.freeDataFrames = allowanceBurst
	}

	s.reset(code, io.ErrClosedPipe)
	s.addUnaccounted(-s.unaccountedBytes)
	c.capacityFreed.Signal()
	c.activeHandlers--
	if c.activeHandlers == 0 {
		c.idleSince = time.Now()
		c.finishIfIdle()
	}
	if s.responseQueued && s.upload == nil && !s.waitedForTurn { // so no timer and no other goroutine can have it
		*s = stream{request: message.Request{Header: s.request.Header.Reset()}}
		streamPool.Put(s)
	}
}

// isClosed and the following functions need the mutex.
func (s *stream) isClosed() bool { return s.err != nil || (s.responseQueued && s.upload.isComplete()) }

// notifyChanged is called after each change of the stream's state.
func (s *stream) notifyChanged() {
	s.changed.Broadcast()
	if s.isClosed() {
		delete(s.conn.streams, s.id)
	}
}

// reset aborts the stream, and tells the client unless it is closed already.
func (s *stream) reset(code h2.ErrCode, cause error) {
	if !s.isClosed() {
		s.conn.sendReset(s.id, code)
	}
	s.abort(cause)
}

// abort cancels the request, and makes its reads and writes fail.
func (s *stream) abort(cause error) {
	if s.err == nil {
		s.err = cause
		s.cancel()
		s.upload.discardBuffered()
		s.notifyChanged()
	}
}

// waitUntil returns after a change, or at the deadline, which may be zero. It returns false if the deadline had passed.
func waitUntil(changed *sync.Cond, deadline time.Time) bool {
	if !deadline.IsZero() {
		remaining := time.Until(deadline)
		if remaining <= 0 {
			return false
		}
		defer time.AfterFunc(remaining, func() {
			changed.L.Lock()
			defer changed.L.Unlock()
			changed.Broadcast()
		}).Stop()
	}
	changed.Wait()
	return true
}
