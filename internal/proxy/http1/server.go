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

// Server serves the connections of clients. Its fields must not change after the first call.
type Server struct {
	Handler           message.Handler
	ReadHeaderTimeout time.Duration // for the whole head of a request; 0: Silence
	IOTimeout         time.Duration // in which a client sends or takes nothing
	IdleTimeout       time.Duration // between requests
	Log               *slog.Logger

	Rejections *message.RejectionCounter // may be nil

	wire.ConnTracker
}

// conn is the connection of a client.
type conn struct {
	net.Conn
	server        *Server
	info          *message.Conn
	ctx           context.Context
	onClosed      func()
	state         atomic.Int32
	watcher       disconnectWatcher
	peekedByte    [1]byte // of a request, if it was read before its time
	hasPeekedByte bool    // first has such a byte

	needsHeaderDeadline bool // the time for a head starts with the next read; most heads have arrived whole, and need none
}

// The values of conn.state.
const (
	stateNew = iota // before the first request
	stateActive
	stateIdle   // between two requests
	stateClosed // by Shutdown
)

func (c *conn) Read(p []byte) (int, error) {
	if c.hasPeekedByte && len(p) > 0 {
		p[0], c.hasPeekedByte = c.peekedByte[0], false
		return 1, nil
	}
	if c.needsHeaderDeadline {
		c.needsHeaderDeadline = false
		// an error shows in Read
		_ = c.SetReadDeadline(time.Now().Add(cmp.Or(c.server.ReadHeaderTimeout, c.server.IOTimeout)))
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

// exchange has the memory for one request after the other. A connection that is idle for long gives it back.
type exchange struct {
	conn    *conn
	in      *bufio.Reader
	head    headBuffer
	request message.Request
	body    bodyReader
	out     [smallBlockSize]byte

	bodyState          atomic.Int32 // of the request's body
	closeAfterResponse bool         // the connection ends after the response
	responseSent       bool         // the whole response was sent

	writeMu         sync.Mutex // of expects, and of writes before the response
	expectsContinue bool       // the client waits for 100 Continue
}

// The values of exchange.bodyState.
const (
	bodyUnread = iota
	bodyReading
	bodyDone
)

var exchangePool = sync.Pool{New: func() any { return &exchange{in: bufio.NewReaderSize(nil, smallBlockSize)} }}

// Serve answers the requests of a connection until it ends, closes it, and calls ended. It returns earlier if the
// connection goes idle. Requests are cancelled when ctx ends.
func (s *Server) Serve(ctx context.Context, socket net.Conn, info *message.Conn, onClosed func()) {
	c := &conn{Conn: socket, server: s, info: info, ctx: ctx, onClosed: onClosed}
	c.watcher.init(ctx, c)
	s.Add(c)
	c.serve(cmp.Or(s.ReadHeaderTimeout, s.IOTimeout))
}

// serve waits for a request, and serves its burst. A new goroutine waits for the next one, because the stack of this
// one has grown to several times the size that waiting needs.
func (c *conn) serve(timeout time.Duration) {
	keepOpen := false
	defer func() {
		if p := recover(); p != nil {
			c.server.Log.Error("ingress: a request has caused a panic", "error", p, "stack", string(debug.Stack()))
		}
		if keepOpen {
			go c.serve(c.server.IdleTimeout - c.server.bufferHoldTimeout())
			return
		}
		c.watcher.cancel()
		c.Close()
		c.server.Remove(c)
		c.onClosed()
	}()

	keepOpen = c.awaitFirstByte(timeout) && c.serveBurst()
}

// bufferHoldTimeout is how long a connection keeps its memory between requests.
func (s *Server) bufferHoldTimeout() time.Duration { return min(time.Second, s.IdleTimeout/2) }

// awaitFirstByte waits for the first byte of a request, without a buffer.
func (c *conn) awaitFirstByte(timeout time.Duration) bool {
	return c.SetReadDeadline(time.Now().Add(timeout)) == nil && c.peekByte() == nil
}

// serveBurst serves requests as long as they follow each other closely. It reports whether the connection stays open.
func (c *conn) serveBurst() (open bool) {
	x := exchangePool.Get().(*exchange)
	x.conn = c
	x.in.Reset(c)
	for {
		open = c.markActive() && x.serveRequest() && c.markIdle()
		if !open {
			break
		}
		if err := x.awaitNextRequest(); err != nil {
			open = wire.IsTimeout(err)
			break
		}
	}

	x.head.reset(0)
	x.in.Reset(nil)
	x.conn, x.request = nil, message.Request{Header: x.request.Header.Reset()}
	exchangePool.Put(x) // not after a panic, when another goroutine may still use it
	return open
}

// markActive marks the connection as active, unless Shutdown is closing it: no backend may get a request whose client cannot
// get the response.
func (c *conn) markActive() bool { return c.state.Swap(stateActive) != stateClosed }

// markIdle marks the connection as idle, and reports whether it may wait for another request.
func (c *conn) markIdle() bool {
	c.state.Store(stateIdle)
	return !c.server.Closing()
}

// awaitNextRequest waits until another request begins. The empty line that some clients send after a body begins none.
func (x *exchange) awaitNextRequest() error {
	if err := x.conn.SetReadDeadline(time.Now().Add(x.conn.server.bufferHoldTimeout())); err != nil {
		return err
	}
	for range len("\r\n\r\n") {
		if first, err := x.in.Peek(1); err != nil || (first[0] != '\r' && first[0] != '\n') {
			return err
		}
		_, _ = x.in.Discard(1) // it is there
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
	if x.request.Body.Stream == nil {
		x.bodyState.Store(bodyDone)
		c.watcher.allowRead()
	}

	c.server.Handler.Serve(&c.watcher, &x.request, x)
	c.watcher.stop()
	switch {
	case !x.responseSent:
		return false
	case !x.closeAfterResponse:
		return x.bodyState.Load() == bodyDone || x.discardBody()
	case x.bodyState.Load() != bodyDone || x.in.Buffered() > 0 || c.hasPeekedByte:
		wire.Linger(c.Conn)
	}
	return false
}

// maxDiscardBytes is the largest body that is read for nothing, so that its connection can be kept.
const maxDiscardBytes = 256 << 10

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

// CloseWhenIdle is for wire.TrackedConn. An active connection ends by itself, after its response.
func (c *conn) CloseWhenIdle(unused bool) {
	closableState := int32(stateIdle)
	if unused {
		closableState = stateNew
	}
	if c.state.CompareAndSwap(closableState, stateClosed) {
		go c.Close() // that of TLS writes, and may have to wait
	}
}
