package http2

import (
	"io"
	"net/http"
	"os"
	"sync"
	"time"

	"minato/internal/proxy/message"
)

// upload is the body of a request, as far as it has arrived and is not read yet. The exported methods are those of
// message.Stream, and the others need the mutex.
type upload struct {
	stream   *stream
	content  queue
	inflow   inflow
	missing  int64 // of the length that the header names; message.UnknownLength if it names none
	ended    bool
	expects  bool // the client waits for 100 Continue
	deadline time.Time
}

func newUpload(s *stream) *upload {
	return &upload{
		stream:  s,
		inflow:  inflow{left: s.conn.server.Window.StreamBytes},
		missing: s.request.Body.Length,
		expects: s.request.Header.HasToken("Expect", "100-continue"),
	}
}

// complete reports whether the client has sent its whole request. It may be called on nil.
func (u *upload) complete() bool { return u == nil || u.ended }

// add takes content from the client. It returns false if that does not fit the length.
func (u *upload) add(content []byte, end bool) bool {
	n := int64(len(content))
	if u.missing != message.UnknownLength {
		if n > u.missing || (end && n < u.missing) {
			return false
		}
		u.missing -= n
	}

	grown := u.content.write(content)
	if u.stream.unclaimed > 0 {
		u.stream.hold(grown)
	}

	u.ended = end
	u.stream.update()
	return true
}

// free lets the client send n more bytes.
func (u *upload) free(n int64) {
	c := u.stream.conn
	c.free(n)
	u.inflow.freed += n
	if !u.ended && (u.missing == message.UnknownLength || u.inflow.left-maxFrame < u.missing) { // or the window is enough
		c.widen(u.stream.id, u.inflow.grant(maxFrame/4))
	}
}

// drop frees the content. It may be called on nil.
func (u *upload) drop() {
	if u != nil {
		u.stream.conn.free(int64(u.content.size))
		u.content.discard(u.content.size)
	}
}

// readable holds the last byte back until the stream has ended. So no backend gets the whole of a request whose length
// turns out to be wrong.
func (u *upload) readable() int {
	if u.missing == 0 && !u.ended {
		return max(u.content.size-1, 0)
	}
	return u.content.size
}

func (u *upload) ready() bool { return u.readable() > 0 || u.ended || u.stream.err != nil }

func (u *upload) Read(p []byte) (n int, err error) {
	s := u.stream
	c := u.stream.conn
	c.mu.Lock()
	defer c.mu.Unlock()

	if u.expects && s.err == nil {
		u.expects = false
		c.out.head(s.id, http.StatusContinue, nil, message.UnknownLength, false)
		c.out.flushSoon()
	}

	for !u.ready() {
		if !wait(&s.changed, u.deadline) {
			return 0, os.ErrDeadlineExceeded
		}
	}

	if s.err != nil {
		return 0, s.err
	}

	n = min(len(p), u.readable())
	u.content.read(p[:n])
	u.free(int64(n))
	if u.ended && u.content.size == 0 {
		err = io.EOF
	}
	return n, err
}

func (u *upload) Ready() bool {
	u.stream.conn.mu.Lock()
	defer u.stream.conn.mu.Unlock()
	return u.ready()
}

func (*upload) Trailer() message.Header { return nil }
func (*upload) Close() error            { return nil }

// SetReadDeadline is for message.Responder.
func (s *stream) SetReadDeadline(t time.Time) error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.upload != nil {
		s.upload.deadline = t
		s.changed.Broadcast()
	}
	return nil
}

// queue keeps bytes in full chunks, so that tiny frames need no more memory than large ones.
type queue struct {
	first, last *chunk
	size        int
}

type chunk struct {
	next     *chunk
	from, to int
	bytes    [16<<10 - 64]byte // with the other fields, it fits a size class of the allocator
}

var chunks = sync.Pool{New: func() any { return new(chunk) }}

// write returns by how much the memory has grown.
func (q *queue) write(p []byte) (grown int) {
	for len(p) > 0 {
		if q.first == nil || q.last.to == len(q.last.bytes) {
			c := chunks.Get().(*chunk)
			if q.first == nil {
				q.first = c
			} else {
				q.last.next = c
			}
			q.last = c
			grown = grown + len(c.bytes)
		}

		n := copy(q.last.bytes[q.last.to:], p)
		q.last.to = q.last.to + n
		q.size = q.size + n
		p = p[n:]
	}
	return grown
}

// read fills p, which is no longer than the content.
func (q *queue) read(p []byte) {
	for len(p) > 0 {
		n := copy(p, q.first.bytes[q.first.from:q.first.to])
		q.discard(n)
		p = p[n:]
	}
}

func (q *queue) discard(n int) {
	for q.size -= n; n > 0; {
		c := q.first
		part := min(n, c.to-c.from)
		c.from, n = c.from+part, n-part
		if c.from == c.to {
			q.first = c.next
			c.next = nil
			c.from = 0
			c.to = 0
			chunks.Put(c)
		}
	}

	if q.first == nil {
		q.last = nil
	}
}
