package http2

import (
	"io"
	"net/http"
	"os"
	"sync"
	"time"

	"minato/internal/proxy/message"
)

// upload buffers the part of a request body that has arrived but has not been read. The exported methods implement
// message.Stream; the others require conn.mu.
type upload struct {
	stream            *stream
	content           byteQueue
	receiveWindow     receiveWindow
	remaining         int64 // bytes of Content-Length yet to arrive, or message.UnknownLength
	endStreamReceived bool
	expectsContinue   bool // the client waits for 100 Continue
	readDeadline      time.Time
}

func newUpload(s *stream) *upload {
	return &upload{
		stream:          s,
		receiveWindow:   receiveWindow{available: s.conn.server.Window.StreamBytes},
		remaining:       s.request.Body.Length,
		expectsContinue: s.request.Header.HasToken("Expect", "100-continue"),
	}
}

// isComplete reports whether the client has sent its whole request. It may be called on nil.
func (u *upload) isComplete() bool { return u == nil || u.endStreamReceived }

// addData buffers body data from the client. It returns false if the data contradicts Content-Length.
func (u *upload) addData(content []byte, end bool) bool {
	n := int64(len(content))
	if u.remaining != message.UnknownLength {
		if n > u.remaining || (end && n < u.remaining) {
			return false
		}
		u.remaining -= n
	}

	grown := u.content.write(content)
	if u.stream.unaccountedBytes > 0 { // the request has not been charged to a memory budget yet
		u.stream.addUnaccountedBytes(grown)
	}

	u.endStreamReceived = end
	u.stream.notifyChanged()
	return true
}

// returnWindow lets the client send n more bytes.
func (u *upload) returnWindow(n int64) {
	c := u.stream.conn
	c.returnConnWindow(n)
	u.receiveWindow.freedBytes += n

	// The stream needs no WINDOW_UPDATE if the client can already send the rest of the body plus one more frame.
	needsMoreWindow := u.remaining == message.UnknownLength || u.receiveWindow.available-maxFrameSize < u.remaining
	if !u.endStreamReceived && needsMoreWindow {
		c.sendWindowUpdate(u.stream.id, u.receiveWindow.takeIncrement(maxFrameSize/4))
	}
}

// discardBuffered drops the unread data, and lets the client send that many bytes again. It may be called on nil.
func (u *upload) discardBuffered() {
	if u != nil {
		u.stream.conn.returnConnWindow(int64(u.content.size))
		u.content.discard(u.content.size)
	}
}

// readableBytes returns how many buffered bytes Read may return. It holds back the last byte until the stream has
// ended, so that no backend receives a complete request whose Content-Length turns out to be wrong.
func (u *upload) readableBytes() int {
	if u.remaining == 0 && !u.endStreamReceived {
		return max(u.content.size-1, 0)
	}
	return u.content.size
}

func (u *upload) readyLocked() bool {
	return u.readableBytes() > 0 || u.endStreamReceived || u.stream.err != nil
}

// Read waits for body data, and lets the client send as many new bytes as were read. The first call sends "100
// Continue" if the client expects it.
func (u *upload) Read(p []byte) (n int, err error) {
	s := u.stream
	c := u.stream.conn
	c.mu.Lock()
	defer c.mu.Unlock()

	if u.expectsContinue && s.err == nil {
		u.expectsContinue = false
		const endStream = false
		c.out.queueHeader(s.id, http.StatusContinue, nil, message.UnknownLength, endStream)
		c.out.flushInBackground()
	}

	for !u.readyLocked() {
		if !waitUntil(&s.stateChanged, u.readDeadline) {
			return 0, os.ErrDeadlineExceeded
		}
	}
	if s.err != nil {
		return 0, s.err
	}

	n = min(len(p), u.readableBytes())
	u.content.read(p[:n])
	u.returnWindow(int64(n))
	if u.endStreamReceived && u.content.size == 0 {
		err = io.EOF
	}
	return n, err
}

func (u *upload) Ready() bool {
	u.stream.conn.mu.Lock()
	defer u.stream.conn.mu.Unlock()
	return u.readyLocked()
}

func (*upload) Trailer() message.Header { return nil }
func (*upload) Close() error            { return nil }

// SetReadDeadline implements message.Responder.
func (s *stream) SetReadDeadline(t time.Time) error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.upload != nil {
		s.upload.readDeadline = t
		s.stateChanged.Broadcast()
	}
	return nil
}

// byteQueue is a FIFO buffer that packs bytes into pooled chunks, so that many tiny frames use no more memory than a
// few large ones.
type byteQueue struct {
	first, last *chunk
	size        int
}

type chunk struct {
	next       *chunk
	start, end int
	bytes      [16<<10 - 64]byte // sized so that the whole struct fits an allocator size class
}

var chunkPool = sync.Pool{New: func() any { return new(chunk) }}

// write appends p, and returns by how many bytes the queue's memory has grown.
func (q *byteQueue) write(p []byte) (grown int) {
	for len(p) > 0 {
		if q.first == nil || q.last.end == len(q.last.bytes) {
			c := chunkPool.Get().(*chunk)
			if q.first == nil {
				q.first = c
			} else {
				q.last.next = c
			}
			q.last = c
			grown += len(c.bytes)
		}

		n := copy(q.last.bytes[q.last.end:], p)
		q.last.end += n
		q.size += n
		p = p[n:]
	}
	return grown
}

// read fills p from the front of the queue, which must hold at least len(p) bytes.
func (q *byteQueue) read(p []byte) {
	for len(p) > 0 {
		n := copy(p, q.first.bytes[q.first.start:q.first.end])
		q.discard(n)
		p = p[n:]
	}
}

// discard removes n bytes from the front of the queue, and returns emptied chunks to the pool.
func (q *byteQueue) discard(n int) {
	q.size -= n
	for n > 0 {
		c := q.first
		part := min(n, c.end-c.start)
		c.start += part
		n -= part
		if c.start == c.end {
			q.first = c.next
			c.next = nil
			c.start = 0
			c.end = 0
			chunkPool.Put(c)
		}
	}

	if q.first == nil {
		q.last = nil
	}
}
