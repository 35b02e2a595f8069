package nethttp

import (
	"context"
	"net"
	"sync/atomic"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// framingCheckConn is an HTTP/1 client connection that passes all bytes through a framingScanner before net/http sees
// them.
type framingCheckConn struct {
	net.Conn
	ctx                 context.Context
	scanner             framingScanner
	sawAmbiguousFraming atomic.Bool // nothing more is read after that
	midRequest          atomic.Bool // the last read ended in the middle of a request
	upgraded            atomic.Bool // the connection now carries another protocol, such as WebSocket
	closed              atomic.Bool

	reachedHandler atomic.Bool // the current request has reached the handler
	rejections     *message.RejectionCounter
}

// Read returns the bytes that the scanner accepts. If a request has ambiguous framing, Read returns the bytes up to
// that point, and then only ErrAmbiguousFraming. Empty lines between requests are skipped.
func (c *framingCheckConn) Read(p []byte) (int, error) {
	for !c.sawAmbiguousFraming.Load() {
		if c.closed.Load() {
			return 0, net.ErrClosed
		}

		n, err := c.Conn.Read(p)
		if c.upgraded.Load() {
			return n, err
		}

		validLen, scanErr := c.scanner.scan(p[:n])
		if scanErr != nil {
			c.sawAmbiguousFraming.Store(true)
			c.rejections.Inc(message.BadLength)
		}

		c.midRequest.Store(c.scanner.state != stateBeforeRequest)
		if validLen > 0 || err != nil {
			return validLen, err
		}
	}
	return 0, message.ErrAmbiguousFraming
}

// CloseWrite half-closes the connection.
func (c *framingCheckConn) CloseWrite() error { return wire.CloseWrite(c.Conn) }

// Close closes the connection. If the client is still sending a request, it lingers in the background so that the
// client can read the response first.
func (c *framingCheckConn) Close() error {
	if c.closed.Swap(true) {
		return nil
	}
	if !c.midRequest.Load() || c.upgraded.Load() {
		return c.Conn.Close()
	}

	go func() {
		stopWatching := context.AfterFunc(c.ctx, func() { c.Conn.Close() })
		defer stopWatching()
		wire.Linger(c.Conn)
		c.Conn.Close()
	}()
	return nil
}
