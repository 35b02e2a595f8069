package nethttp

import (
	"net/http"
	"sync"

	"minato/internal/proxy/message"
)

// maxReplayBytes is how much of a body is kept. The budget has this room for the response, which has not begun yet.
const maxReplayBytes = message.BackendWindowSize

// replayBuffer keeps the beginning of a body that is still arriving, so that another attempt can send it again. It is read
// only through open.
type replayBuffer struct {
	message.Stream

	mu          sync.Mutex
	changed     sync.Cond
	buf         []byte
	readErr     error // what has followed kept
	filling     bool
	lastAttempt bool // there will be no further attempt
}

func newReplayBuffer(body message.Stream) *replayBuffer {
	r := &replayBuffer{Stream: body}
	r.changed.L = &r.mu
	return r
}

// newReader returns the body for an attempt. That of the previous one must be closed.
func (r *replayBuffer) newReader() *replayReader { return &replayReader{replayBuffer: r} }

// canReplay reports whether another attempt would get the whole body.
func (r *replayBuffer) canReplay() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.lastAttempt
}

var readBufPool = sync.Pool{New: func() any { return new([16 << 10]byte) }}

// readMore keeps the result of one read.
func (r *replayBuffer) readMore() {
	readBuf := readBufPool.Get().(*[16 << 10]byte)
	defer readBufPool.Put(readBuf)
	n, err := r.Stream.Read(readBuf[:])
	r.mu.Lock()
	defer r.mu.Unlock()
	r.buf = append(r.buf, readBuf[:n]...)
	r.readErr = err
	r.filling = false
	r.changed.Broadcast()
}

// replayReader is the body of one attempt.
type replayReader struct {
	*replayBuffer
	offset int // in kept
	closed bool
}

func (r *replayReader) Read(p []byte) (n int, err error) {
	r.mu.Lock()
	for !r.closed && r.offset == len(r.buf) && r.readErr == nil {
		if r.filling {
			r.changed.Wait()
			continue
		}

		if r.lastAttempt || len(r.buf) > maxReplayBytes {
			r.lastAttempt = true
			r.buf = nil
			r.offset = 0
			r.mu.Unlock()
			return r.Stream.Read(p)
		}

		r.filling = true
		r.mu.Unlock()
		if r.Ready() {
			r.readMore()
		} else {
			go r.readMore() // Close must end the attempt's wait, but not the client's upload
		}
		r.mu.Lock()
	}
	defer r.mu.Unlock()

	if r.closed {
		return 0, http.ErrBodyReadAfterClose
	}

	n = copy(p, r.buf[r.offset:])
	r.offset += n
	if r.offset < len(r.buf) {
		return n, nil
	}

	r.freeBufferIfDone()
	return n, r.readErr
}

// markLastAttempt makes this attempt the last one.
func (r *replayReader) markLastAttempt() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastAttempt = true
	r.freeBufferIfDone()
}

func (r *replayReader) freeBufferIfDone() {
	if r.lastAttempt && (r.closed || r.offset == len(r.buf)) {
		r.buf = nil
		r.offset = 0
	}
}

func (r *replayReader) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed { // another attempt may have the body by now
		return nil
	}
	r.closed = true
	r.changed.Broadcast()
	if !r.lastAttempt {
		return nil
	}
	r.freeBufferIfDone()
	return r.Stream.Close()
}
