package http1

import (
	"io"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// upload sends a streamed request body from its own goroutine, because a backend may respond before it has received the
// whole body. A nil *upload represents a request that was sent in one write.
type upload struct {
	message.Stream
	resumeReadTimeout func() // starts the response timeout
	bodyFullyRead     atomic.Bool
	done              chan struct{}
	readErr           error // readErr and err are set before done is closed
	err               error
}

// startUpload sends the body to the backend in a new goroutine. The backend's read timeout is paused until the upload
// ends or the response starts.
func startUpload(c *backendConn, b message.Body) *upload {
	u := &upload{
		Stream:            b.Open(),
		resumeReadTimeout: sync.OnceFunc(c.socket.ResumeReadTimeout),
		done:              make(chan struct{}),
	}
	c.socket.PauseReadTimeout()

	go func() {
		block := blockPool.Get().(*[blockSize]byte)
		defer blockPool.Put(block)

		_, u.err = copyBody(c, block[:0], u, b.Length, b.Length == message.UnknownLength)
		u.resumeReadTimeout()

		// If the body is unreadable or has the wrong length, or the backend stalls, close the socket to end the wait for a
		// response. Any other error means that the backend has closed the connection, and its response may still be readable.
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
		u.bodyFullyRead.Store(true)
	} else {
		u.readErr = err
	}
	return n, err
}

// onResponseStarted resumes the backend's read timeout, which is paused during the upload.
func (u *upload) onResponseStarted() {
	if u != nil {
		u.resumeReadTimeout()
	}
}

// awaitFullySent reports whether the whole request was sent. If only the last write is outstanding it waits briefly,
// because the response can arrive before that write returns.
func (u *upload) awaitFullySent() bool {
	if u == nil {
		return true
	}
	if !u.bodyFullyRead.Load() {
		return false
	}

	select {
	case <-u.done:
		return u.err == nil
	case <-time.After(wire.SlowPathDelay):
		return false
	}
}

// preferUploadError explains an error in reading the response. It returns the upload's error if the upload has already failed,
// and err otherwise.
func (u *upload) preferUploadError(err error) error {
	if u == nil || err == nil {
		return err
	}

	select {
	case <-u.done:
		if u.err != nil {
			return u.err
		}
	default:
	}
	return err
}
