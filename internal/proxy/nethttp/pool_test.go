package nethttp

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
	"minato/test/kit/poll"
)

// pooled returns a Client for a backend of HTTP/2. Each new connection passes through wrap.
func pooled(t *testing.T, serve http.HandlerFunc, wrap func(*wire.BackendConn) *wire.BackendConn) *Client {
	s := startBackend(t, serve, 200)
	c := NewClient(func(ctx context.Context) (net.Conn, *wire.BackendConn, error) {
		socket := wrap(dialBackend(t, s.Listener))
		return socket, socket, ctx.Err()
	}, model.GRPC, time.Hour, time.Hour)
	t.Cleanup(c.CloseIdle)
	return c
}

func startBackend(t *testing.T, serve http.HandlerFunc, maxStreams int) *httptest.Server {
	s := httptest.NewUnstartedServer(serve)
	s.Config.Protocols, s.Config.HTTP2 = new(http.Protocols), &http.HTTP2Config{MaxConcurrentStreams: maxStreams}
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	return s
}

func dialBackend(t *testing.T, l net.Listener) *wire.BackendConn {
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Error(err)
	}
	socket, _ := wire.NewBackendConn(conn, time.Hour, time.Hour)
	return socket
}

func post(ctx context.Context, c *Client) (res message.Response, err error) {
	err = c.RoundTrip(ctx, &message.Request{Method: http.MethodPost, Host: "a", Path: "/"}, &res)
	return res, err
}

// awaitPool waits until a condition holds under the pool's mutex.
func awaitPool(t *testing.T, p *connPool, holds func() bool) {
	t.Helper()
	poll.Until(t, "a state of the pool", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return holds()
	})
}

func TestAColdBurstLeavesFewConnections(t *testing.T) {
	responses := make([]message.Response, 20)
	var arrived, callers sync.WaitGroup
	arrived.Add(len(responses))
	c := pooled(t, func(http.ResponseWriter, *http.Request) { arrived.Done(); arrived.Wait() },
		func(b *wire.BackendConn) *wire.BackendConn { return b })
	for i := range responses {
		callers.Go(func() { responses[i], _ = post(t.Context(), c) })
	}
	callers.Wait()
	awaitPool(t, c.pool, func() bool { return c.pool.maxStreams.Load() == 200 && len(c.pool.conns) == len(responses) })
	for i := range responses {
		responses[i].Body.Close()
	}
	awaitPool(t, c.pool, func() bool { return len(c.pool.conns) == 2 })
}

func TestADialThatOutlivesItsRequestServesTheNext(t *testing.T) { outliveRequest(t, false, 1) }

func TestAConnectionThatClosesUnusedFailsNoRequest(t *testing.T) { outliveRequest(t, true, 2) }

func outliveRequest(t *testing.T, closes bool, wantDials int32) {
	var dials atomic.Int32
	brief, cancel := context.WithCancel(t.Context())
	returned := make(chan struct{})
	c := pooled(t, http.NotFound, func(b *wire.BackendConn) *wire.BackendConn {
		dials.Add(1)
		cancel()
		<-returned
		return b
	})
	post(brief, c)
	close(returned)
	awaitPool(t, c.pool, func() bool { return len(c.pool.conns) == 1 })
	if conn := c.pool.conns[0]; closes {
		conn.socket.Close()
		awaitPool(t, c.pool, func() bool { return conn.Err() != nil })
	}
	res, err := post(t.Context(), c)
	res.Body.Close()
	if err != nil || dials.Load() != wantDials {
		t.Errorf("%d dials, %v", dials.Load(), err)
	}
}

func TestAGoAwayCountsAlsoIfWritesFail(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	closing := dialBackend(t, l)
	peer, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	closing.CloseWrite() // writes get EPIPE, as after a reset
	var dials atomic.Int32
	c := pooled(t, http.NotFound, func(b *wire.BackendConn) *wire.BackendConn {
		if dials.Add(1) > 1 {
			return b
		}
		b.Close()
		return closing
	})
	frames := http2.NewFramer(peer, nil)
	frames.WriteSettings()
	frames.WriteGoAway(0, http2.ErrCodeNo, nil)
	res, err := post(t.Context(), c)
	res.Body.Close()
	if err != nil || dials.Load() != 2 {
		t.Errorf("%d dials, %v", dials.Load(), err)
	}
}

func TestAConnectionThatTheBackendClosesLeavesThePool(t *testing.T) {
	c := pooled(t, http.NotFound, func(b *wire.BackendConn) *wire.BackendConn { return b })
	res, err := post(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()

	c.pool.conns[0].socket.CloseWrite() // the backend closes its side too
	awaitPool(t, c.pool, func() bool { return len(c.pool.conns) == 0 })
}

// A new release of Go fails here if it no longer has fixed values for these errors.
func TestRequestsThatNoBackendHasSeenAreUnprocessed(t *testing.T) {
	used, usedErr := newFakeGoAwayConn()
	unused, unusedErr := newFakeGoAwayConn()
	if err := errors.Join(usedErr, unusedErr); err != nil {
		t.Fatal(err)
	}
	defer used.Close()
	unused.Close()

	for _, err := range []error{used.provokeError(), used.provokeError(), unused.provokeError()} {
		if !isUnprocessed(err) {
			t.Errorf("a request is not sent again after: %v", err)
		}
	}
}

func TestARequestThatWasSentIsNotUnprocessedWhenItsConnectionIsClosed(t *testing.T) {
	var arrivals atomic.Int32
	var pool atomic.Pointer[connPool]
	c := pooled(t, func(_ http.ResponseWriter, r *http.Request) {
		arrivals.Add(1)
		p := pool.Load()
		p.mu.Lock()
		conn := p.conns[0]
		p.mu.Unlock()

		conn.Close()
		<-r.Context().Done()
	}, func(b *wire.BackendConn) *wire.BackendConn { return b })
	pool.Store(c.pool)

	_, err := post(t.Context(), c)
	if err == nil || errors.Is(err, message.ErrUnprocessed) || arrivals.Load() != 1 {
		t.Errorf("the request arrived %d times, and ended with: %v", arrivals.Load(), err)
	}
}

// The pool remembers the limit of the backend's last connection, so it gives the new one too many requests.
func TestNoRequestHangsWhenABackendReturnsWithALowerLimit(t *testing.T) {
	backend := startBackend(t, http.NotFound, 2)
	for range 100 {
		c := NewClient(func(context.Context) (net.Conn, *wire.BackendConn, error) {
			socket := dialBackend(t, backend.Listener)
			return socket, socket, nil
		}, model.GRPC, time.Hour, time.Hour)
		c.pool.maxStreams.Store(200)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		var callers sync.WaitGroup
		for range 80 {
			callers.Go(func() {
				res, _ := post(ctx, c) // net/http's server may take so many streams for an attack, and reset them
				res.Body.Close()
			})
		}
		callers.Wait()
		hung := ctx.Err() != nil
		cancel()
		c.CloseIdle()

		if hung {
			t.Fatal("requests hang")
		}
	}
}
