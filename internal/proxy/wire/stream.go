package wire

import (
	"context"
	"io"
	"net"
	"sync"
	"time"
)

// CloseWrite half-closes a TCP connection or a wrapper around one. It returns net.ErrClosed if c does not support that.
func CloseWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return net.ErrClosed
}

// WithPrefix returns a connection that reads prefix before reading from c. Use it to put back bytes that were read
// ahead.
func WithPrefix(c net.Conn, prefix []byte) net.Conn {
	if len(prefix) == 0 {
		return c
	}
	return &prefixedConn{Conn: c, prefix: prefix}
}

type prefixedConn struct {
	net.Conn
	prefix []byte
}

func (c *prefixedConn) Read(p []byte) (int, error) {
	if c.prefix == nil {
		return c.Conn.Read(p)
	}

	n := copy(p, c.prefix)
	c.prefix = c.prefix[n:]
	if len(c.prefix) == 0 {
		c.prefix = nil
	}
	return n, nil
}

func (c *prefixedConn) CloseWrite() error { return CloseWrite(c.Conn) }

// The timeouts for Linger match nginx's defaults.
const (
	lingerReadTimeout  = 5 * time.Second
	lingerTotalTimeout = 30 * time.Second
)

// Linger prepares to close a connection whose client may still be sending. Closing it at once would send a TCP reset,
// and the client would lose the response. Linger therefore half-closes, and discards incoming data for a while.
func Linger(c net.Conn) {
	_ = CloseWrite(c) // the read reports any error
	discardBuf := make([]byte, 4<<10)
	for start := time.Now(); time.Since(start) < lingerTotalTimeout; {
		_ = c.SetReadDeadline(time.Now().Add(lingerReadTimeout))
		if _, err := c.Read(discardBuf); err != nil {
			return
		}
	}
}

// CopyBidirectional copies between a client and a backend until both directions are closed or ctx ends. Once the
// backend has finished sending, the client has halfCloseTimeout to finish too.
func CopyBidirectional(ctx context.Context, client, backend net.Conn, halfCloseTimeout time.Duration) {
	abort := func() {
		client.Close()
		backend.Close()
	}
	stopWatching := context.AfterFunc(ctx, abort)
	defer stopWatching()

	forward := func(to, from net.Conn) {
		// The buffer holds just one TLS record, because tunnels are numerous and mostly idle.
		if _, err := io.CopyBuffer(to, from, make([]byte, 16<<10)); err != nil {
			abort() // close both connections, so that the opposite direction ends too
		}
		_ = CloseWrite(to) // an error means that the connection is already closed
	}

	_ = client.SetReadDeadline(time.Time{})
	var upload sync.WaitGroup
	upload.Go(func() { forward(backend, client) })
	forward(client, backend)
	_ = client.SetReadDeadline(time.Now().Add(halfCloseTimeout))
	upload.Wait()
}
