// Package nethttp adapts Go's net/http server and client to the proxy's message types. It speaks HTTP/2 to backends,
// and replaces the http1 and http2 packages if the administrator selects it. It writes header names in canonical case.
//
// It also serves HTTP/3 with quic-go, which uses net/http's request and response types.
package nethttp

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/graceful"
)

// Server serves HTTP/1 and HTTP/2 client connections with net/http.
type Server struct {
	ctx        context.Context
	httpServer *graceful.Server
	connQueue  chan net.Conn
	rejections *message.RejectionCounter
	requestWG  sync.WaitGroup // counts requests and tunnels; http.Server does not track tunnels

	mu      sync.Mutex
	clients map[net.Conn]*clientConn
}

// clientConn is the server's state for one client connection.
type clientConn struct {
	info          *message.Conn
	http1Conn     *framingCheckConn // nil with HTTP/2
	activeWriters atomic.Int32      // streams currently in a write; see writeWatchdog
}

type clientConnKey struct{}

// NewServer starts a Server, which runs until Shutdown. readHeaderTimeout limits reading a request header, ioTimeout a
// stall within a body, and idleTimeout the wait between requests. Requests and tunnels are cancelled when ctx ends.
func NewServer(ctx context.Context, h message.Handler, readHeaderTimeout, ioTimeout, idleTimeout time.Duration,
	window connlimit.FlowControlWindow, rejections *message.RejectionCounter, log *slog.Logger) *Server {
	s := &Server{ctx: ctx, connQueue: make(chan net.Conn), clients: map[net.Conn]*clientConn{}, rejections: rejections}

	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)

	s.httpServer = graceful.New(&http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			s.requestWG.Add(1)
			defer s.requestWG.Done()
			serveHTTP(h, w, r, ioTimeout, rejections)
		}),
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			s.mu.Lock()
			defer s.mu.Unlock()
			return context.WithValue(ctx, clientConnKey{}, s.clients[c])
		},
		ConnState:           s.trackState,
		ReadHeaderTimeout:   readHeaderTimeout,
		IdleTimeout:         idleTimeout,
		MaxHeaderBytes:      message.MaxRequestHeaderBytes - 4<<10, // net/http adds 4 KB of slack
		MaxHeaderValueCount: message.MaxHeaderFields,
		Protocols:           protocols,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          message.MaxStreams,
			MaxReadFrameSize:              16 << 10, // as in nginx
			MaxReceiveBufferPerStream:     int(window.StreamBytes),
			MaxReceiveBufferPerConnection: int(window.ConnectionBytes()),
			CountError:                    s.countHTTP2Error,
		},
		TLSConfig: &tls.Config{NextProtos: []string{"h2"}}, // enables HTTP/2
		ErrorLog:  slog.NewLogLogger(log.Handler(), slog.LevelDebug),

		DisableGeneralOptionsHandler: true,
	})

	listening := make(chan struct{})
	onAccept := sync.OnceFunc(func() { close(listening) })
	go s.httpServer.Serve(&queueListener{queue: s.connQueue, onAccept: onAccept})
	<-listening // wait for Serve to start; after an earlier Shutdown, it would not accept the queued connections
	return s
}

// trackState is the ConnState hook of the http.Server. It clears reachedHandler between requests, and forgets a
// connection that was closed or hijacked.
func (s *Server) trackState(c net.Conn, state http.ConnState) {
	if framed, ok := c.(*framingCheckConn); ok && state == http.StateIdle {
		framed.reachedHandler.Store(false)
	}
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}

	s.mu.Lock()
	client := s.clients[c]
	delete(s.clients, c)
	s.mu.Unlock()
	if client != nil {
		client.info.MarkClosed()
	}
}

// AddConn takes over a client connection. With http2 and TLS, c must be the unwrapped *tls.Conn.
func (s *Server) AddConn(c net.Conn, info *message.Conn, http2 bool) {
	client := &clientConn{info: info}
	if !http2 {
		client.http1Conn = &framingCheckConn{Conn: c, ctx: s.ctx, rejections: s.rejections}
		c = client.http1Conn
	}

	s.mu.Lock()
	s.clients[c] = client
	s.mu.Unlock()
	s.connQueue <- c
}

// Shutdown makes each connection close after its next response. Connections may still be added until awaitAdded
// returns. Idle connections are closed after linger, and all others when ctx ends. Shutdown returns once no request is
// running.
func (s *Server) Shutdown(ctx context.Context, linger time.Duration, awaitAdded func()) {
	go func() {
		awaitAdded()
		close(s.connQueue)
	}()
	if s.httpServer.Shutdown(ctx, linger) != nil {
		s.httpServer.Close()
	}
	s.requestWG.Wait()
}

// queueListener is a net.Listener that feeds queued connections to http.Server. It ends when the queue is closed; its
// Close does nothing.
type queueListener struct {
	queue    <-chan net.Conn
	onAccept func()
}

func (l *queueListener) Accept() (net.Conn, error) {
	l.onAccept()
	if c, ok := <-l.queue; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (*queueListener) Close() error   { return nil }
func (*queueListener) Addr() net.Addr { return new(net.TCPAddr) }
