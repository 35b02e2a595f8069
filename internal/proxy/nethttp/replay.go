package nethttp

import (
	"net/http"
	"sync"

	"minato/internal/proxy/message"
)

// maxReplayBytes is how much of a request body is kept for retries. It uses the memory budgeted for the response, which
// has not started yet.
const maxReplayBytes = message.BackendWindowSize

// replayBuffer keeps the start of a streamed request body, so that a retry can send it again. Read it only through
// newReader.
type replayBuffer struct {
	message.Stream

	mu           sync.Mutex
	stateChanged sync.Cond
	buf          []byte
	readErr      error // error or io.EOF that follows buf
	// a call of readMore is running
	readingClient bool
	isLastAttempt bool // there will be no further attempt
}

func newReplayBuffer(body message.Stream) *replayBuffer {
	r := &replayBuffer{Stream: body}
	r.stateChanged.L = &r.mu
	return r
}

// newReader returns the body for one attempt. The previous attempt's reader must already be closed.
func (r *replayBuffer) newReader() *replayReader { return &replayReader{replayBuffer: r} }

// canReplay reports whether another attempt would get the whole body.
func (r *replayBuffer) canReplay() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.isLastAttempt
}

var readBufPool = sync.Pool{New: func() any { return new([16 << 10]byte) }}

// readMore reads once from the client and appends the result to the buffer.
func (r *replayBuffer) readMore() {
	readBuf := readBufPool.Get().(*[16 << 10]byte)
	defer readBufPool.Put(readBuf)

	n, err := r.Stream.Read(readBuf[:])

	r.mu.Lock()
	defer r.mu.Unlock()
	r.buf = append(r.buf, readBuf[:n]...)
	r.readErr = err
	r.readingClient = false
	r.stateChanged.Broadcast()
}

// replayReader is the body of one attempt.
type replayReader struct {
	*replayBuffer
	offset int // position in buf
	closed bool
}

// Read returns buffered bytes, reading more from the client as needed. Once no retry is possible, it drops the buffer
// and reads from the client directly.
func (r *replayReader) Read(p []byte) (n int, err error) {
	r.mu.Lock()
	// Loop while this attempt has read the whole buffer, and the client has more to send.
	for !r.closed && r.offset == len(r.buf) && r.readErr == nil {
		if r.readingClient {
			r.stateChanged.Wait()
			continue
		}

		// If no retry will come, or the body is too large to keep, stop buffering.
		if r.isLastAttempt || len(r.buf) > maxReplayBytes {
			r.isLastAttempt = true
			r.buf = nil
			r.offset = 0
			r.mu.Unlock()
			return r.Stream.Read(p)
		}

		r.readingClient = true
		r.mu.Unlock()
		if r.Ready() {
			r.readMore()
		} else {
			go r.readMore() // so that Close can interrupt this attempt without ending the client's upload
		}
		r.mu.Lock()
	}
	defer r.mu.Unlock()

	if r.closed {
		return 0, http.ErrBodyReadAfterClose
	}

	// Serve from the buffer. The client's error or EOF is returned together with the last byte.
	n = copy(p, r.buf[r.offset:])
	r.offset += n
	if r.offset < len(r.buf) {
		return n, nil
	}

	r.freeBufferIfDone()
	return n, r.readErr
}

// markLastAttempt records that there will be no retry, which allows the buffer to be freed.
func (r *replayReader) markLastAttempt() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isLastAttempt = true
	r.freeBufferIfDone()
}

func (r *replayReader) freeBufferIfDone() {
	if r.isLastAttempt && (r.closed || r.offset == len(r.buf)) {
		r.buf = nil
		r.offset = 0
	}
}

// Close ends this attempt's reading. It closes the client's body only if there will be no further attempt.
func (r *replayReader) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed { // another attempt may own the body by now
		return nil
	}

	r.closed = true
	r.stateChanged.Broadcast()
	if !r.isLastAttempt {
		return nil
	}
	r.freeBufferIfDone()
	return r.Stream.Close()
}
