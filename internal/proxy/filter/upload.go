package filter

import (
	"io"
	"net"
	"sync"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// upload is a client's body on its way to a backend, with limits for its size and for silence. A Transport reads it
// while the exchange goes on, and may still try to when that has ended.
type upload struct {
	message.Stream                   // of no use after stop
	client         message.Responder // the same
	readTimeout    time.Duration
	maxSize        int64            // 0: none
	mirrors        []*mirrorRequest // get what is read

	mu          sync.Mutex // of all below; nobody waits for the client with it
	bytesRead   int64      // of what was read
	readErr     error      // io.EOF, or what was wrong with the body
	reading     bool
	closed      bool
	activeReads sync.WaitGroup
}

// Ready is for message.Stream.
func (u *upload) Ready() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.closed || u.readErr != nil || u.Stream.Ready()
}

// Trailer is for message.Stream.
func (u *upload) Trailer() message.Header { return nil }

func (u *upload) Read(p []byte) (int, error) {
	if err := u.beginRead(); err != nil {
		return 0, err
	}
	defer u.activeReads.Done()

	n, err := u.Stream.Read(p)
	u.mu.Lock()
	defer u.mu.Unlock()

	u.reading = false
	u.bytesRead += int64(n)
	if u.maxSize > 0 && u.bytesRead > u.maxSize {
		n = 0
		err = errBodyTooLarge
	}
	if err == io.EOF {
		_ = u.client.SetReadDeadline(time.Time{}) // the engine goes on reading the connection by its own times
	}
	if err == io.EOF || !u.closed { // otherwise Close has caused it
		u.readErr = err
	}

	for _, c := range u.mirrors {
		c.appendBody(p[:n], err)
	}
	return n, err
}

func (u *upload) beginRead() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case u.readErr != nil:
		return u.readErr
	case u.closed:
		return net.ErrClosed
	}
	_ = u.client.SetReadDeadline(time.Now().Add(u.readTimeout)) // an error shows in Read
	u.reading = true
	u.activeReads.Add(1)
	return nil
}

// Close ends a Read that waits for the client, and lets no other begin.
func (u *upload) Close() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.closed = true
	if u.reading {
		return u.client.SetReadDeadline(wire.ExpiredDeadline())
	}
	return nil
}

// closeAndWait closes the body, and returns its size when nothing reads it.
func (u *upload) closeAndWait() int64 {
	_ = u.Close() // an error says that the connection is gone, which ends a Read too
	u.activeReads.Wait()
	for _, c := range u.mirrors {
		c.discard()
	}
	return u.bytesRead
}

// bodyError returns what was wrong with the body; nil if nothing is. It may be called on nil.
func (u *upload) bodyError() error {
	if u == nil {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.readErr == io.EOF {
		return nil
	}
	return u.readErr
}

// duplexResponse is the body of a response that has begun during an upload. A client that is being answered need not send
// anything, as in a stream of gRPC.
type duplexResponse struct {
	message.Stream
	upload     *upload
	extendedAt time.Time
}

func (a *duplexResponse) Read(p []byte) (int, error) {
	// With HTTP/2, each deadline costs a message to the connection's goroutine.
	if u := a.upload; time.Since(a.extendedAt) > u.readTimeout/64 {
		u.mu.Lock()
		a.extendedAt = time.Now()
		if u.reading && !u.closed {
			_ = u.client.SetReadDeadline(a.extendedAt.Add(u.readTimeout + u.readTimeout/64)) // an error shows in upload.Read
		}
		u.mu.Unlock()
	}
	return a.Stream.Read(p)
}
