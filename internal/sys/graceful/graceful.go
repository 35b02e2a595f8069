// Package graceful shuts down HTTP servers without losing a request. http.Server.Shutdown alone drops every request
// that it has not read yet. Clients that have just connected then see their connection closed.
//
//	s := graceful.New(&http.Server{Handler: h})
//	go s.Serve(l)
//	...
//	err := s.Shutdown(ctx, 0)
//
// Hijacked connections, such as WebSockets, are not waited for, because http.Server no longer tracks them.
package graceful

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// firstRequestTimeout is the time that a new connection has for its first request, as in http.Server.Shutdown.
const firstRequestTimeout = 5 * time.Second

// These timeouts keep idle clients from holding connections forever. http.Server has none by default.
const (
	defaultIdleTimeout   = 2 * time.Minute
	defaultHeaderTimeout = 10 * time.Second
)

// Server wraps an http.Server to serve and shut it down. It is safe for concurrent use.
type Server struct {
	http       *http.Server
	newConns   sync.Map // the set of connections that have not sent a request yet
	draining   atomic.Bool
	serveLoops sync.WaitGroup

	mu        sync.Mutex
	listeners []net.Listener
}

// New wraps an http.Server that does not serve yet. It wraps the Handler and ConnState, and sets timeouts where
// there are none.
func New(s *http.Server) *Server {
	if s.IdleTimeout == 0 {
		s.IdleTimeout = defaultIdleTimeout
	}
	if s.ReadHeaderTimeout == 0 {
		s.ReadHeaderTimeout = defaultHeaderTimeout
	}

	// During shutdown, every response tells its client to close the connection, unless it is an upgrade.
	d := &Server{http: s}
	next := s.Handler
	observe := s.ConnState
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if d.draining.Load() && r.Header.Get("Upgrade") == "" {
			w.Header().Set("Connection", "close") // in HTTP/2, this sends GOAWAY
		}
		next.ServeHTTP(w, r)
	})

	// Track the connections that have not sent a request yet, so that Shutdown can wait for them.
	s.ConnState = func(c net.Conn, state http.ConnState) {
		if observe != nil {
			observe(c, state)
		}
		switch state {
		case http.StateNew:
			d.newConns.Store(c, nil)
		case http.StateActive, http.StateClosed, http.StateHijacked:
			d.newConns.Delete(c)
		}
	}
	return d
}

// Serve accepts connections until Shutdown or Close. It returns http.ErrServerClosed, or the error that stopped it.
func (d *Server) Serve(l net.Listener) error { return d.serve(l, d.http.Serve) }

// ServeTLS is like Serve, with the certificates of the http.Server's TLSConfig.
func (d *Server) ServeTLS(l net.Listener) error {
	return d.serve(l, func(l net.Listener) error { return d.http.ServeTLS(l, "", "") })
}

// serve registers l so that Shutdown closes it, and calls the given function with it. After Shutdown, it only closes l.
func (d *Server) serve(l net.Listener, serve func(net.Listener) error) error {
	d.mu.Lock()
	if d.draining.Load() {
		d.mu.Unlock()
		l.Close()
		return http.ErrServerClosed
	}

	d.serveLoops.Add(1)
	d.listeners = append(d.listeners, l)
	d.mu.Unlock()
	defer d.serveLoops.Done()

	err := serve(l)
	if d.draining.Load() && errors.Is(err, net.ErrClosed) {
		err = http.ErrServerClosed
	}
	return err
}

// Shutdown stops accepting connections, and returns when all requests on accepted connections have been answered. Idle
// connections stay open for the duration of linger, while responses carry "Connection: close". If ctx ends first,
// Shutdown returns an error, and the caller should call Close.
func (d *Server) Shutdown(ctx context.Context, linger time.Duration) error {
	d.mu.Lock()
	d.draining.Store(true)
	for _, l := range d.listeners {
		l.Close()
	}
	d.mu.Unlock()

	d.serveLoops.Wait() // from here on, all accepted connections are known
	d.waitForFirstRequests(ctx, linger)
	return d.http.Shutdown(ctx)
}

// waitForFirstRequests waits at least for linger. It then waits until every connection has sent a request, or until
// firstRequestTimeout has passed since the call.
func (d *Server) waitForFirstRequests(ctx context.Context, linger time.Duration) {
	const step = time.Millisecond
	begin := time.Now()
	tick := time.NewTicker(step)
	defer tick.Stop()

	for {
		if t := time.Since(begin); t >= linger && (d.allConnsHaveRequests() || t >= firstRequestTimeout) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (d *Server) allConnsHaveRequests() bool {
	noNewConns := true
	d.newConns.Range(func(any, any) bool {
		noNewConns = false
		return false
	})
	return noNewConns
}

// Close closes all connections at once.
func (d *Server) Close() error { return d.http.Close() }

// ServeUntilDone serves until ctx is canceled, with TLS if the server has a TLSConfig. It then waits up to grace for
// requests in progress, and returns nil. If serving fails earlier, it returns that error.
func ServeUntilDone(ctx context.Context, s *http.Server, l net.Listener, grace time.Duration) error {
	d := New(s)
	ended := make(chan error, 1)
	stop := context.AfterFunc(ctx, func() {
		c, cancel := context.WithTimeout(context.WithoutCancel(ctx), grace)
		defer cancel()
		err := d.Shutdown(c, 0)
		if errors.Is(err, context.DeadlineExceeded) {
			err = d.Close()
		}
		ended <- err
	})

	serve := d.Serve
	if s.TLSConfig != nil {
		serve = d.ServeTLS
	}

	err := serve(l)
	if !stop() { // ctx was canceled and the shutdown has started, so wait for its result
		return <-ended
	}
	return err
}
