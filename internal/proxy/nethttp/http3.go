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
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/wake"
)

// HTTP3Server serves the clients at one UDP socket. It accepts no early data (0-RTT), which anybody could replay.
//
// It accepts the streams itself, because http3.Server would let each connection hold 128 unfinished heads without
// asking anybody. The price is that it cannot say GOAWAY; it rejects the requests instead, and clients repeat those.
type HTTP3Server struct {
	Handler message.Handler
	TLS     *tls.Config
	// Admit decides about a client whose address is proven, before the handshake. That gets the context of the result.
	Admit func(ctx context.Context, peer netip.AddrPort, closeConn func()) (*QUICClient, error)
	// StatelessResetKey stays the same across processes, so that clients learn at once that a new one lacks their
	// connections.
	StatelessResetKey [32]byte
	IOTimeout         time.Duration // in which a client sends or takes nothing of a request
	Budget            *connlimit.Budget
	Rejections        *message.RejectionCounter
	Log               *slog.Logger
}

// QUICClient is a client that was admitted.
type QUICClient struct {
	Context                        context.Context
	ReadHeaderTimeout, IdleTimeout time.Duration // for the head of a request, and between requests
	// DescribeConn is called after the handshake.
	DescribeConn func(tls.ConnectionState) *message.Conn
}

// quicConn is a connection from its admission on.
type quicConn struct {
	*QUICClient
	clientConn
	conn              *quic.Conn
	abortCtx          context.Context    // ends when the connection must be closed
	startDraining     context.CancelFunc // makes it reject further requests, and end after the running ones
	activeStreams     atomic.Int32
	headerClaims      sync.Map                  // the *connlimit.Claim of each quic.StreamID whose head is being read
	lastStreamEndedAt atomic.Pointer[time.Time] // the last stream
}

type quicConnKey struct{}

// streamMemoryBytes is what a stream needs for the largest head, whose buffer doubles, and for its goroutine.
const streamMemoryBytes = 80 << 10

// Serve accepts clients until stop ends. It then refuses new ones and new requests, and returns when the running
// requests have ended, or life has. The caller closes the socket afterwards.
func (h *HTTP3Server) Serve(abortCtx, drainCtx context.Context, socket net.PacketConn) error {
	transport := &quic.Transport{
		Conn:              socket,
		StatelessResetKey: (*quic.StatelessResetKey)(&h.StatelessResetKey),
		// As with TCP, a forged address must not count for source ranges, or use up the connections of its owner.
		VerifySourceAddress: func(net.Addr) bool { return true },
		ConnContext: func(ctx context.Context, info *quic.ClientInfo) (_ context.Context, err error) {
			if err := drainCtx.Err(); err != nil {
				return nil, err
			}
			connCtx, closeConn := context.WithCancel(abortCtx)
			context.AfterFunc(ctx, closeConn)
			c := &quicConn{abortCtx: connCtx}
			if c.QUICClient, err = h.Admit(ctx, wire.ToAddrPort(info.RemoteAddr), closeConn); err != nil {
				return nil, err
			}
			return context.WithValue(c.Context, quicConnKey{}, c), nil
		},
	}
	defer transport.Close()

	window := h.Budget.HTTP3Window()
	streamWindow, connWindow := uint64(window.StreamBytes), uint64(window.ConnectionBytes())
	listener, err := transport.Listen(http3.ConfigureTLSConfig(h.TLS), &quic.Config{
		MaxIncomingStreams:             message.MaxStreams,
		MaxIncomingUniStreams:          16,
		RequireStreamCreditRelease:     true,
		InitialStreamReceiveWindow:     streamWindow,
		InitialConnectionReceiveWindow: connWindow,
		MaxStreamReceiveWindow:         streamWindow,
		MaxConnectionReceiveWindow:     connWindow,
		MaxIdleTimeout:                 h.IOTimeout,
		KeepAlivePeriod:                20 * time.Second,
	}) // conntrack must not forget a slow request
	if err != nil {
		return err
	}

	var conns sync.WaitGroup
	for drainCtx.Err() == nil && err == nil {
		var conn *quic.Conn
		if conn, err = listener.Accept(drainCtx); err == nil {
			conns.Go(func() { h.serveConn(drainCtx, conn) })
		}
	}

	// A client that was within its handshake would otherwise wait for an answer that never comes.
	var lateAcceptor sync.WaitGroup
	lateAcceptor.Go(func() {
		for {
			conn, err := listener.Accept(context.Background())
			if err != nil {
				return
			}
			closeQUICConn(conn)
		}
	})

	conns.Wait()
	listener.Close() // it refuses the handshakes that are left
	lateAcceptor.Wait()
	if drainCtx.Err() != nil {
		return nil
	}
	return err
}

func closeQUICConn(c *quic.Conn) {
	_ = c.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeNoError), "")
}

// serveConn returns when the connection has ended. Its client is always told so, because UDP has no reset.
func (h *HTTP3Server) serveConn(serverDrainCtx context.Context, conn *quic.Conn) {
	c := conn.Context().Value(quicConnKey{}).(*quicConn)
	c.conn, c.info = conn, c.DescribeConn(conn.ConnectionState().TLS)
	defer c.info.MarkClosed()

	var running sync.WaitGroup
	defer running.Wait()
	defer closeQUICConn(conn)

	drainCtx, startDraining := context.WithCancel(serverDrainCtx)
	defer startDraining()

	c.startDraining = startDraining
	// No route is known yet. All heads count as one site, so together they leave a quarter of the budget to TCP.
	holder := connlimit.Holder{Client: c.info.SocketAddr, Namespace: "(HTTP/3)"}
	server := &http3.Server{
		MaxHeaderBytes:    message.MaxRequestHead,
		ReadHeaderTimeout: c.ReadHeaderTimeout,
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serveRequest(c, w, r) }),
		ConnContext: func(ctx context.Context, _ *quic.Conn) context.Context {
			return context.WithValue(ctx, clientKey{}, &c.clientConn)
		},
	}

	raw, err := server.NewRawServerConn(conn)
	if err != nil {
		h.Log.Debug("ingress: connection closed", "client", conn.RemoteAddr(), "error", err)
		return
	}

	running.Go(func() {
		for s, err := conn.AcceptUniStream(c.abortCtx); err == nil; s, err = conn.AcceptUniStream(c.abortCtx) {
			running.Go(func() { raw.HandleUnidirectionalStream(s) })
		}
	})

	running.Go(func() {
		for s, err := conn.AcceptStream(c.abortCtx); err == nil; s, err = conn.AcceptStream(c.abortCtx) {
			claim, ok := h.Budget.AcquireMemory(holder, streamMemoryBytes)
			if !ok || drainCtx.Err() != nil {
				claim.Release()
				rejectStream(s)
				continue
			}

			c.activeStreams.Add(1)
			c.headerClaims.Store(s.StreamID(), &claim)
			running.Go(func() {
				raw.HandleRequestStream(s)
				if c.releaseHeaderClaim(s.StreamID()) {
					h.countUnhandledStream(s)
				}
				c.lastStreamEndedAt.Store(new(time.Now()))
				c.activeStreams.Add(-1)
			})
		}
	})

	c.awaitIdle(drainCtx)
	if drainCtx.Err() == nil && c.IdleTimeout > maxQuietChecks*quietInterval {
		return // the last response has long arrived, and a client that is rejected would turn to TCP
	}

	startDraining()
	c.awaitQuiet()
}

func (c *quicConn) releaseHeaderClaim(stream quic.StreamID) (held bool) {
	claim, held := c.headerClaims.LoadAndDelete(stream)
	if held {
		claim.(*connlimit.Claim).Release()
	}
	return held
}

// rejectStream tells the client that nothing was done for a request, so that it may send it again (RFC 9114, section 4.1.1).
func rejectStream(s *quic.Stream) {
	s.ReleaseStreamCredit()
	s.CancelRead(quic.StreamErrorCode(http3.ErrCodeRequestRejected))
	s.CancelWrite(quic.StreamErrorCode(http3.ErrCodeRequestRejected))
}

// awaitIdle returns when the connection has had no request for too long, or must end. The timer of http3.Server would
// keep the memory of a closed connection for as long.
func (c *quicConn) awaitIdle(drainCtx context.Context) {
	for remaining := c.IdleTimeout; remaining > 0; {
		select {
		case <-drainCtx.Done():
			return
		case <-c.abortCtx.Done():
			return
		case <-time.After(remaining):
		}

		if c.activeStreams.Load() > 0 {
			remaining = c.IdleTimeout
		} else if last := c.lastStreamEndedAt.Load(); last != nil {
			remaining = c.IdleTimeout - time.Since(*last)
		} else {
			return
		}
	}
}

// A connection that leaves must have sent nothing for the time quiet. QUIC does not say whether the end of the last
// response has arrived, but it would send a lost one again. A client that keeps it talking gets maxQuietChecks.
const (
	quietInterval  = time.Second
	maxQuietChecks = 5
)

// awaitQuiet returns when no request is left, and the last response has arrived.
func (c *quicConn) awaitQuiet() {
	for tries := 0; tries < maxQuietChecks; tries++ {
		busy := c.activeStreams.Load() > 0
		sent := c.conn.ConnectionStats().PacketsSent
		switch {
		case wake.Sleep(c.abortCtx, quietInterval) != nil:
			return
		case busy || c.activeStreams.Load() > 0:
			tries = -1
		case sent == c.conn.ConnectionStats().PacketsSent:
			return
		}
	}
}

func (h *HTTP3Server) serveRequest(c *quicConn, w http.ResponseWriter, r *http.Request) {
	// QUIC lets a client move, but only one address was admitted.
	if wire.ToAddrPort(c.conn.RemoteAddr()).Addr() != c.info.Peer {
		_ = c.conn.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeRequestRejected), "the address has changed")
		return
	}

	delete(r.Header, "Host") // quic-go has compared it with r.Host

	if strings.EqualFold(r.Header.Get("Expect"), "100-continue") { // net/http does this for HTTP/2
		delete(r.Header, "Expect")
		w.WriteHeader(http.StatusContinue) // quic-go buffers so few bytes, whatever the window of the client
	}

	stream := r.Body.(interface{ StreamID() quic.StreamID }).StreamID()
	detectEmptyBody(w, r, h.IOTimeout)
	c.releaseHeaderClaim(stream) // the request now counts for its own site, so that a slow one cannot stop HTTP/3 for all
	serveHTTP(h.Handler, w, r, h.IOTimeout, h.Rejections)

	// Beside another stream, which may last for hours, it would have to reject all requests for as long.
	if w.Header().Get("Connection") == "close" && c.activeStreams.Load() == 1 {
		c.startDraining()
	}

	// The rest in quic-go's buffer gets the time of a write; see stall.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Duration(1+c.activeWriters.Load()) * h.IOTimeout))
}

// detectEmptyBody gives a request without a body the length 0. In HTTP/3, only the end of its stream says so. With other
// methods, a client of gRPC may wait for the response before it sends anything.
func detectEmptyBody(w http.ResponseWriter, r *http.Request, timeout time.Duration) {
	if r.ContentLength >= 0 || r.Method == http.MethodPost || r.Method == http.MethodConnect {
		return
	}

	control := http.NewResponseController(w)
	first := make([]byte, 1)
	_ = control.SetReadDeadline(time.Now().Add(timeout)) // an error shows in Read
	switch _, err := io.ReadFull(r.Body, first); err {
	case io.EOF:
		r.ContentLength = 0
	case nil:
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(first), r.Body))
	default:
		panic(http.ErrAbortHandler)
	}
}
