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

// connPool holds the HTTP/2 connections to one backend. It replaces the pool of net/http, which has two flaws. That
// pool puts 100 requests on a new connection before it knows the backend's stream limit. It also keeps using a
// connection whose packets are being dropped.
type connPool struct {
	dial            message.DialFunc
	idleTimeout     time.Duration
	maxStreams      atomic.Uint32 // the backend's most recently seen limit of concurrent streams
	hasDetachedDial atomic.Bool   // a dial is running that may outlive its request

	mu    sync.Mutex // also guards the fields of each connection
	conns []*pooledConn
}

type pooledConn struct {
	*http.ClientConn
	socket                *wire.BackendConn
	activeRequests        uint32
	requestsWithoutStream atomic.Int32 // reserved here, but not yet counted by ClientConn
	gotResponse           bool         // a response has arrived, so the backend's stream limit is known
	refusesNewRequests    bool         // also closes the connection when idle; recordResponse clears it
}

// freeStreams returns a lower bound on how many more requests the connection can take. The caller holds the pool's
// mutex.
//
// ClientConn.Reserve would be exact, but can deadlock when the backend lowers its stream limit. The first queued
// request then waits for a free stream, but all streams are reserved by the requests behind it.
func (c *pooledConn) freeStreams() int {
	// Load the counter before calling Available, so that a request that gets its stream in between is not missed.
	starting := int(c.requestsWithoutStream.Load())
	return c.Available() - starting
}

func newConnPool(dial message.DialFunc, idleTimeout time.Duration) *connPool {
	p := &connPool{dial: dial, idleTimeout: idleTimeout}
	p.maxStreams.Store(1)
	return p
}

// newHTTP2Conn starts HTTP/2 on a connection, and closes the connection if that fails. It tells net/http to use
// unencrypted HTTP/2 even over TLS, because net/http would otherwise use HTTP/1.1 with a backend that lacks ALPN.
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

// connLease is one attempt's use of a pooled connection. It acts as the attempt's http.RoundTripper, and then as the
// response body, whose Close releases the connection.
type connLease struct {
	io.ReadCloser
	pool         *connPool
	needsOwnConn bool
	conn         *pooledConn
	hasStarted   atomic.Bool
	releaseOnce  sync.Once
}

// RoundTrip implements http.RoundTripper. It returns message.ErrUnprocessed if the request is safe to retry.
func (l *connLease) RoundTrip(r *http.Request) (*http.Response, error) {
	conn, err := l.pool.acquireConn(r.Context(), l.needsOwnConn)
	if err != nil {
		if r.Body != nil {
			r.Body.Close()
		}
		return nil, err
	}

	l.conn = conn
	// The request counts in requestsWithoutStream until its headers are written or RoundTrip returns.
	trace := httptrace.ContextClientTrace(r.Context())
	trace.WroteHeaders = l.markStarted
	trace.GotConn(httptrace.GotConnInfo{Conn: conn.socket}) // http.ClientConn does not call this hook itself

	response, err := conn.RoundTrip(r)
	l.markStarted()
	if err != nil {
		l.pool.releaseConn(conn, conn.socket.IsStalled())
		if isUnprocessed(err) {
			return nil, message.ErrUnprocessed
		}
		return nil, err
	}

	// Wrap the body in the lease, so that closing the body releases the connection.
	l.pool.recordResponse(conn)
	l.ReadCloser = response.Body
	response.Body = l
	return response, nil
}

func (l *connLease) markStarted() {
	if !l.hasStarted.Swap(true) {
		l.conn.requestsWithoutStream.Add(-1)
	}
}

func (l *connLease) Close() error {
	const stalled = false
	defer l.releaseOnce.Do(func() { l.pool.releaseConn(l.conn, stalled) })
	return l.ReadCloser.Close()
}

// acquireConn reserves a stream on an existing connection, or dials a new one.
func (p *connPool) acquireConn(ctx context.Context, exclusive bool) (*pooledConn, error) {
	if c := p.reserveSharedConn(exclusive); c != nil {
		return c, nil
	}

	conn, socket, err := p.dialDetached(ctx)
	if err != nil {
		return nil, err
	}

	if c := p.reserveSharedConn(exclusive); c != nil { // another request has added a connection meanwhile
		conn.Close()
		return c, nil
	}
	return p.addConn(conn, &pooledConn{socket: socket, activeRequests: 1, refusesNewRequests: exclusive})
}

// dialDetached dials the backend. If the request is canceled first, the dial continues and adds its connection to the
// pool; at most one dial at a time does so. Otherwise, requests with deadlines shorter than the handshake would never
// get a connection.
func (p *connPool) dialDetached(ctx context.Context) (net.Conn, *wire.BackendConn, error) {
	if p.hasDetachedDial.Swap(true) {
		return p.dial(ctx)
	}

	var conn net.Conn
	var socket *wire.BackendConn
	result := make(chan error)
	cancelled := ctx.Done()
	detachedCtx := context.WithoutCancel(ctx)
	// Dial in the background. Pass the result to the request if it still waits, and otherwise to the pool.
	go func() {
		defer p.hasDetachedDial.Store(false)
		var err error
		conn, socket, err = p.dial(detachedCtx)
		select {
		case result <- err:
		case <-cancelled:
			if err == nil {
				_, _ = p.addConn(conn, &pooledConn{socket: socket}) // after an error, the next request dials
			}
		}
	}()

	select {
	case err := <-result:
		return conn, socket, err
	case <-cancelled:
		return nil, nil, message.DialError{Err: ctx.Err()}
	}
}

// addConn starts HTTP/2 on conn, and keeps c in the pool until it closes.
func (p *connPool) addConn(conn net.Conn, c *pooledConn) (_ *pooledConn, err error) {
	c.socket.IgnoreCloseOnWrite = true // so that a GOAWAY sent just before the backend closed is still read
	c.ClientConn, err = newHTTP2Conn(conn, p.idleTimeout)
	if err != nil {
		return nil, message.DialError{Err: err}
	}

	// If a request is waiting for this connection, it has no stream yet.
	c.requestsWithoutStream.Store(int32(c.activeRequests))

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

// reserveSharedConn reserves a stream on the oldest connection with capacity, so that newer ones become idle. It
// returns nil if there is none, or if exclusive is set.
func (p *connPool) reserveSharedConn(exclusive bool) *pooledConn {
	if exclusive {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	for _, c := range p.conns {
		// A connection's stream limit is unknown until its first response. Until then, assume that of earlier connections.
		mayShare := !c.refusesNewRequests && (c.gotResponse || c.activeRequests < p.maxStreams.Load())
		if mayShare && c.freeStreams() > 0 {
			c.activeRequests++
			c.requestsWithoutStream.Add(1)
			return c
		}
	}
	return nil
}

// recordResponse marks a connection as working and shareable after it has delivered a response.
func (p *connPool) recordResponse(c *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !c.gotResponse {
		p.updateMaxStreams(c)
	}
	c.gotResponse = true
	c.refusesNewRequests = false
}

// updateMaxStreams records a lower bound on the backend's stream limit. The caller holds p.mu.
func (p *connPool) updateMaxStreams(c *pooledConn) {
	limit := 1 // a full connection's request count may exceed the limit, so assume the minimum
	if free := c.freeStreams(); free > 0 {
		limit = free + c.InFlight()
	}
	p.maxStreams.Store(uint32(limit))
}

// releaseConn ends one request on c, and closes c if it is no longer needed. If c has stalled, as when its packets are
// dropped, releaseConn also closes the pool's idle connections.
func (p *connPool) releaseConn(c *pooledConn, stalled bool) {
	p.mu.Lock()
	c.activeRequests--
	unneeded := c.activeRequests == 0 && (c.Available() == 0 || p.isSpare(c)) // Available is 0 after a GOAWAY
	c.refusesNewRequests = c.refusesNewRequests || stalled || unneeded
	shouldClose := c.refusesNewRequests && c.activeRequests == 0
	p.mu.Unlock()

	if shouldClose {
		c.Close()
	}
	if stalled { // the idle connections are probably dead too, and each would fail a request
		p.closeIdle()
	}
}

// isSpare reports whether c can be closed because the other idle connections can take message.MaxIdleConns requests, as
// many as an HTTP/1.1 pool keeps ready. The caller holds p.mu.
func (p *connPool) isSpare(c *pooledConn) bool {
	var idleCapacity int64
	for _, other := range p.conns {
		if other != c && other.activeRequests == 0 && !other.refusesNewRequests {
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

// closeIdle closes the connections that have no active requests.
func (p *connPool) closeIdle() {
	var idle []*pooledConn
	p.mu.Lock()
	for _, c := range p.conns {
		if c.activeRequests == 0 {
			c.refusesNewRequests = true
			idle = append(idle, c)
		}
	}
	p.mu.Unlock()

	for _, c := range idle {
		c.Close()
	}
}
