package nethttp

import (
	"net/http"
	"sync"

	"minato/internal/proxy/message"
)

// maxReplay is how much of a body is kept. The budget has this room for the response, which has not begun yet.
const maxReplay = message.BackendWindowSize

// replay keeps the beginning of a body that is still arriving, so that another attempt can send it again. It is read
// only through open.
type replay struct {
	message.Stream

	mu      sync.Mutex
	changed sync.Cond
	kept    []byte
	end     error // what has followed kept
	filling bool
	final   bool // there will be no further attempt
}

func newReplay(body message.Stream) *replay {
	r := &replay{Stream: body}
	r.changed.L = &r.mu
	return r
}

// open returns the body for an attempt. That of the previous one must be closed.
func (r *replay) open() *replayReader { return &replayReader{replay: r} }

// intact reports whether another attempt would get the whole body.
func (r *replay) intact() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.final
}

var pieces = sync.Pool{New: func() any { return new([16 << 10]byte) }}

// fill keeps the result of one read.
func (r *replay) fill() {
	piece := pieces.Get().(*[16 << 10]byte)
	defer pieces.Put(piece)
	n, err := r.Stream.Read(piece[:])
	r.mu.Lock()
	defer r.mu.Unlock()
	r.kept = append(r.kept, piece[:n]...)
	r.end = err
	r.filling = false
	r.changed.Broadcast()
}

// replayReader is the body of one attempt.
type replayReader struct {
	*replay
	offset int // in kept
	closed bool
}

func (r *replayReader) Read(p []byte) (n int, err error) {
	r.mu.Lock()
	for !r.closed && r.offset == len(r.kept) && r.end == nil {
		if r.filling {
			r.changed.Wait()
			continue
		}

		if r.final || len(r.kept) > maxReplay {
			r.final = true
			r.kept = nil
			r.offset = 0
			r.mu.Unlock()
			return r.Stream.Read(p)
		}

		r.filling = true
		r.mu.Unlock()
		if r.Ready() {
			r.fill()
		} else {
			go r.fill() // Close must end the attempt's wait, but not the client's upload
		}
		r.mu.Lock()
	}
	defer r.mu.Unlock()

	if r.closed {
		return 0, http.ErrBodyReadAfterClose
	}

	n = copy(p, r.kept[r.offset:])
	r.offset += n
	if r.offset < len(r.kept) {
		return n, nil
	}

	r.dropSent()
	return n, r.end
}

// commit makes this attempt the last one.
func (r *replayReader) commit() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.final = true
	r.dropSent()
}

func (r *replayReader) dropSent() {
	if r.final && (r.closed || r.offset == len(r.kept)) {
		r.kept = nil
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
	if !r.final {
		return nil
	}
	r.dropSent()
	return r.Stream.Close()
}
