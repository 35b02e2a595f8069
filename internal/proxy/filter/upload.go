package filter

import (
	"io"
	"net"
	"sync"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// upload wraps a client's request body to enforce a size limit and a read timeout. The backend's Transport reads it
// from another goroutine, possibly even after the request has ended.
type upload struct {
	message.Stream                   // must not be used after closeAndWait
	client         message.Responder // must not be used after closeAndWait
	readTimeout    time.Duration
	maxSize        int64            // 0 means no limit
	mirrors        []*mirrorRequest // receive a copy of everything that is read

	mu          sync.Mutex // guards the fields below; never held while waiting for the client
	bytesRead   int64
	readErr     error // io.EOF, or the error that ended the body
	reading     bool
	closed      bool
	activeReads sync.WaitGroup
}

func (x *exchange) newUpload(body message.Stream, readTimeout time.Duration, maxSize int64) *upload {
	return &upload{Stream: body, client: x.responder, readTimeout: readTimeout, maxSize: maxSize}
}

// Ready implements message.Stream.
func (u *upload) Ready() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.closed || u.readErr != nil || u.Stream.Ready()
}

// Trailer implements message.Stream. Request trailers are not forwarded.
func (u *upload) Trailer() message.Header { return nil }

// Read reads from the client within the read timeout. It enforces the size limit, remembers the error that ends the
// body, and passes a copy of the bytes to the mirrors.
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
		_ = u.client.SetReadDeadline(time.Time{}) // the body's deadline must not affect the HTTP server's later reads
	}
	if err == io.EOF || !u.closed { // ignore an error that Close has caused
		u.readErr = err
	}

	for _, mirror := range u.mirrors {
		mirror.appendBody(p[:n], err)
	}
	return n, err
}

// beginRead sets the read deadline and registers a read in progress. It fails if the body has ended or is closed.
func (u *upload) beginRead() error {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.readErr != nil {
		return u.readErr
	}
	if u.closed {
		return net.ErrClosed
	}

	_ = u.client.SetReadDeadline(time.Now().Add(u.readTimeout)) // Read reports any error
	u.reading = true
	u.activeReads.Add(1)
	return nil
}

// Close interrupts a Read that is waiting for the client, and makes later reads fail.
func (u *upload) Close() error {
	u.mu.Lock()
	defer u.mu.Unlock()

	u.closed = true
	if u.reading {
		return u.client.SetReadDeadline(wire.ExpiredDeadline())
	}
	return nil
}

// closeAndWait closes the upload, waits for a running Read to return, and discards the mirror requests that were not
// sent. It returns the number of bytes read.
func (u *upload) closeAndWait() int64 {
	_ = u.Close() // fails only if the connection is gone, which also interrupts Read
	u.activeReads.Wait()

	for _, mirror := range u.mirrors {
		mirror.discard()
	}
	return u.bytesRead
}

// bodyError returns the error that occurred while reading the body, if any. It may be called on a nil upload.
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

// duplexResponse wraps a response body that starts while the upload is still running. Reading it extends the upload's
// read deadline, because a client that is receiving data need not send any, as in a gRPC stream.
type duplexResponse struct {
	message.Stream
	upload             *upload
	deadlineExtendedAt time.Time
}

func (d *duplexResponse) Read(p []byte) (int, error) {
	// Extend the read deadline only occasionally, because that is expensive with HTTP/2.
	u := d.upload
	extendInterval := u.readTimeout / 64
	if time.Since(d.deadlineExtendedAt) > extendInterval {
		u.mu.Lock()
		d.deadlineExtendedAt = time.Now()
		if u.reading && !u.closed {
			deadline := d.deadlineExtendedAt.Add(u.readTimeout + extendInterval)
			_ = u.client.SetReadDeadline(deadline) // upload.Read reports any error
		}
		u.mu.Unlock()
	}

	return d.Stream.Read(p)
}
