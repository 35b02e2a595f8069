package nethttp

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// connPool has the connections of HTTP/2 to one backend. The pool of net/http would put 100 requests on a new
// connection before it knows the backend's limit, and would go on using one whose packets are dropped.
type connPool struct {
	dial            message.DialFunc
	idleTimeout     time.Duration
	maxStreams      atomic.Uint32 // of streams, as the backend has last announced it
	hasDetachedDial atomic.Bool   // a dial is running that may outlive its request

	mu    sync.Mutex // also guards the fields of each connection
	conns []*pooledConn
}

type pooledConn struct {
	*http.ClientConn
	socket           *wire.BackendConn
	activeRequests   uint32
	startingRequests atomic.Int32 // the requests that ClientConn does not count yet, because they have no stream
	gotResponse      bool         // so it knows its limit
	exclusive        bool         // until the next response, it takes no further request, and ends with its last one
}

// freeStreams returns how many more requests the connection can take, or fewer. The pool's mutex is held.
//
// ClientConn.Reserve would be exact, but can deadlock: if the backend lowers its limit, one request waits for a free
// stream, and the others wait behind it with the reservations that keep all streams taken.
func (c *pooledConn) freeStreams() int {
	starting := int(c.startingRequests.Load()) // first, so that a request that starts meanwhile counts twice, and never not at all
	return c.Available() - starting
}

func newConnPool(dial message.DialFunc, idleTimeout time.Duration) *connPool {
	p := &connPool{dial: dial, idleTimeout: idleTimeout}
	p.maxStreams.Store(1)
	return p
}

// newHTTP2Conn starts HTTP/2 on a connection, and closes the connection if that fails. It claims that the connection is
// unencrypted, because net/http would speak HTTP/1.1 to a TLS backend without ALPN.
func newHTTP2Conn(conn net.Conn, idleTimeout time.Duration) (*http.ClientConn, error) {
	transport := newTransport(idleTimeout)
	transport.Protocols.SetUnencryptedHTTP2(true)
	transport.DialContext = func(context.Context, string, string) (net.Conn, error) { return conn, nil }

	client, err := transport.NewClientConn(context.Background(), "http", "backend:80")
	if err != nil {
		conn.Close()
		return nil, err
	}
	return client, nil
}

// connLease is the use of a connection by one attempt. It is the attempt's http.RoundTripper, and then its response's body.
type connLease struct {
	io.ReadCloser
	pool        *connPool
	exclusive   bool // it wants a new connection for itself
	conn        *pooledConn
	started     atomic.Bool
	releaseOnce sync.Once
}

// RoundTrip returns message.ErrUnprocessed if the request is safe to send again.
func (l *connLease) RoundTrip(r *http.Request) (*http.Response, error) {
	conn, err := l.pool.acquireConn(r.Context(), l.exclusive)
	if err != nil {
		if r.Body != nil {
			r.Body.Close()
		}
		return nil, err
	}

	l.conn = conn
	trace := httptrace.ContextClientTrace(r.Context())
	trace.WroteHeaders = l.markStarted
	trace.GotConn(httptrace.GotConnInfo{Conn: conn.socket}) // unlike a Transport, a ClientConn does not call it

	response, err := conn.RoundTrip(r)
	l.markStarted()
	if err != nil {
		l.pool.releaseConn(conn, conn.socket.Stalled())
		if isUnprocessed(err) {
			return nil, message.ErrUnprocessed
		}
		return nil, err
	}

	l.pool.recordResponse(conn)
	l.ReadCloser, response.Body = response.Body, l
	return response, nil
}

func (l *connLease) markStarted() {
	if !l.started.Swap(true) {
		l.conn.startingRequests.Add(-1)
	}
}

func (l *connLease) Close() error {
	defer l.releaseOnce.Do(func() { l.pool.releaseConn(l.conn, false) })
	return l.ReadCloser.Close()
}

func (p *connPool) acquireConn(ctx context.Context, exclusive bool) (*pooledConn, error) {
	if c := p.reserveSharedConn(exclusive); c != nil {
		return c, nil
	}
	top, socket, err := p.dialDetached(ctx)
	if err != nil {
		return nil, err
	}
	if c := p.reserveSharedConn(exclusive); c != nil { // another dial was faster
		top.Close()
		return c, nil
	}
	return p.addConn(top, &pooledConn{socket: socket, activeRequests: 1, exclusive: exclusive})
}

// dialDetached lets one dial at a time outlive its request. Otherwise, deadlines shorter than the handshake would never get
// a connection.
func (p *connPool) dialDetached(ctx context.Context) (net.Conn, *wire.BackendConn, error) {
	if p.hasDetachedDial.Swap(true) {
		return p.dial(ctx)
	}

	var top net.Conn
	var socket *wire.BackendConn
	result := make(chan error)
	cancelled := ctx.Done()
	detachedCtx := context.WithoutCancel(ctx)
	go func() {
		defer p.hasDetachedDial.Store(false)
		var err error
		top, socket, err = p.dial(detachedCtx)
		select {
		case result <- err:
		case <-cancelled:
			if err == nil {
				_, _ = p.addConn(top, &pooledConn{socket: socket}) // after an error, the next request dials
			}
		}
	}()

	select {
	case err := <-result:
		return top, socket, err
	case <-cancelled:
		return nil, nil, message.DialError{Err: ctx.Err()}
	}
}

func (p *connPool) addConn(top net.Conn, c *pooledConn) (_ *pooledConn, err error) {
	c.socket.IgnoreCloseOnWrite = true // a GOAWAY may be waiting
	if c.ClientConn, err = newHTTP2Conn(top, p.idleTimeout); err != nil {
		return nil, message.DialError{Err: err}
	}

	c.startingRequests.Store(int32(c.activeRequests))

	p.mu.Lock()
	p.conns = append(p.conns, c)
	p.mu.Unlock()

	c.SetStateHook(func(*http.ClientConn) {
		if c.Err() != nil {
			p.removeConn(c)
		}
	})
	return c, nil
}

// reserveSharedConn takes a stream on the oldest connection with room, so that the others become idle. It may return nil.
func (p *connPool) reserveSharedConn(exclusive bool) *pooledConn {
	if exclusive {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	for _, c := range p.conns {
		mayShare := !c.exclusive && (c.gotResponse || c.activeRequests < p.maxStreams.Load())
		if mayShare && c.freeStreams() > 0 {
			c.activeRequests++
			c.startingRequests.Add(1)
			return c
		}
	}
	return nil
}

// recordResponse records a response.
func (p *connPool) recordResponse(c *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !c.gotResponse {
		p.updateMaxStreams(c)
	}
	c.gotResponse, c.exclusive = true, false
}

// updateMaxStreams records the backend's limit of streams, or a lower number. The mutex is held.
func (p *connPool) updateMaxStreams(c *pooledConn) {
	limit := 1 // a full connection may be over its limit
	if free := c.freeStreams(); free > 0 {
		limit = free + c.InFlight()
	}
	p.maxStreams.Store(uint32(limit))
}

func (p *connPool) releaseConn(c *pooledConn, stalled bool) {
	p.mu.Lock()
	c.activeRequests--
	unneeded := c.activeRequests == 0 && (c.Available() == 0 || p.isSpare(c)) // none is available after a GOAWAY
	c.exclusive = c.exclusive || stalled || unneeded
	shouldClose := c.exclusive && c.activeRequests == 0
	p.mu.Unlock()
	if shouldClose {
		c.Close()
	}
	if stalled { // or each of them costs a request
		p.closeIdle()
	}
}

// isSpare reports whether the other idle connections have as much room as is kept for HTTP/1.1. The mutex is held.
func (p *connPool) isSpare(c *pooledConn) bool {
	var idleCapacity int64
	for _, other := range p.conns {
		if other != c && other.activeRequests == 0 && !other.exclusive {
			idleCapacity += int64(p.maxStreams.Load())
		}
	}
	return idleCapacity >= message.MaxIdleConns
}

// removeConn forgets a closed connection.
func (p *connPool) removeConn(closed *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = slices.DeleteFunc(p.conns, func(c *pooledConn) bool { return c == closed })
}

func (p *connPool) closeIdle() {
	var idle []*pooledConn
	p.mu.Lock()
	for _, c := range p.conns {
		if c.activeRequests == 0 {
			c.exclusive, idle = true, append(idle, c)
		}
	}
	p.mu.Unlock()
	for _, c := range idle {
		c.Close()
	}
}
