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
	upload  *upload // nil if the request has no body
	ctx     context.Context
	cancel  context.CancelFunc

	stateChanged     sync.Cond // wakes the goroutines that read the upload and that send the response
	err              error     // why the stream was reset; nil until then
	unaccountedBytes int       // memory that no budget covers yet; 0 after MarkCounted
	responseQueued   bool      // the whole response is queued

	sendWindowDelta int64 // WINDOW_UPDATE increments received, minus body bytes sent
	needsWindow     bool  // the next frame carries body data
	hasWaitedToSend bool
	lastFrameEnd    uint64 // value of output.totalQueued after this stream's latest frame
}

var streamPool = sync.Pool{New: func() any { return new(stream) }}

// acquireHandlerSlot reserves one of the MaxStreams Handlers that a connection may run at once, and reports whether it
// got one. The caller holds conn.mu.
//
// All slots can be taken only if Handlers of cancelled streams are still running. They return soon, so it waits
// briefly. Refusing at once would hurt browsers, which cancel many streams when they leave a page. A queue would hold
// memory outside the budget.
func (c *conn) acquireHandlerSlot() bool {
	c.activeHandlers++
	for c.activeHandlers > message.MaxStreams {
		if c.handlersFullSince.IsZero() {
			c.handlersFullSince = time.Now()
		}
		if !waitUntil(&c.capacityFreed, c.handlersFullSince.Add(handlerSlotTimeout)) {
			c.activeHandlers--
			return false
		}
	}
	c.handlersFullSince = time.Time{}
	return true
}

// start opens the stream and hands it to a worker. The caller holds conn.mu.
func (s *stream) start(endStream bool) {
	c := s.conn
	r := &s.request
	r.Conn = c.info
	s.stateChanged.L = &c.mu
	s.ctx, s.cancel = context.WithCancel(context.Background())
	if !endStream {
		s.upload = newUpload(s)
		r.Body.Stream = s.upload
	}

	s.addUnaccountedBytes(streamOverheadBytes + r.HeadSize())
	c.streams[s.id] = s
	c.server.workers.dispatch(s)
}

// addUnaccountedBytes tracks memory that is not yet charged to a budget; see maxUnaccountedBytes.
func (s *stream) addUnaccountedBytes(size int) {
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

// MarkCounted implements message.ReadThrottler.
func (s *stream) MarkCounted() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.addUnaccountedBytes(-s.unaccountedBytes)
	s.conn.capacityFreed.Signal()
}

// release closes the stream and frees its Handler slot after the Handler has returned.
func (s *stream) release() {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()

	// Choose the error code for RST_STREAM, which is sent only if the response or the request body is unfinished.
	code := h2.ErrCodeInternal
	if s.responseQueued {
		code = h2.ErrCodeNo // the rest of the upload is not needed (RFC 9113, section 8.1)
	}
	if s.err == nil && !s.upload.isComplete() {
		c.expectedLateDataFrames = tokenBucketSize // the client keeps sending DATA until it sees the reset
	}

	s.reset(code, io.ErrClosedPipe)
	s.addUnaccountedBytes(-s.unaccountedBytes)
	c.capacityFreed.Signal()
	c.activeHandlers--
	if c.activeHandlers == 0 {
		c.idleSince = time.Now()
		c.finishIfIdle()
	}

	// Reuse the stream only if no timer or other goroutine can still refer to it.
	if s.responseQueued && s.upload == nil && !s.hasWaitedToSend {
		*s = stream{request: message.Request{Header: s.request.Header.Reset()}}
		streamPool.Put(s)
	}
}

// isClosed reports whether the stream was reset, or has ended in both directions. This function and those below it
// require conn.mu.
func (s *stream) isClosed() bool {
	return s.err != nil || (s.responseQueued && s.upload.isComplete())
}

// notifyChanged wakes the stream's waiters after a state change, and removes a closed stream from the connection.
func (s *stream) notifyChanged() {
	s.stateChanged.Broadcast()
	if s.isClosed() {
		delete(s.conn.streams, s.id)
	}
}

// reset aborts the stream, and sends RST_STREAM unless the stream is already closed.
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

// waitUntil waits until changed is signalled or the deadline arrives. A zero deadline means no limit. It returns false,
// without waiting, if the deadline has already passed.
func waitUntil(changed *sync.Cond, deadline time.Time) bool {
	if !deadline.IsZero() {
		remaining := time.Until(deadline)
		if remaining <= 0 {
			return false
		}
		timer := time.AfterFunc(remaining, func() {
			changed.L.Lock()
			defer changed.L.Unlock()
			changed.Broadcast()
		})
		defer timer.Stop()
	}

	changed.Wait()
	return true
}
