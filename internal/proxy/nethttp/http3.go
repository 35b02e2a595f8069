package nethttp

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"minato/internal/proxy/message"
)

// HTTP3 serves the clients at one UDP socket. It accepts no early data (0-RTT), which anybody could replay.
type HTTP3 struct {
	Handler message.Handler
	TLS     *tls.Config
	// Admit decides about a client whose address is proven, before the handshake. That gets the context of the result.
	Admit func(ctx context.Context, peer netip.AddrPort, closeConn func()) (*QUICClient, error)
	// Key stays the same across processes, so that clients learn at once that a new one lacks their connections.
	Key     [32]byte
	Silence time.Duration // in which a client sends or takes nothing of a request
	// Linger is called after the stop, and says how long a connection may wait for a request before it is told to leave.
	// Chromium fails a request if GOAWAY arrives just before it is sent, and that is least likely right after another.
	Linger func() time.Duration
	Log    *slog.Logger
}

// QUICClient is a client that was admitted.
type QUICClient struct {
	Context    context.Context
	Head, Idle time.Duration // for the head of a request, and between requests
	// Describe is called after the handshake.
	Describe func(tls.ConnectionState) *message.Conn
}

// quicConn is a connection with a server of its own, because only a whole server can say GOAWAY.
type quicConn struct {
	*QUICClient
	client
	conn     *quic.Conn
	abort    context.Context // ends when the connection must be closed
	leave    context.CancelFunc
	requests atomic.Int32
}

type quicKey struct{}

// firstWindow is what a client may send before any request has claimed memory. It grows with an upload.
const firstWindow = 128 << 10

// Serve accepts clients until stop ends. It then refuses new ones, tells the others to leave, and returns when their
// requests have ended, or life has. The caller closes the socket afterwards.
func (h *HTTP3) Serve(life, stop context.Context, socket net.PacketConn) error {
	transport := &quic.Transport{Conn: socket, StatelessResetKey: (*quic.StatelessResetKey)(&h.Key),
		// As with TCP, a forged address must not count for source ranges, or use up the connections of its owner.
		VerifySourceAddress: func(net.Addr) bool { return true },
		ConnContext: func(ctx context.Context, from *quic.ClientInfo) (_ context.Context, err error) {
			if err := stop.Err(); err != nil {
				return nil, err
			}
			abort, closeConn := context.WithCancel(life)
			context.AfterFunc(ctx, closeConn)
			c := &quicConn{abort: abort}
			if c.QUICClient, err = h.Admit(ctx, peerOf(from.RemoteAddr), closeConn); err != nil {
				return nil, err
			}
			return context.WithValue(c.Context, quicKey{}, c), nil
		}}
	defer transport.Close()
	listener, err := transport.Listen(http3.ConfigureTLSConfig(h.TLS), &quic.Config{
		MaxIncomingStreams: 128, MaxIncomingUniStreams: 16, RequireStreamCreditRelease: true,
		InitialStreamReceiveWindow: firstWindow, InitialConnectionReceiveWindow: firstWindow,
		MaxStreamReceiveWindow: message.ClientWindow, MaxConnectionReceiveWindow: message.ClientWindow,
		MaxIdleTimeout: h.Silence, KeepAlivePeriod: 20 * time.Second}) // conntrack must not forget a slow request
	if err != nil {
		return err
	}
	var served sync.WaitGroup
	accept := func(until context.Context) error {
		for {
			conn, err := listener.Accept(until)
			if err != nil {
				return err
			}
			served.Go(func() { h.serveConn(stop, conn) })
		}
	}
	if err = accept(stop); stop.Err() != nil {
		// A client that was within its handshake would otherwise wait for an answer that never comes.
		last, cancel := context.WithTimeout(life, quiet)
		defer cancel()
		_, err = accept(last), nil
	}
	served.Wait()
	return err
}

func peerOf(a net.Addr) netip.AddrPort {
	peer := a.(*net.UDPAddr).AddrPort()
	return netip.AddrPortFrom(peer.Addr().Unmap(), peer.Port())
}

// quiet is how long a connection that leaves must have sent nothing. QUIC does not say whether the end of the last
// response has arrived, but it would send a lost one again.
const quiet = time.Second

// serveConn returns when the connection has ended. Its client is always told so, because UDP has no reset.
func (h *HTTP3) serveConn(stop context.Context, conn *quic.Conn) {
	c := conn.Context().Value(quicKey{}).(*quicConn)
	c.conn, c.about = conn, c.Describe(conn.ConnectionState().TLS)
	closeConn := func() { _ = conn.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeNoError), "") }
	defer closeConn()
	defer context.AfterFunc(c.abort, closeConn)()
	server := &http3.Server{MaxHeaderBytes: message.MaxRequestHead, ReadHeaderTimeout: c.Head, IdleTimeout: c.Idle,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if stop.Err() != nil {
				c.leave()
			}
			h.serveRequest(c, w, r)
		}),
		ConnContext: func(ctx context.Context, _ *quic.Conn) context.Context {
			return context.WithValue(ctx, clientKey{}, &c.client)
		}}
	var leaving context.Context
	leaving, c.leave = context.WithCancel(c.abort)
	defer c.leave()
	defer context.AfterFunc(stop, func() { time.AfterFunc(h.Linger(), c.leave) })()
	defer context.AfterFunc(leaving, func() {
		go func() { c.awaitQuiet(); closeConn() }()
		_ = server.Shutdown(c.abort) // it says GOAWAY, and ends with the connection
	})()
	if err := server.ServeQUICConn(conn); err != nil {
		h.Log.Debug("ingress: connection closed", "client", conn.RemoteAddr(), "error", err)
	}
}

// awaitQuiet returns when no request is left, and the last response has arrived.
func (c *quicConn) awaitQuiet() {
	for {
		busy, sent := c.requests.Load() > 0, c.conn.ConnectionStats().PacketsSent
		select {
		case <-c.abort.Done():
			return
		case <-time.After(quiet):
		}
		if !busy && c.requests.Load() == 0 && sent == c.conn.ConnectionStats().PacketsSent {
			return
		}
	}
}

func (h *HTTP3) serveRequest(c *quicConn, w http.ResponseWriter, r *http.Request) {
	c.requests.Add(1)
	defer c.requests.Add(-1)
	if peerOf(c.conn.RemoteAddr()).Addr() != c.about.Peer { // QUIC lets a client move, but only one address was admitted
		_ = c.conn.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeRequestRejected), "the address has changed")
		return
	}
	delete(r.Header, "Host") // quic-go has compared it with r.Host
	findBody(w, r, h.Silence)
	if serve(h.Handler, w, r, h.Silence); w.Header().Get("Connection") == "close" {
		c.leave()
	}
}

// findBody gives a request without a body the length 0. In HTTP/3, only the end of its stream says so. With other
// methods, a client of gRPC may wait for the response before it sends anything.
func findBody(w http.ResponseWriter, r *http.Request, silence time.Duration) {
	if r.ContentLength >= 0 || r.Method == http.MethodPost || r.Method == http.MethodConnect {
		return
	}
	control, first := http.NewResponseController(w), make([]byte, 1)
	_ = control.SetReadDeadline(time.Now().Add(silence)) // an error shows in Read
	switch _, err := io.ReadFull(r.Body, first); err {
	case io.EOF:
		r.ContentLength = 0
	case nil:
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(first), r.Body))
	default:
		panic(http.ErrAbortHandler)
	}
}
