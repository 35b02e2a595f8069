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

// HTTP3Server serves HTTP/3 on one UDP socket. It does not accept early data (0-RTT), which could be replayed.
//
// It accepts streams itself, because http3.Server would let each connection hold 128 incomplete headers outside any
// memory budget. As a result it cannot send GOAWAY. It rejects new requests instead, and clients retry them.
type HTTP3Server struct {
	Handler message.Handler
	TLS     *tls.Config
	// Admit decides whether to accept a client, after its address is verified and before the handshake. The handshake runs
	// with the Context of the result.
	Admit func(ctx context.Context, peer netip.AddrPort, closeConn func()) (*QUICClient, error)
	// StatelessResetKey must stay the same across restarts, so that clients learn immediately that the new process does
	// not have their connections.
	StatelessResetKey [32]byte
	IOTimeout         time.Duration // how long a client may stall while sending or receiving
	Budget            *connlimit.Budget
	Rejections        *message.RejectionCounter
	Log               *slog.Logger
}

// QUICClient holds the settings for a client that Admit has accepted.
type QUICClient struct {
	Context                        context.Context
	ReadHeaderTimeout, IdleTimeout time.Duration // for reading a request header, and between requests
	// DescribeConn is called after the handshake.
	DescribeConn func(tls.ConnectionState) *message.Conn
}

// quicConn is the state of an admitted QUIC connection.
type quicConn struct {
	*QUICClient
	clientConn
	conn               *quic.Conn
	abortCtx           context.Context    // cancelled when the connection must be closed
	startDraining      context.CancelFunc // refuses new requests; the connection closes after the last one
	activeStreams      atomic.Int32
	headerMemoryClaims sync.Map                  // quic.StreamID to *connlimit.Claim, while the header is being read
	lastStreamEndedAt  atomic.Pointer[time.Time] // nil until a stream has ended
}

type quicConnKey struct{}

// streamMemoryBytes is the memory reserved for a new stream. It covers the stream's goroutine, and a buffer for the
// largest allowed header.
const streamMemoryBytes = 80 << 10

// Serve accepts clients until drainCtx ends. It then refuses new clients and requests, and returns once the running
// requests have finished or abortCtx ends. The caller closes the socket afterwards.
func (h *HTTP3Server) Serve(abortCtx, drainCtx context.Context, socket net.PacketConn) error {
	transport := &quic.Transport{
		Conn:              socket,
		StatelessResetKey: (*quic.StatelessResetKey)(&h.StatelessResetKey),
		// Verify addresses as TCP does. A spoofed address must not pass source range checks, or use up the connection limit
		// of its real owner.
		VerifySourceAddress: func(net.Addr) bool { return true },
		// ConnContext runs before each handshake. It admits the client, and stores its state for serveConn.
		ConnContext: func(ctx context.Context, info *quic.ClientInfo) (_ context.Context, err error) {
			if err := drainCtx.Err(); err != nil {
				return nil, err
			}

			connCtx, closeConn := context.WithCancel(abortCtx)
			context.AfterFunc(ctx, closeConn)
			c := &quicConn{abortCtx: connCtx}
			c.QUICClient, err = h.Admit(ctx, wire.ToAddrPort(info.RemoteAddr), closeConn)
			if err != nil {
				return nil, err
			}
			return context.WithValue(c.Context, quicConnKey{}, c), nil
		},
	}
	defer transport.Close()

	window := h.Budget.HTTP3Window()
	streamWindow := uint64(window.StreamBytes)
	connWindow := uint64(window.ConnectionBytes())
	listener, err := transport.Listen(http3.ConfigureTLSConfig(h.TLS), &quic.Config{
		MaxIncomingStreams:             message.MaxStreams,
		MaxIncomingUniStreams:          16,
		RequireStreamCreditRelease:     true,
		InitialStreamReceiveWindow:     streamWindow,
		InitialConnectionReceiveWindow: connWindow,
		MaxStreamReceiveWindow:         streamWindow,
		MaxConnectionReceiveWindow:     connWindow,
		MaxIdleTimeout:                 h.IOTimeout,
		KeepAlivePeriod:                20 * time.Second, // keeps the conntrack entry alive during a slow request
	})
	if err != nil {
		return err
	}

	var conns sync.WaitGroup
	for drainCtx.Err() == nil && err == nil {
		var conn *quic.Conn
		conn, err = listener.Accept(drainCtx)
		if err == nil {
			conns.Go(func() { h.serveConn(drainCtx, conn) })
		}
	}

	// Close the connections that finish their handshake during the drain, or their clients would wait forever.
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
	listener.Close() // refuses the remaining handshakes
	lateAcceptor.Wait()
	if drainCtx.Err() != nil {
		return nil
	}
	return err
}

func closeQUICConn(c *quic.Conn) {
	_ = c.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeNoError), "")
}

// serveConn serves one connection until it ends. It always sends CONNECTION_CLOSE, because UDP has no reset that would
// tell the client.
func (h *HTTP3Server) serveConn(serverDrainCtx context.Context, conn *quic.Conn) {
	c := conn.Context().Value(quicConnKey{}).(*quicConn)
	c.conn = conn
	c.info = c.DescribeConn(conn.ConnectionState().TLS)
	defer c.info.MarkClosed()

	// The deferred close runs first and ends the goroutines, so that Wait can return.
	var running sync.WaitGroup
	defer running.Wait()
	defer closeQUICConn(conn)

	drainCtx, startDraining := context.WithCancel(serverDrainCtx)
	defer startDraining()
	c.startDraining = startDraining

	// A request's namespace is unknown until its header is read, so charge it to a placeholder namespace until then. A
	// namespace may use only three quarters of the budget, which leaves the rest for TCP clients.
	holder := connlimit.ClaimOwner{Client: c.info.SocketAddr, Namespace: "(HTTP/3)"}
	server := &http3.Server{
		MaxHeaderBytes:    message.MaxRequestHeaderBytes,
		ReadHeaderTimeout: c.ReadHeaderTimeout,
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serveRequest(c, w, r) }),
		ConnContext: func(ctx context.Context, _ *quic.Conn) context.Context {
			return context.WithValue(ctx, clientConnKey{}, &c.clientConn)
		},
	}

	raw, err := server.NewRawServerConn(conn)
	if err != nil {
		h.Log.Debug("ingress: connection closed", "client", conn.RemoteAddr(), "error", err)
		return
	}

	// Serve the unidirectional streams, which carry HTTP/3's control and header compression data.
	running.Go(func() {
		for {
			s, err := conn.AcceptUniStream(c.abortCtx)
			if err != nil {
				return
			}
			running.Go(func() { raw.HandleUnidirectionalStream(s) })
		}
	})

	// Serve the request streams. Reject a stream if there is no memory for its header, or if the connection is draining.
	running.Go(func() {
		for {
			s, err := conn.AcceptStream(c.abortCtx)
			if err != nil {
				return
			}

			claim, ok := h.Budget.AcquireMemory(holder, streamMemoryBytes)
			if !ok || drainCtx.Err() != nil {
				claim.Release()
				rejectStream(s)
				continue
			}

			c.activeStreams.Add(1)
			c.headerMemoryClaims.Store(s.StreamID(), &claim)
			running.Go(func() {
				raw.HandleRequestStream(s)
				// If serveRequest has not released the header's memory, the request never reached the handler.
				if c.releaseHeaderClaim(s.StreamID()) {
					h.countUnhandledStream(s)
				}
				c.lastStreamEndedAt.Store(new(time.Now()))
				c.activeStreams.Add(-1)
			})
		}
	})

	// Wait until the connection is idle or must drain. Then reject new requests, and let the last responses arrive.
	c.awaitIdle(drainCtx)
	if drainCtx.Err() == nil && c.IdleTimeout > maxQuietChecks*quietInterval {
		// The connection has been idle long enough for all responses to arrive, so close it now. Draining it would reject new
		// requests, which makes clients switch to TCP.
		return
	}

	startDraining()
	c.awaitResponsesDelivered()
}

// releaseHeaderClaim frees the memory reserved for a stream's header, and reports whether it was still reserved.
func (c *quicConn) releaseHeaderClaim(stream quic.StreamID) (held bool) {
	claim, held := c.headerMemoryClaims.LoadAndDelete(stream)
	if held {
		claim.(*connlimit.Claim).Release()
	}
	return held
}

// rejectStream tells the client that a request was not processed and may be retried (RFC 9114, section 4.1.1).
func rejectStream(s *quic.Stream) {
	s.ReleaseStreamCredit()
	s.CancelRead(quic.StreamErrorCode(http3.ErrCodeRequestRejected))
	s.CancelWrite(quic.StreamErrorCode(http3.ErrCodeRequestRejected))
}

// awaitIdle blocks until the connection has been idle for IdleTimeout, starts draining, or is aborted. The idle timer
// of http3.Server is not used, because it would keep a closed connection in memory until it fires.
func (c *quicConn) awaitIdle(drainCtx context.Context) {
	for remaining := c.IdleTimeout; remaining > 0; {
		select {
		case <-drainCtx.Done():
			return
		case <-c.abortCtx.Done():
			return
		case <-time.After(remaining):
		}

		// The timer has fired. Wait again if a request is running, or if one has ended since the timer started.
		if c.activeStreams.Load() > 0 {
			remaining = c.IdleTimeout
			continue
		}
		lastEnd := c.lastStreamEndedAt.Load()
		if lastEnd == nil {
			return
		}
		remaining = c.IdleTimeout - time.Since(*lastEnd)
	}
}

// QUIC does not report that a response has arrived, but it retransmits lost packets. So a draining connection closes
// once it has sent no packet for quietInterval. If it never stops sending, it closes after maxQuietChecks intervals.
const (
	quietInterval  = time.Second
	maxQuietChecks = 5
)

// awaitResponsesDelivered blocks until no request is running and the last response has most likely arrived.
func (c *quicConn) awaitResponsesDelivered() {
	for checks := 0; checks < maxQuietChecks; checks++ {
		wasBusy := c.activeStreams.Load() > 0
		packetsBefore := c.conn.ConnectionStats().PacketsSent
		if err := wake.Sleep(c.abortCtx, quietInterval); err != nil {
			return
		}

		switch {
		case wasBusy || c.activeStreams.Load() > 0:
			checks = -1 // a request was running, so restart the count
		case packetsBefore == c.conn.ConnectionStats().PacketsSent: // nothing was retransmitted
			return
		}
	}
}

// serveRequest applies the HTTP/3-specific checks to a request, and passes it to the handler.
func (h *HTTP3Server) serveRequest(c *quicConn, w http.ResponseWriter, r *http.Request) {
	// QUIC lets a client migrate to another address, but only the original one was admitted.
	if wire.ToAddrPort(c.conn.RemoteAddr()).Addr() != c.info.Peer {
		_ = c.conn.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeRequestRejected), "the address has changed")
		return
	}

	delete(r.Header, "Host") // quic-go has checked that it matches r.Host

	if strings.EqualFold(r.Header.Get("Expect"), "100-continue") { // unlike net/http, quic-go does not answer this
		delete(r.Header, "Expect")
		w.WriteHeader(http.StatusContinue) // never blocks, because quic-go buffers such a small write
	}

	stream := r.Body.(interface{ StreamID() quic.StreamID }).StreamID()
	detectEmptyBody(w, r, h.IOTimeout)

	// From now on the filters charge the request to its own host, so that one slow host cannot block HTTP/3 for all.
	c.releaseHeaderClaim(stream)
	serveHTTP(h.Handler, w, r, h.IOTimeout, h.Rejections)

	// Honor "Connection: close" only if this is the connection's only stream. Another stream may last for hours, and the
	// draining connection would reject all new requests for that long.
	if w.Header().Get("Connection") == "close" && c.activeStreams.Load() == 1 {
		c.startDraining()
	}

	// Limit how long quic-go may take to send the rest of the response. Streams share the connection's bandwidth, so allow
	// one more timeout for each other stream that is writing.
	flushTimeout := time.Duration(1+c.activeWriters.Load()) * h.IOTimeout
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(flushTimeout))
}

// detectEmptyBody sets ContentLength to 0 if the request has no body, which in HTTP/3 shows only as the end of the
// stream. It skips POST and CONNECT, because a gRPC client may wait for the response before it sends anything.
func detectEmptyBody(w http.ResponseWriter, r *http.Request, timeout time.Duration) {
	if r.ContentLength >= 0 || r.Method == http.MethodPost || r.Method == http.MethodConnect {
		return
	}

	// Try to read one byte. If there is one, put it back in front of the body.
	control := http.NewResponseController(w)
	first := make([]byte, 1)
	_ = control.SetReadDeadline(time.Now().Add(timeout)) // the read reports any error
	_, err := io.ReadFull(r.Body, first)
	switch err {
	case io.EOF:
		r.ContentLength = 0
	case nil:
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(first), r.Body))
	default:
		panic(http.ErrAbortHandler)
	}
}
