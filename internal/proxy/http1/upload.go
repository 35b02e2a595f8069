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
	resumeReadTimeout func() // starts the timeout for the backend's response; safe to call twice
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

		// Close the socket if no response can be expected: the body is unreadable or has the wrong length, or the backend
		// stalls. After any other error the backend has closed its side, and may have sent a response first.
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

// awaitFullySent reports whether the whole request was sent. The response can arrive just before the upload's last
// write returns, so it waits briefly for that write.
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
	case <-time.After(wire.LongWaitThreshold):
		return false
	}
}

// preferUploadError returns the upload's error if the upload has failed, because that is the likely cause of err.
// Otherwise it returns err, the error from reading the response.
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
