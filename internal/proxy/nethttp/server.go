// Package nethttp is the engine of Go's standard library, as server and as client. It speaks HTTP/2 to backends, and
// takes the place of the packages http1 and http2 if the administrator prefers it. It writes the names of headers in
// their usual case. HTTP/3 is spoken by quic-go, whose requests and responses are those of net/http too.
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

// Server serves the connections of clients.
type Server struct {
	ctx        context.Context
	httpServer *graceful.Server
	queue      chan net.Conn
	rejections *message.RejectionCounter
	requests   sync.WaitGroup // also tunnels, which http.Server does not know

	mu      sync.Mutex
	clients map[net.Conn]*clientConn
}

// clientConn is what the Server knows of a connection.
type clientConn struct {
	info          *message.Conn
	framed        *framedConn  // nil with HTTP/2
	activeWriters atomic.Int32 // see stall
}

type clientKey struct{}

// NewServer starts a Server, which runs until Shutdown. A client has the time head for the head of a request,
// silence within a body, and idle between requests. Requests and tunnels are cancelled when ctx ends.
func NewServer(ctx context.Context, h message.Handler, readHeaderTimeout, ioTimeout, idleTimeout time.Duration,
	window connlimit.FlowControlWindow,
	rejections *message.RejectionCounter, log *slog.Logger) *Server {
	s := &Server{ctx: ctx, queue: make(chan net.Conn), clients: map[net.Conn]*clientConn{}, rejections: rejections}
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	s.httpServer = graceful.New(&http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			s.requests.Add(1)
			defer s.requests.Done()
			serveHTTP(h, w, r, ioTimeout, rejections)
		}),
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			s.mu.Lock()
			defer s.mu.Unlock()
			return context.WithValue(ctx, clientKey{}, s.clients[c])
		},
		ConnState:           s.trackState,
		ReadHeaderTimeout:   readHeaderTimeout,
		IdleTimeout:         idleTimeout,
		MaxHeaderBytes:      message.MaxRequestHead - 4<<10, // it allows 4 KB more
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
	go s.httpServer.Serve(&queueListener{s.queue, sync.OnceFunc(func() { close(listening) })})
	<-listening // or Shutdown could come first, and nobody would take the last connections
	return s
}

func (s *Server) trackState(c net.Conn, state http.ConnState) {
	if framed, ok := c.(*framedConn); ok && state == http.StateIdle {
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

// AddConn takes over a connection. With HTTP/2, it is a *tls.Conn that has agreed on that, or one without TLS.
func (s *Server) AddConn(c net.Conn, info *message.Conn, http2 bool) {
	client := &clientConn{info: info}
	if !http2 {
		client.framed = &framedConn{Conn: c, ctx: s.ctx, rejections: s.rejections}
		c = client.framed
	}
	s.mu.Lock()
	s.clients[c] = client
	s.mu.Unlock()
	s.queue <- c
}

// Shutdown makes each further response the last one of its connection. Connections can be added until awaitAdded
// returns. After linger it closes the idle ones, and when ctx ends all others. It returns when no request is left.
func (s *Server) Shutdown(ctx context.Context, linger time.Duration, awaitAdded func()) {
	go func() {
		awaitAdded()
		close(s.queue)
	}()
	if s.httpServer.Shutdown(ctx, linger) != nil {
		s.httpServer.Close()
	}
	s.requests.Wait()
}

// queueListener gives http.Server the connections of a queue. It ends with the queue, and not when it is closed.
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
