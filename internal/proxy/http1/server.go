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
	server *Server
	about  *message.Conn
	life   context.Context
	ended  func()
	state  atomic.Int32
	watch  watch
	first  [1]byte // of a request, if it was read before its time
	early  bool    // first has such a byte

	headBegins bool // the time for a head starts with the next read; most heads have arrived whole, and need none
}

// The values of conn.state.
const (
	fresh = iota // before the first request
	active
	idle   // between two requests
	closed // by Shutdown
)

func (c *conn) Read(p []byte) (int, error) {
	if c.early && len(p) > 0 {
		p[0], c.early = c.first[0], false
		return 1, nil
	}
	if c.headBegins {
		c.headBegins = false
		// an error shows in Read
		_ = c.SetReadDeadline(time.Now().Add(cmp.Or(c.server.ReadHeaderTimeout, c.server.IOTimeout)))
	}
	return c.Conn.Read(p)
}

// readEarly waits for the first byte of the next request.
func (c *conn) readEarly() error {
	if c.early {
		return nil
	}
	n, err := c.Conn.Read(c.first[:])
	c.early = n > 0
	if c.early {
		return nil
	}
	return err
}

// exchange has the memory for one request after the other. A connection that is idle for long gives it back.
type exchange struct {
	conn    *conn
	in      *bufio.Reader
	head    head
	request message.Request
	upload  body
	out     [smallBlockSize]byte

	progress atomic.Int32 // of the request's body
	last     bool         // the connection ends after the response
	complete bool         // the whole response was sent

	writing sync.Mutex // of expects, and of writes before the response
	expects bool       // the client waits for 100 Continue
}

// The values of exchange.progress.
const (
	untouched = iota
	begun
	ended
)

var exchanges = sync.Pool{New: func() any { return &exchange{in: bufio.NewReaderSize(nil, smallBlockSize)} }}

// Serve answers the requests of a connection until it ends, closes it, and calls ended. It returns earlier if the
// connection goes idle. Requests are cancelled when ctx ends.
func (s *Server) Serve(ctx context.Context, socket net.Conn, about *message.Conn, ended func()) {
	c := &conn{Conn: socket, server: s, about: about, life: ctx, ended: ended}
	c.watch.init(ctx, c)
	s.Add(c)
	c.serve(cmp.Or(s.ReadHeaderTimeout, s.IOTimeout))
}

// serve waits for a request, and serves its burst. A new goroutine waits for the next one, because the stack of this
// one has grown to several times the size that waiting needs.
func (c *conn) serve(limit time.Duration) {
	open := false
	defer func() {
		if p := recover(); p != nil {
			c.server.Log.Error("ingress: a request has caused a panic", "error", p, "stack", string(debug.Stack()))
		}
		if open {
			go c.serve(c.server.IdleTimeout - c.server.busyTime())
			return
		}
		c.watch.cancel()
		c.Close()
		c.server.Remove(c)
		c.ended()
	}()

	open = c.await(limit) && c.serveBurst()
}

// busyTime is how long a connection keeps its memory between requests.
func (s *Server) busyTime() time.Duration { return min(time.Second, s.IdleTimeout/2) }

// await waits for the first byte of a request, without a buffer.
func (c *conn) await(limit time.Duration) bool {
	return c.SetReadDeadline(time.Now().Add(limit)) == nil && c.readEarly() == nil
}

// serveBurst serves requests as long as they follow each other closely. It reports whether the connection stays open.
func (c *conn) serveBurst() (open bool) {
	x := exchanges.Get().(*exchange)
	x.conn = c
	x.in.Reset(c)
	for {
		open = c.wake() && x.serve() && c.rest()
		if !open {
			break
		}
		if err := x.awaitNext(); err != nil {
			open = wire.IsTimeout(err)
			break
		}
	}

	x.head.reset(0)
	x.in.Reset(nil)
	x.conn, x.request = nil, message.Request{Header: x.request.Header.Reset()}
	exchanges.Put(x) // not after a panic, when another goroutine may still use it
	return open
}

// wake marks the connection as active, unless Shutdown is closing it: no backend may get a request whose client cannot
// get the response.
func (c *conn) wake() bool { return c.state.Swap(active) != closed }

// rest marks the connection as idle, and reports whether it may wait for another request.
func (c *conn) rest() bool {
	c.state.Store(idle)
	return !c.server.Closing()
}

// awaitNext waits until another request begins. The empty line that some clients send after a body begins none.
func (x *exchange) awaitNext() error {
	if err := x.conn.SetReadDeadline(time.Now().Add(x.conn.server.busyTime())); err != nil {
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

// serve answers one request, and reports whether another one may follow.
func (x *exchange) serve() bool {
	c := x.conn
	c.headBegins = true
	err := x.readRequest()
	c.headBegins = false
	if err != nil {
		if status := statusFor(err); status != 0 {
			c.server.Rejections.Inc(faultOf(err))
			if x.refuse(status) == nil {
				wire.Linger(c.Conn)
			}
		}
		return false
	}

	x.complete = false
	x.progress.Store(untouched)
	if x.request.Body.Stream == nil {
		x.progress.Store(ended)
		c.watch.allow()
	}

	c.server.Handler.Serve(&c.watch, &x.request, x)
	c.watch.stop()
	switch {
	case !x.complete:
		return false
	case !x.last:
		return x.progress.Load() == ended || x.discardBody()
	case x.progress.Load() != ended || x.in.Buffered() > 0 || c.early:
		wire.Linger(c.Conn)
	}
	return false
}

// maxDiscard is the largest body that is read for nothing, so that its connection can be kept.
const maxDiscard = 256 << 10

func (x *exchange) discardBody() bool {
	if err := x.conn.SetReadDeadline(time.Now().Add(x.conn.server.IOTimeout)); err != nil {
		return false
	}
	_, err := io.Copy(io.Discard, &x.upload)
	if err != nil && !wire.IsTimeout(err) {
		wire.Linger(x.conn.Conn)
	}
	return err == nil
}

// CloseWhenIdle is for wire.TrackedConn. An active connection ends by itself, after its response.
func (c *conn) CloseWhenIdle(unused bool) {
	waiting := int32(idle)
	if unused {
		waiting = fresh
	}
	if c.state.CompareAndSwap(waiting, closed) {
		go c.Close() // that of TLS writes, and may have to wait
	}
}
