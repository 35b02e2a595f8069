package http2

import (
	"cmp"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	h2 "golang.org/x/net/http2"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// A DATA frame with maxDataPayload bytes fills one TLS record, and blockSize bytes fill one wire.BatchConn batch.
const (
	maxDataPayload = maxFrameSize - frameHeaderSize
	blockSize      = 4 * maxDataPayload
)

var blockPool = sync.Pool{New: func() any { return new([blockSize]byte) }}

var errResponseLength = errors.New("the body of the response differs from its length")

// responsePart is the portion of a response that is available to send at one time.
type responsePart struct {
	head       *message.Response // nil if the header was already sent
	content    []byte            // at most blockSize bytes
	trailer    message.Header
	isLast     bool
	needsFlush bool // the next part is not ready
}

// WriteInterim implements message.Responder.
func (s *stream) WriteInterim(status int, h message.Header) {
	interim := &message.Response{Status: status, Header: h}
	_ = s.sendPart(responsePart{head: interim, needsFlush: true}) // Respond reports any error
}

// Respond implements message.Responder. It returns only once the stream's last frame is written to the socket, even
// after a reset, so that the request's memory budget also covers its queued frames.
func (s *stream) Respond(r *message.Response) (sent int64, err error) {
	if r.CloseConn && s.closeConnAfterResponse(r) {
		return 0, nil // closeConnAfterResponse has queued the response itself
	}

	switch {
	case !message.HasBody(s.request.Method, r.Status):
		err = s.sendPart(responsePart{head: r, isLast: true})
	case r.Body.Stream == nil:
		sent, err = s.sendBytes(r)
	default:
		sent, err = s.sendStream(r)
	}

	// After a redirect or an error the client may still be uploading. A reset right now could make it drop the body.
	if s.upload != nil && sent > 0 && r.Status >= http.StatusMultipleChoices {
		s.delayReset()
	}
	return sent, err
}

// closeConnAfterResponse starts a graceful shutdown of the connection. If r has no body, it also queues r and returns
// true. Such a response, for example an overload rejection, is not covered by a memory budget and must not wait for the
// client.
func (s *stream) closeConnAfterResponse(r *message.Response) (queued bool) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.err != nil || r.Body.Stream != nil || len(r.Body.Bytes) > 0 {
		c.startDraining()
		return false
	}

	c.sendFinalGoAway()
	s.queueHead(r, true)
	c.out.flushInBackground()
	return true
}

// delayReset briefly waits for the client to end its upload before the stream is reset. curl 7.88 drops a response body
// that arrives together with RST_STREAM.
func (s *stream) delayReset() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()

	deadline := time.Now().Add(wire.SlowPathDelay)
	for !s.isClosed() {
		if !waitUntil(&s.stateChanged, deadline) {
			return
		}
	}
}

// sendBytes sends a response whose body is in memory, one block at a time.
func (s *stream) sendBytes(r *message.Response) (sent int64, err error) {
	part := responsePart{head: r}
	unsent := r.Body.Bytes
	for !part.isLast {
		n := min(len(unsent), blockSize)
		part.content, unsent = unsent[:n], unsent[n:]
		part.isLast = len(unsent) == 0
		if err := s.sendPart(part); err != nil {
			return sent, err
		}
		sent += int64(n)
		part.head = nil
	}
	return sent, nil
}

// sendStream sends a response with a streamed body. It batches the data that is ready and flushes before a read would
// block. A short response thus takes one write, and an empty one ends the stream with its header, as gRPC requires for
// errors.
func (s *stream) sendStream(r *message.Response) (sent int64, err error) {
	block := blockPool.Get().(*[blockSize]byte)
	defer blockPool.Put(block)

	src := r.Body.Stream
	length := r.Body.Length
	for p := (responsePart{head: r}); err == nil; p.head = nil {
		// The first part carries the header, which must not wait for body data. Later parts may block on the read.
		n := 0
		if p.head == nil || src.Ready() {
			n, err = src.Read(block[:])
		}
		total := sent + int64(n)
		wrongLength := length >= 0 && (total > length || (err == io.EOF && total < length))
		// The body contradicts its Content-Length. Drop this read, and fail without ending the stream.
		if wrongLength {
			n = 0
			err = errResponseLength
		}

		p.content = block[:n]
		p.isLast = err == io.EOF
		p.needsFlush = err != nil || !src.Ready()
		if p.isLast {
			p.trailer = src.Trailer()
		}
		if err := s.sendPart(p); err != nil {
			return sent, err
		}
		sent += int64(n)
	}

	if err == io.EOF {
		err = nil
	}
	return sent, err
}

// sendPart queues one part of the response, and flushes unless more data is about to follow and fits the buffer.
func (s *stream) sendPart(p responsePart) error {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()

	c.sendScheduler.activeSenders++
	err := s.queuePart(p)
	if p.needsFlush || p.isLast || err != nil || !c.out.hasRoom() {
		yield := c.activeHandlers > 1 // other streams may have frames to add
		err = cmp.Or(err, c.out.flush(s.lastFrameEnd, yield))
	}
	c.sendScheduler.activeSenders--
	return err
}

// queuePart queues the header, the content and the trailer of p, and waits for the stream's turn before each. The
// caller holds conn.mu, as for the rest of this file.
func (s *stream) queuePart(p responsePart) error {
	var wait sendWait
	hasTrailer := slices.ContainsFunc(p.trailer, isValidResponseField)
	endsWithoutTrailer := p.isLast && !hasTrailer
	// Each round queues one piece. The last piece of the response ends the stream, which sets s.responseQueued.
	for p.head != nil || len(p.content) > 0 || (p.isLast && !s.responseQueued) {
		needsWindow := p.head == nil && len(p.content) > 0
		if err := s.awaitTurnToSend(needsWindow, &wait); err != nil {
			return err
		}

		s.conn.out.reserveBuffer()
		switch {
		case p.head != nil:
			s.queueHead(p.head, endsWithoutTrailer && len(p.content) == 0)
			p.head = nil
		case len(p.content) > 0 || endsWithoutTrailer: // an empty DATA frame can end the stream
			p.content = s.queueData(p.content, endsWithoutTrailer)
		default:
			s.conn.out.queueTrailer(s.id, p.trailer)
			s.finishQueueing(true)
		}
	}
	return s.err
}

// queueHead queues a response header. A final response refunds one reset token, and cancels any pending "100 Continue".
func (s *stream) queueHead(r *message.Response, end bool) {
	if r.Status >= http.StatusOK {
		s.conn.resetTokens.refundToken()
		if s.upload != nil {
			s.upload.expectsContinue = false
		}
	}
	s.conn.out.queueHeader(s.id, r.Status, r.Header, r.Body.Length, end)
	s.finishQueueing(end)
}

// queueData queues as much content as the send windows allow, and returns the remainder.
func (s *stream) queueData(content []byte, end bool) (rest []byte) {
	c := s.conn
	n := int(min(int64(len(content)), max(s.sendWindow(), 0)))
	content, rest = content[:n], content[n:]
	s.sendWindowDelta -= int64(n)
	c.sendScheduler.connWindow -= int64(n)
	end = end && len(rest) == 0
	// Sending data earns tokens for the client's WINDOW_UPDATE frames, unless the client forces tiny frames.
	if n >= minUsefulWindow || len(rest) == 0 {
		c.frameTokens.addTokens(tokensPerDataFrame + n/bytesPerToken)
	}

	for ; len(content) > maxDataPayload; content = content[maxDataPayload:] {
		c.out.queueFrame(h2.FrameData, 0, s.id, content[:maxDataPayload])
	}
	c.out.queueFrame(h2.FrameData, flagIf(end, h2.FlagDataEndStream), s.id, content)
	s.finishQueueing(end)
	return rest
}

// finishQueueing records where the stream's frames end in the output, and wakes the next sender.
func (s *stream) finishQueueing(endStream bool) {
	s.lastFrameEnd = s.conn.out.totalQueued
	s.responseQueued = endStream
	if endStream {
		s.notifyChanged()
	}
	s.conn.sendScheduler.wakeNextSender()
}
