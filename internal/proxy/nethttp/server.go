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
	life     context.Context
	http     *graceful.Server
	queue    chan net.Conn
	refusals *message.RejectionCounter
	requests sync.WaitGroup // also tunnels, which http.Server does not know

	mu      sync.Mutex
	clients map[net.Conn]*client
}

// client is what the Server knows of a connection.
type client struct {
	about   *message.Conn
	framed  *framedConn  // nil with HTTP/2
	writers atomic.Int32 // see stall
}

type clientKey struct{}

// NewServer starts a Server, which runs until Shutdown. A client has the time head for the head of a request,
// silence within a body, and idle between requests. Requests and tunnels are cancelled when ctx ends.
func NewServer(ctx context.Context, h message.Handler, head, silence, idle time.Duration,
	window connlimit.FlowControlWindow,
	refusals *message.RejectionCounter, log *slog.Logger) *Server {
	s := &Server{life: ctx, queue: make(chan net.Conn), clients: map[net.Conn]*client{}, refusals: refusals}
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	s.http = graceful.New(&http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			s.requests.Add(1)
			defer s.requests.Done()
			serve(h, w, r, silence, refusals)
		}),
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			s.mu.Lock()
			defer s.mu.Unlock()
			return context.WithValue(ctx, clientKey{}, s.clients[c])
		},
		ConnState:           s.trackState,
		ReadHeaderTimeout:   head,
		IdleTimeout:         idle,
		MaxHeaderBytes:      message.MaxRequestHead - 4<<10, // it allows 4 KB more
		MaxHeaderValueCount: message.MaxHeaderFields,
		Protocols:           protocols,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          message.MaxStreams,
			MaxReadFrameSize:              16 << 10, // as in nginx
			MaxReceiveBufferPerStream:     int(window.StreamBytes),
			MaxReceiveBufferPerConnection: int(window.ConnectionBytes()),
			CountError:                    s.countHTTP2,
		},
		TLSConfig: &tls.Config{NextProtos: []string{"h2"}}, // enables HTTP/2
		ErrorLog:  slog.NewLogLogger(log.Handler(), slog.LevelDebug),

		DisableGeneralOptionsHandler: true,
	})

	listening := make(chan struct{})
	go s.http.Serve(&listener{s.queue, sync.OnceFunc(func() { close(listening) })})
	<-listening // or Shutdown could come first, and nobody would take the last connections
	return s
}

func (s *Server) trackState(c net.Conn, state http.ConnState) {
	if framed, ok := c.(*framedConn); ok && state == http.StateIdle {
		framed.handled.Store(false)
	}
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	s.mu.Lock()
	client := s.clients[c]
	delete(s.clients, c)
	s.mu.Unlock()
	if client != nil {
		client.about.MarkClosed()
	}
}

// AddConn takes over a connection. With HTTP/2, it is a *tls.Conn that has agreed on that, or one without TLS.
func (s *Server) AddConn(c net.Conn, about *message.Conn, http2 bool) {
	client := &client{about: about}
	if !http2 {
		client.framed = &framedConn{Conn: c, life: s.life, refusals: s.refusals}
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
	if s.http.Shutdown(ctx, linger) != nil {
		s.http.Close()
	}
	s.requests.Wait()
}

// listener gives http.Server the connections of a queue. It ends with the queue, and not when it is closed.
type listener struct {
	queue   <-chan net.Conn
	started func()
}

func (l *listener) Accept() (net.Conn, error) {
	l.started()
	if c, ok := <-l.queue; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (*listener) Close() error   { return nil }
func (*listener) Addr() net.Addr { return new(net.TCPAddr) }
