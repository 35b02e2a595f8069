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

// A frame with dataSize bytes fills a record of TLS, and a block fills a wire.BatchConn.
const (
	dataSize  = maxFrame - frameHead
	blockSize = 4 * dataSize
)

var blocks = sync.Pool{New: func() any { return new([blockSize]byte) }}

var errResponseLength = errors.New("the body of the response differs from its length")

// part is as much of a response as is there at one time.
type part struct {
	head    *message.Response // nil if it was sent before
	content []byte            // a block at most
	trailer message.Header
	last    bool
	flush   bool // the next part is not ready
}

// WriteInterim is for message.Responder.
func (s *stream) WriteInterim(status int, h message.Header) {
	_ = s.send(part{head: &message.Response{Status: status, Header: h}, flush: true}) // an error shows in Respond
}

// Respond is for message.Responder. It returns when the socket has the stream's last frame, even after a reset. So the
// budget of the request also covers its frames.
func (s *stream) Respond(r *message.Response) (sent int64, err error) {
	if r.CloseConn && s.endConn(r) {
		return 0, nil
	}

	switch {
	case !message.HasBody(s.request.Method, r.Status):
		err = s.send(part{head: r, last: true})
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

// endConn ends the connection after its streams, and reports whether it has queued the response. A refusal for lack
// of room has no body, and must not wait for the client, because no budget counts its stream.
func (s *stream) endConn(r *message.Response) (queued bool) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.err != nil || r.Body.Stream != nil || len(r.Body.Bytes) > 0 {
		c.leave()
		return false
	}
	c.finish()
	s.queueHead(r, true)
	c.out.flushSoon()
	return true
}

// delayReset lets a client end its upload by itself. curl 7.88 drops a body that arrives together with a reset.
func (s *stream) delayReset() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for end := time.Now().Add(wire.SlowPathDelay); !s.closed() && wait(&s.changed, end); {
	}
}

func (s *stream) sendBytes(r *message.Response) (sent int64, err error) {
	for p, rest := (part{head: r}), r.Body.Bytes; !p.last; p.head = nil {
		n := min(len(rest), blockSize)
		p.content, rest, p.last = rest[:n], rest[n:], n == len(rest)
		if err := s.send(p); err != nil {
			return sent, err
		}
		sent += int64(n)
	}
	return sent, nil
}

// sendStream collects what is ready, and flushes before it has to wait. So a short response takes one write, and the
// head of an empty one ends the stream, as gRPC needs it for an error.
func (s *stream) sendStream(r *message.Response) (sent int64, err error) {
	block := blocks.Get().(*[blockSize]byte)
	defer blocks.Put(block)

	from := r.Body.Stream
	length := r.Body.Length
	for p := (part{head: r}); err == nil; p.head = nil {
		n := 0
		if p.head == nil || from.Ready() {
			n, err = from.Read(block[:])
		}
		if total := sent + int64(n); length >= 0 && (total > length || (err == io.EOF && total < length)) {
			n = 0
			err = errResponseLength
		}

		p.content, p.last, p.flush = block[:n], err == io.EOF, err != nil || !from.Ready()
		if p.last {
			p.trailer = from.Trailer()
		}
		if err := s.send(p); err != nil {
			return sent, err
		}
		sent += int64(n)
	}

	if err == io.EOF {
		err = nil
	}
	return sent, err
}

func (s *stream) send(p part) error {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outflow.sending++
	err := s.queue(p)
	if p.flush || p.last || err != nil || !c.out.hasRoom() {
		err = cmp.Or(err, c.out.flush(s.queued, c.working > 1))
	}
	c.outflow.sending--
	return err
}

// queue and the following functions need the mutex.
func (s *stream) queue(p part) error {
	var waited stall
	hasTrailer := slices.ContainsFunc(p.trailer, allowed)
	ends := p.last && !hasTrailer
	for p.head != nil || len(p.content) > 0 || (p.last && !s.answered) {
		if err := s.awaitTurn(p.head == nil && len(p.content) > 0, &waited); err != nil {
			return err
		}

		s.conn.out.reserve()
		switch {
		case p.head != nil:
			s.queueHead(p.head, ends && len(p.content) == 0)
			p.head = nil
		case len(p.content) > 0 || ends:
			p.content = s.queueData(p.content, ends)
		default:
			s.conn.out.trailer(s.id, p.trailer)
			s.record(true)
		}
	}
	return s.err
}

func (s *stream) queueHead(r *message.Response, end bool) {
	if r.Status >= http.StatusOK {
		s.conn.resets.refund()
		if s.upload != nil {
			s.upload.expects = false
		}
	}
	s.conn.out.head(s.id, r.Status, r.Header, r.Body.Length, end)
	s.record(end)
}

// queueData takes as much as the windows allow, and returns the rest.
func (s *stream) queueData(content []byte, end bool) (rest []byte) {
	c := s.conn
	n := int(min(int64(len(content)), max(s.window(), 0)))
	content, rest = content[:n], content[n:]
	s.credit = s.credit - int64(n)
	c.outflow.window = c.outflow.window - int64(n)
	end = end && len(rest) == 0
	if n >= tinyWindow || len(rest) == 0 {
		c.frames.earn(earnedByFrame + n/bytesPerEarned)
	}

	for ; len(content) > dataSize; content = content[dataSize:] {
		c.out.frame(h2.FrameData, 0, s.id, content[:dataSize])
	}

	c.out.frame(h2.FrameData, flagIf(end, h2.FlagDataEndStream), s.id, content)
	s.record(end)
	return rest
}

// record ends the stream's turn.
func (s *stream) record(answered bool) {
	s.queued = s.conn.out.queued
	s.answered = answered
	if answered {
		s.update()
	}
	s.conn.outflow.wake()
}
