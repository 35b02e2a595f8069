package wire

import (
	"context"
	"io"
	"net"
	"sync"
	"time"
)

// CloseWrite ends one direction of a TCP connection, or of a wrapper of one.
func CloseWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return net.ErrClosed
}

// WithPrefix returns a connection whose reads first return bytes that were read from it before.
func WithPrefix(c net.Conn, prefix []byte) net.Conn {
	if len(prefix) == 0 {
		return c
	}
	return &prefixedConn{c, prefix}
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

// The limits for Linger are those of nginx.
const (
	lingerReadTimeout  = 5 * time.Second
	lingerTotalTimeout = 30 * time.Second
)

// Linger prepares the close of a connection whose client may still be sending. Closing it at once would send a reset,
// and the client would then lose the response. So Linger ends its own direction, and drops what arrives for a while.
func Linger(c net.Conn) {
	_ = CloseWrite(c) // an error shows in Read
	discardBuf := make([]byte, 4<<10)
	for start := time.Now(); time.Since(start) < lingerTotalTimeout; {
		_ = c.SetReadDeadline(time.Now().Add(lingerReadTimeout))
		if _, err := c.Read(discardBuf); err != nil {
			return
		}
	}
}

// CopyBidirectional copies between a client and a backend until both directions have ended, or until ctx ends. After
// the backend's end, the client has the time last for its own.
func CopyBidirectional(ctx context.Context, client, backend net.Conn, halfCloseTimeout time.Duration) {
	abort := func() {
		client.Close()
		backend.Close()
	}
	defer context.AfterFunc(ctx, abort)()

	forward := func(to, from net.Conn) {
		// The size is that of a record of TLS. Tunnels are many and mostly idle.
		if _, err := io.CopyBuffer(to, from, make([]byte, 16<<10)); err != nil {
			abort() // neither side may wait for the other
		}
		_ = CloseWrite(to) // an error says that the connection is gone
	}

	_ = client.SetReadDeadline(time.Time{})
	var upload sync.WaitGroup
	upload.Go(func() { forward(backend, client) })
	forward(client, backend)
	_ = client.SetReadDeadline(time.Now().Add(halfCloseTimeout))
	upload.Wait()
}
