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
	life    context.Context
	framing framing
	refused atomic.Bool // what comes is ambiguous, and nothing more is read
	midway  atomic.Bool // the last read has ended within a request
	tunnel  atomic.Bool // it carries another protocol by now, such as WebSocket
	closed  atomic.Bool

	handled  atomic.Bool // the current request has reached the handler
	refusals *message.RejectionCounter
}

func (c *framedConn) Read(p []byte) (int, error) {
	for !c.refused.Load() {
		if c.closed.Load() {
			return 0, net.ErrClosed
		}

		n, err := c.Conn.Read(p)
		if c.tunnel.Load() {
			return n, err
		}

		good, ambiguous := c.framing.scan(p[:n])
		if ambiguous != nil {
			c.refused.Store(true)
			c.refusals.Inc(message.BadLength)
		}

		c.midway.Store(c.framing.state != beforeRequest)
		if good > 0 || err != nil {
			return good, err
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
	if !c.midway.Load() || c.tunnel.Load() {
		return c.Conn.Close()
	}
	go func() {
		defer context.AfterFunc(c.life, func() { c.Conn.Close() })()
		wire.Linger(c.Conn)
		c.Conn.Close()
	}()
	return nil
}
