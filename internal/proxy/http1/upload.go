package http1

import (
	"io"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// upload sends the Stream of a request in a goroutine of its own, because a backend may answer before it has all of it.
// Its methods may be called on nil, which stands for a request that was sent as a whole.
type upload struct {
	message.Stream
	resumeReadTimeout func() // starts the clock for the response
	drained           atomic.Bool
	done              chan struct{}
	readErr           error // this and err are set before done is closed
	err               error
}

func startUpload(c *backendConn, b message.Body) *upload {
	u := &upload{Stream: b.Open(), resumeReadTimeout: sync.OnceFunc(c.socket.ResumeReadTimeout), done: make(chan struct{})}
	c.socket.PauseReadTimeout()
	go func() {
		block := blockPool.Get().(*[blockSize]byte)
		defer blockPool.Put(block)
		_, u.err = copyBody(c, block[:0], u, b.Length, b.Length == message.UnknownLength)
		u.resumeReadTimeout()
		// After other errors, the backend has closed the connection, and may have sent a response before.
		abort := u.err != nil && (u.readErr != nil || u.err == errMalformed || wire.IsTimeout(u.err))
		close(u.done)
		if abort {
			c.socket.Close()
		}
	}()
	return u
}

func (u *upload) Read(p []byte) (int, error) {
	n, err := u.Stream.Read(p)
	if err == io.EOF {
		u.drained.Store(true)
	} else {
		u.readErr = err
	}
	return n, err
}

// onResponseStarted says that the response has begun. From then on, the backend's silence counts.
func (u *upload) onResponseStarted() {
	if u != nil {
		u.resumeReadTimeout()
	}
}

// awaitSuccess reports whether the backend has got the whole request. It waits a moment if only the last write is missing,
// because the response to that write may arrive before the write returns.
func (u *upload) awaitSuccess() bool {
	if u == nil || !u.drained.Load() {
		return u == nil
	}
	select {
	case <-u.done:
		return u.err == nil
	case <-time.After(wire.SlowPathDelay):
		return false
	}
}

// rootCause returns the upload's error if that has caused an error of the response.
func (u *upload) rootCause(err error) error {
	if u != nil && err != nil {
		select {
		case <-u.done:
			if u.err != nil {
				return u.err
			}
		default:
		}
	}
	return err
}
