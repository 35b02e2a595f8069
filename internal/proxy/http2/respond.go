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

// A frame with maxDataPayload bytes fills a record of TLS, and a block fills a wire.BatchConn.
const (
	maxDataPayload = maxFrameSize - frameHeaderSize
	blockSize      = 4 * maxDataPayload
)

var blockPool = sync.Pool{New: func() any { return new([blockSize]byte) }}

var errResponseLength = errors.New("the body of the response differs from its length")

// responsePart is as much of a response as is there at one time.
type responsePart struct {
	head    *message.Response // nil if it was sent before
	content []byte            // a block at most
	trailer message.Header
	last    bool
	flush   bool // the next part is not ready
}

// WriteInterim is for message.Responder.
func (s *stream) WriteInterim(status int, h message.Header) {
	_ = s.sendPart(responsePart{head: &message.Response{Status: status, Header: h}, flush: true}) // an error shows in Respond
}

// Respond is for message.Responder. It returns when the socket has the stream's last frame, even after a reset. So the
// budget of the request also covers its frames.
func (s *stream) Respond(r *message.Response) (sent int64, err error) {
	if r.CloseConn && s.closeConnAfterResponse(r) {
		return 0, nil
	}

	switch {
	case !message.HasBody(s.request.Method, r.Status):
		err = s.sendPart(responsePart{head: r, last: true})
	case r.Body.Stream == nil:
		sent, err = s.sendBytes(r)
	default:
		sent, err = s.sendStream(r)
	}

	if s.upload != nil && sent > 0 && r.Status >= http.StatusMultipleChoices {
		s.delayReset()
	}
	return sent, err
}

// closeConnAfterResponse ends the connection after its streams, and reports whether it has queued the response. A refusal for lack
// of room has no body, and must not wait for the client, because no budget counts its stream.
func (s *stream) closeConnAfterResponse(r *message.Response) (queued bool) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.err != nil || r.Body.Stream != nil || len(r.Body.Bytes) > 0 {
		c.startDraining()
		return false
	}
	c.stopAccepting()
	s.queueHead(r, true)
	c.out.flushSoon()
	return true
}

// delayReset lets a client end its upload by itself. curl 7.88 drops a body that arrives together with a reset.
func (s *stream) delayReset() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for end := time.Now().Add(wire.SlowPathDelay); !s.isClosed() && waitUntil(&s.changed, end); {
	}
}

func (s *stream) sendBytes(r *message.Response) (sent int64, err error) {
	for p, rest := (responsePart{head: r}), r.Body.Bytes; !p.last; p.head = nil {
		n := min(len(rest), blockSize)
		p.content, rest, p.last = rest[:n], rest[n:], n == len(rest)
		if err := s.sendPart(p); err != nil {
			return sent, err
		}
		sent += int64(n)
	}
	return sent, nil
}

// sendStream collects what is ready, and flushes before it has to wait. So a short response takes one write, and the
// head of an empty one ends the stream, as gRPC needs it for an error.
func (s *stream) sendStream(r *message.Response) (sent int64, err error) {
	block := blockPool.Get().(*[blockSize]byte)
	defer blockPool.Put(block)

	src := r.Body.Stream
	length := r.Body.Length
	for p := (responsePart{head: r}); err == nil; p.head = nil {
		n := 0
		if p.head == nil || src.Ready() {
			n, err = src.Read(block[:])
		}
		if total := sent + int64(n); length >= 0 && (total > length || (err == io.EOF && total < length)) {
			n = 0
			err = errResponseLength
		}

		p.content, p.last, p.flush = block[:n], err == io.EOF, err != nil || !src.Ready()
		if p.last {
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

func (s *stream) sendPart(p responsePart) error {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outflow.activeSenders++
	err := s.queuePart(p)
	if p.flush || p.last || err != nil || !c.out.hasRoom() {
		err = cmp.Or(err, c.out.flush(s.queuedOffset, c.activeHandlers > 1))
	}
	c.outflow.activeSenders--
	return err
}

// queuePart and the following functions need the mutex.
func (s *stream) queuePart(p responsePart) error {
	var wait turnWait
	hasTrailer := slices.ContainsFunc(p.trailer, isValidResponseField)
	endsWithoutTrailer := p.last && !hasTrailer
	for p.head != nil || len(p.content) > 0 || (p.last && !s.responseQueued) {
		if err := s.awaitTurn(p.head == nil && len(p.content) > 0, &wait); err != nil {
			return err
		}

		s.conn.out.reserveBuffer()
		switch {
		case p.head != nil:
			s.queueHead(p.head, endsWithoutTrailer && len(p.content) == 0)
			p.head = nil
		case len(p.content) > 0 || endsWithoutTrailer:
			p.content = s.queueData(p.content, endsWithoutTrailer)
		default:
			s.conn.out.queueTrailer(s.id, p.trailer)
			s.endTurn(true)
		}
	}
	return s.err
}

func (s *stream) queueHead(r *message.Response, end bool) {
	if r.Status >= http.StatusOK {
		s.conn.resetAllowance.refundToken()
		if s.upload != nil {
			s.upload.expectsContinue = false
		}
	}
	s.conn.out.queueHeader(s.id, r.Status, r.Header, r.Body.Length, end)
	s.endTurn(end)
}

// queueData takes as much as the windows allow, and returns the rest.
func (s *stream) queueData(content []byte, end bool) (rest []byte) {
	c := s.conn
	n := int(min(int64(len(content)), max(s.sendWindow(), 0)))
	content, rest = content[:n], content[n:]
	s.windowDelta = s.windowDelta - int64(n)
	c.outflow.window = c.outflow.window - int64(n)
	end = end && len(rest) == 0
	if n >= minUsefulWindow || len(rest) == 0 {
		c.frameAllowance.addTokens(tokensPerDataFrame + n/bytesPerToken)
	}

	for ; len(content) > maxDataPayload; content = content[maxDataPayload:] {
		c.out.queueFrame(h2.FrameData, 0, s.id, content[:maxDataPayload])
	}

	c.out.queueFrame(h2.FrameData, flagIf(end, h2.FlagDataEndStream), s.id, content)
	s.endTurn(end)
	return rest
}

// endTurn ends the stream's turn.
func (s *stream) endTurn(endStream bool) {
	s.queuedOffset = s.conn.out.queued
	s.responseQueued = endStream
	if endStream {
		s.notifyChanged()
	}
	s.conn.outflow.wakeNextSender()
}
