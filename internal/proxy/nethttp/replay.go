package nethttp

import (
	"net/http"
	"sync"

	"minato/internal/proxy/message"
)

// maxReplayBytes is how much of a request body is kept for retries. It equals the memory that is reserved for the
// response, which is unused while a retry is still possible.
const maxReplayBytes = message.BackendWindowSize

// replayBuffer keeps the start of a streamed request body, so that a retry can send it again. Read it only through
// newReader.
type replayBuffer struct {
	message.Stream

	mu           sync.Mutex
	stateChanged sync.Cond
	buf          []byte
	readErr      error // returned after the bytes in buf; may be io.EOF
	// readMore is running.
	readingClient bool
	isLastAttempt bool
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
	// Get more data from the client if this attempt has consumed the whole buffer.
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
			go r.readMore() // read in the background, so that Close can end this attempt without ending the upload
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
	if r.closed { // a second Close must not close the body, which the next attempt may be reading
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
