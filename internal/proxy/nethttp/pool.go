//lint:file-ignore SA1019 http.ClientConn does not say which errors leave a request unprocessed

package nethttp

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/net/http2"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// connPool has the connections of HTTP/2 to one backend. The pool of net/http would put 100 requests on a new
// connection before it knows the backend's limit, and would go on using one whose packets are dropped.
type connPool struct {
	transport *http2.Transport
	dial      message.Dial
	limit     atomic.Uint32 // of streams, as the backend has last announced it
	detached  atomic.Bool   // a dial is running that may outlive its request

	mu    sync.Mutex // also guards the fields of each connection
	conns []*pooledConn
}

type pooledConn struct {
	*http2.ClientConn
	socket   *wire.Backend
	requests uint32
	unused   bool // its dial has outlived the request
	answered bool // so it knows its limit
	private  bool // until the next response, it takes no further request, and ends with its last one
	dead     bool // it has left the pool, and ends with its last request
}

func newConnPool(settings *http.Transport, dial message.Dial) *connPool {
	p := &connPool{dial: dial}
	p.transport, _ = http2.ConfigureTransports(settings) // it fails only the second time
	p.transport.ConnPool, p.transport.AllowHTTP = p, true
	p.limit.Store(1)
	return p
}

// lease is the use of a connection by one attempt. It is the attempt's http.RoundTripper, and then its response's body.
type lease struct {
	io.ReadCloser
	pool     *connPool
	private  bool // it wants a new connection for itself
	conn     *pooledConn
	released sync.Once
}

type leaseKey struct{}

// RoundTrip returns message.ErrUnprocessed if the backend says so (RFC 9113, section 8.7), or has got nothing.
// Only then does the transport ask for the body or for a connection again. It gets neither, because it would go on with
// pauses of up to 32 seconds.
func (l *lease) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.WithContext(context.WithValue(r.Context(), leaseKey{}, l))
	r.GetBody = func() (io.ReadCloser, error) { return nil, message.ErrUnprocessed }
	response, err := l.pool.transport.RoundTrip(r)
	if err != nil {
		if l.conn != nil {
			l.pool.release(l.conn, l.conn.socket.Stalled())
		} else if r.Body != nil {
			r.Body.Close()
		}
		return nil, err
	}
	l.pool.confirm(l.conn)
	l.ReadCloser, response.Body = response.Body, l
	return response, nil
}

func (l *lease) Close() error {
	defer l.released.Do(func() { l.pool.release(l.conn, false) })
	return l.ReadCloser.Close()
}

// GetClientConn is for http2.ClientConnPool.
func (p *connPool) GetClientConn(r *http.Request, _ string) (_ *http2.ClientConn, err error) {
	l := r.Context().Value(leaseKey{}).(*lease)
	if l.conn != nil {
		return nil, message.ErrUnprocessed
	}
	if l.conn, err = p.acquire(r.Context(), l.private); err != nil {
		return nil, err
	}
	return l.conn.ClientConn, nil
}

func (p *connPool) acquire(ctx context.Context, private bool) (*pooledConn, error) {
	if c := p.share(private); c != nil {
		return c, nil
	}
	top, socket, err := p.connect(ctx)
	if err != nil {
		return nil, err
	}
	if c := p.share(private); c != nil { // another dial was faster
		top.Close()
		return c, nil
	}
	return p.add(top, &pooledConn{socket: socket, requests: 1, private: private})
}

// connect lets one dial at a time outlive its request. Otherwise, deadlines shorter than the handshake would never get
// a connection.
func (p *connPool) connect(ctx context.Context) (net.Conn, *wire.Backend, error) {
	if p.detached.Swap(true) {
		return p.dial(ctx)
	}
	var top net.Conn
	var socket *wire.Backend
	result, gone, lasting := make(chan error), ctx.Done(), context.WithoutCancel(ctx)
	go func() {
		defer p.detached.Store(false)
		var err error
		top, socket, err = p.dial(lasting)
		select {
		case result <- err:
		case <-gone:
			if err == nil {
				_, _ = p.add(top, &pooledConn{socket: socket, unused: true}) // after an error, the next request dials
			}
		}
	}()
	select {
	case err := <-result:
		return top, socket, err
	case <-gone:
		return nil, nil, message.DialError{Err: ctx.Err()}
	}
}

func (p *connPool) add(top net.Conn, c *pooledConn) (_ *pooledConn, err error) {
	c.socket.ReadsOn = true // a GOAWAY may be waiting
	if c.ClientConn, err = p.transport.NewClientConn(top); err != nil {
		top.Close()
		return nil, message.DialError{Err: err}
	}
	if c.requests > 0 {
		c.ReserveNewRequest() // a failure shows in RoundTrip
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = append(p.conns, c)
	return c, nil
}

// share reserves a stream on the oldest connection with room, so that the others become idle. It may return nil.
func (p *connPool) share(private bool) *pooledConn {
	if private {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		if c.unused && c.State().Closed { // the transport would take one request, to report the error to it
			continue
		}
		if !c.private && (c.answered || c.requests < p.limit.Load()) && c.ReserveNewRequest() {
			c.requests++
			c.unused = false
			return c
		}
	}
	return nil
}

// confirm records a response.
func (p *connPool) confirm(c *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !c.answered {
		go func() { p.limit.Store(max(c.State().MaxConcurrentStreams, 1)) }() // State waits for a running write
	}
	c.answered, c.private = true, false
}

func (p *connPool) release(c *pooledConn, stalled bool) {
	p.mu.Lock()
	c.requests--
	c.private = c.private || stalled || c.requests == 0 && (c.dead || p.isSpare(c))
	ends := c.private && c.requests == 0
	p.mu.Unlock()
	if ends {
		c.Close()
	}
	if stalled { // or each of them costs a request
		p.closeIdle()
	}
}

// isSpare reports whether the other idle connections have as much room as is kept for HTTP/1.1. The mutex is held.
func (p *connPool) isSpare(c *pooledConn) bool {
	var room int64
	for _, other := range p.conns {
		if other != c && other.requests == 0 && !other.private {
			room += int64(p.limit.Load())
		}
	}
	return room >= message.MaxIdleConns
}

// MarkDead is for http2.ClientConnPool.
func (p *connPool) MarkDead(dead *http2.ClientConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.IndexFunc(p.conns, func(c *pooledConn) bool { return c.ClientConn == dead }); i >= 0 {
		p.conns[i].dead = true
		p.conns = slices.Delete(p.conns, i, i+1)
	}
}

func (p *connPool) closeIdle() {
	var idle []*pooledConn
	p.mu.Lock()
	for _, c := range p.conns {
		if c.requests == 0 {
			c.private, idle = true, append(idle, c)
		}
	}
	p.mu.Unlock()
	for _, c := range idle {
		c.Close()
	}
}
