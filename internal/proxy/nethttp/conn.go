package nethttp

import (
	"context"
	"net"
	"sync/atomic"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// framedConn is a connection of a client, whose HTTP/1 requests are read by framing too.
type framedConn struct {
	net.Conn
	ctx        context.Context
	scanner    framingScanner
	rejected   atomic.Bool // what comes is ambiguous, and nothing more is read
	midRequest atomic.Bool // the last read has ended within a request
	upgraded   atomic.Bool // it carries another protocol by now, such as WebSocket
	closed     atomic.Bool

	reachedHandler atomic.Bool // the current request has reached the handler
	rejections     *message.RejectionCounter
}

func (c *framedConn) Read(p []byte) (int, error) {
	for !c.rejected.Load() {
		if c.closed.Load() {
			return 0, net.ErrClosed
		}

		n, err := c.Conn.Read(p)
		if c.upgraded.Load() {
			return n, err
		}

		validLen, scanErr := c.scanner.scan(p[:n])
		if scanErr != nil {
			c.rejected.Store(true)
			c.rejections.Inc(message.BadLength)
		}

		c.midRequest.Store(c.scanner.state != stateBeforeRequest)
		if validLen > 0 || err != nil {
			return validLen, err
		}
	}
	return 0, message.ErrAmbiguousFraming
}

// CloseWrite tells the client that no more comes.
func (c *framedConn) CloseWrite() error { return wire.CloseWrite(c.Conn) }

// Close lets a client that is still sending read its response first. It does not wait for that.
func (c *framedConn) Close() error {
	if c.closed.Swap(true) {
		return nil
	}
	if !c.midRequest.Load() || c.upgraded.Load() {
		return c.Conn.Close()
	}
	go func() {
		defer context.AfterFunc(c.ctx, func() { c.Conn.Close() })()
		wire.Linger(c.Conn)
		c.Conn.Close()
	}()
	return nil
}
