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

// These sizes avoid partly filled writes. A DATA frame with maxDataPayload bytes is exactly one TLS record. A body is
// sent blockSize bytes at a time, which fills one batch of a wire.BatchConn.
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
	needsFlush bool // no more data is ready, so do not wait for any
}

// WriteInterim implements message.Responder.
func (s *stream) WriteInterim(status int, h message.Header) {
	interim := &message.Response{Status: status, Header: h}
	_ = s.sendPart(responsePart{head: interim, needsFlush: true}) // Respond reports any error
}

// Respond implements message.Responder. It blocks until the stream's frames are written to the socket, even after a
// reset. The Handler thus holds its memory budget for as long as the frames use memory.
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

	// After a redirect or an error, the client may still be uploading, so the stream will be reset. Delay that reset, or
	// the client could drop the response body.
	if s.upload != nil && sent > 0 && r.Status >= http.StatusMultipleChoices {
		s.delayReset()
	}
	return sent, err
}

// closeConnAfterResponse starts a graceful shutdown of the connection. If r has no body, it also queues r without
// waiting for the client, and returns true. Waiting would hold memory outside the budget, for example for a request
// that was rejected because of overload.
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

	deadline := time.Now().Add(wire.LongWaitThreshold)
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

// sendStream sends a response with a streamed body. It collects the data that is ready, and flushes before a read would
// block. If the body is empty, the HEADERS frame ends the stream, as gRPC requires for errors.
func (s *stream) sendStream(r *message.Response) (sent int64, err error) {
	block := blockPool.Get().(*[blockSize]byte)
	defer blockPool.Put(block)

	src := r.Body.Stream
	length := r.Body.Length
	for p := (responsePart{head: r}); err == nil; p.head = nil {
		// Send the header without waiting for body data. Once it is sent, the read may block.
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

// sendPart queues one part of the response. It flushes unless more data is ready and the buffer has room for it.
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

// queuePart queues the header, the content and the trailer of p, waiting for flow control as needed. This function and
// those below it require conn.mu.
func (s *stream) queuePart(p responsePart) error {
	var wait sendWait
	hasTrailer := slices.ContainsFunc(p.trailer, isValidResponseField)
	endsWithoutTrailer := p.isLast && !hasTrailer
	// Each iteration queues the header, some content or the trailer. Queueing END_STREAM sets s.responseQueued.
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

// queueHead queues a response header. A final response also cancels any pending "100 Continue", and allows the client
// one more stream reset under the rate limit.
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
	// The client will answer with WINDOW_UPDATE frames, so raise its rate limit. Do not reward a tiny window.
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

// finishQueueing records that the stream has queued frames, and lets the next waiting stream send.
func (s *stream) finishQueueing(endStream bool) {
	s.lastFrameEnd = s.conn.out.totalQueued
	s.responseQueued = endStream
	if endStream {
		s.notifyChanged()
	}
	s.conn.sendScheduler.wakeNextSender()
}
