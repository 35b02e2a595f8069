package http1

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// Server serves HTTP/1.x client connections. Its fields must not change after the first call to Serve.
type Server struct {
	Handler           message.Handler
	ReadHeaderTimeout time.Duration // limit for reading a request's header; 0 means IOTimeout
	IOTimeout         time.Duration // how long a client may stall while sending or receiving
	IdleTimeout       time.Duration // how long a connection may be idle between requests
	Log               *slog.Logger

	Rejections *message.RejectionCounter // may be nil

	wire.ConnTracker
}

// conn is an HTTP/1.x connection from a client.
type conn struct {
	net.Conn
	server            *Server
	info              *message.Conn
	ctx               context.Context
	onClosed          func()
	state             atomic.Int32
	disconnectWatcher disconnectWatcher
	peekedByte        [1]byte // first byte of the next request, read ahead by peekByte
	hasPeekedByte     bool    // peekedByte has not been consumed yet

	// needsHeaderDeadline makes the next socket read start ReadHeaderTimeout. The deadline is set this late because most
	// headers are already buffered completely, and so need none.
	needsHeaderDeadline bool
}

// The values of conn.state.
const (
	stateNew = iota // before the first request
	stateActive
	stateIdle   // between two requests
	stateClosed // closed by Shutdown
)

// Read reads from the client, starting with the byte that peekByte has read ahead, if any.
func (c *conn) Read(p []byte) (int, error) {
	if c.hasPeekedByte && len(p) > 0 {
		p[0] = c.peekedByte[0]
		c.hasPeekedByte = false
		return 1, nil
	}

	if c.needsHeaderDeadline {
		c.needsHeaderDeadline = false
		timeout := cmp.Or(c.server.ReadHeaderTimeout, c.server.IOTimeout)
		_ = c.SetReadDeadline(time.Now().Add(timeout)) // the read reports any error
	}
	return c.Conn.Read(p)
}

// peekByte waits for the first byte of the next request.
func (c *conn) peekByte() error {
	if c.hasPeekedByte {
		return nil
	}

	n, err := c.Conn.Read(c.peekedByte[:])
	c.hasPeekedByte = n > 0
	if c.hasPeekedByte {
		return nil
	}
	return err
}

// exchange holds the state and buffers for serving consecutive requests on one connection. An idle connection returns
// it to exchangePool.
type exchange struct {
	conn    *conn
	in      *bufio.Reader
	head    headBuffer
	request message.Request
	body    bodyReader
	out     [smallBlockSize]byte

	bodyState          atomic.Int32 // bodyUnread, bodyReading or bodyDone
	closeAfterResponse bool         // the connection ends after the response
	responseSent       bool         // the whole response was sent

	writeMu         sync.Mutex // guards expectsContinue, and serializes the writes of 1xx responses
	expectsContinue bool       // the client waits for 100 Continue
}

// The values of exchange.bodyState.
const (
	bodyUnread = iota
	bodyReading
	bodyDone
)

var exchangePool = sync.Pool{New: func() any { return &exchange{in: bufio.NewReaderSize(nil, smallBlockSize)} }}

// Serve serves the requests on a connection, then closes it and calls onClosed. If the connection goes idle, Serve
// returns early and another goroutine takes over. Cancelling ctx cancels the requests.
func (s *Server) Serve(ctx context.Context, socket net.Conn, info *message.Conn, onClosed func()) {
	c := &conn{Conn: socket, server: s, info: info, ctx: ctx, onClosed: onClosed}
	c.disconnectWatcher.init(ctx, c)
	s.Add(c)
	c.serve(cmp.Or(s.ReadHeaderTimeout, s.IOTimeout))
}

// serve waits up to timeout for a request, and serves requests until the connection is idle. It then continues in a new
// goroutine, so that an idle connection does not keep the large stack that serving has grown.
func (c *conn) serve(timeout time.Duration) {
	keepOpen := false
	defer func() {
		if p := recover(); p != nil {
			c.server.Log.Error("ingress: a request has caused a panic", "error", p, "stack", string(debug.Stack()))
		}
		if keepOpen {
			// The connection has been idle for bufferHoldTimeout already, so wait only for the rest of IdleTimeout.
			go c.serve(c.server.IdleTimeout - c.server.bufferHoldTimeout())
			return
		}

		c.disconnectWatcher.cancel()
		c.Close()
		c.server.Remove(c)
		c.onClosed()
	}()

	keepOpen = c.awaitFirstByte(timeout) && c.serveConsecutiveRequests()
}

// bufferHoldTimeout returns how long an idle connection keeps its buffers before returning them to the pool.
func (s *Server) bufferHoldTimeout() time.Duration { return min(time.Second, s.IdleTimeout/2) }

// awaitFirstByte waits for a request without holding a buffer, and reports whether one started within timeout.
func (c *conn) awaitFirstByte(timeout time.Duration) bool {
	if err := c.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return false
	}
	return c.peekByte() == nil
}

// serveConsecutiveRequests serves requests as long as they follow each other closely. It reports whether the connection
// stays open.
func (c *conn) serveConsecutiveRequests() (open bool) {
	x := exchangePool.Get().(*exchange)
	x.conn = c
	x.in.Reset(c)

	for {
		open = c.markActive() && x.serveRequest() && c.markIdle()
		if !open {
			break
		}
		if err := x.awaitNextRequest(); err != nil {
			open = wire.IsTimeout(err) // after a timeout the connection is merely idle
			break
		}
	}

	x.head.reset(0)
	x.in.Reset(nil)
	x.conn = nil
	x.request = message.Request{Header: x.request.Header.Reset()}
	exchangePool.Put(x) // not deferred: after a panic, another goroutine may still use x
	return open
}

// markActive marks the start of a request. It returns false if Shutdown is already closing the connection. The request
// must then not be forwarded, because the client could not receive the response.
func (c *conn) markActive() bool { return c.state.Swap(stateActive) != stateClosed }

// markIdle marks the connection as idle, and reports whether it may wait for another request.
func (c *conn) markIdle() bool {
	c.state.Store(stateIdle)
	return !c.server.Closing()
}

// awaitNextRequest waits briefly for another request to start. It skips the empty lines that some clients send after a
// body.
func (x *exchange) awaitNextRequest() error {
	timeout := x.conn.server.bufferHoldTimeout()
	if err := x.conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}

	for range len("\r\n\r\n") { // skip at most two empty lines
		if first, err := x.in.Peek(1); err != nil || (first[0] != '\r' && first[0] != '\n') {
			return err
		}
		_, _ = x.in.Discard(1) // cannot fail after Peek
	}
	return nil
}

// serveRequest answers one request, and reports whether another one may follow.
func (x *exchange) serveRequest() bool {
	c := x.conn
	c.needsHeaderDeadline = true
	err := x.readRequest()
	c.needsHeaderDeadline = false
	if err != nil {
		// Answer a malformed request with an error. A status of 0 means that the connection itself has failed.
		if status := statusForError(err); status != 0 {
			c.server.Rejections.Inc(rejectReasonForError(err))
			if x.writeRejection(status) == nil {
				wire.Linger(c.Conn)
			}
		}
		return false
	}

	x.responseSent = false
	x.bodyState.Store(bodyUnread)
	// Without a body the Handler never reads the connection, so the disconnect watcher may read it right away.
	if x.request.Body.Stream == nil {
		x.bodyState.Store(bodyDone)
		c.disconnectWatcher.allowRead()
	}

	c.server.Handler.Serve(&c.disconnectWatcher, &x.request, x)
	c.disconnectWatcher.stop()

	switch {
	case !x.responseSent:
		return false
	case !x.closeAfterResponse: // the next request starts after this one's body, so skip an unread body
		return x.bodyState.Load() == bodyDone || x.discardBody()
	case x.bodyState.Load() != bodyDone || x.in.Buffered() > 0 || c.hasPeekedByte:
		// The client may still be sending. Closing at once could reset the connection and lose the response.
		wire.Linger(c.Conn)
	}
	return false
}

// maxDiscardBytes is the largest unread request body that is drained to keep the connection alive.
const maxDiscardBytes = 256 << 10

// discardBody drains the unread request body, and reports whether that succeeded.
func (x *exchange) discardBody() bool {
	if err := x.conn.SetReadDeadline(time.Now().Add(x.conn.server.IOTimeout)); err != nil {
		return false
	}
	_, err := io.Copy(io.Discard, &x.body)
	if err != nil && !wire.IsTimeout(err) {
		wire.Linger(x.conn.Conn)
	}
	return err == nil
}

// CloseWhenIdle implements wire.TrackedConn. An active connection closes itself after its response.
func (c *conn) CloseWhenIdle(unused bool) {
	closableState := int32(stateIdle)
	if unused {
		closableState = stateNew
	}
	if c.state.CompareAndSwap(closableState, stateClosed) {
		go c.Close() // closing a TLS connection writes, and so may block
	}
}
