package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/sys/connlimit"
)

// acceptor takes the connections of clients, and gives each to an engine. There is one for the shared address, and one
// for each target port of a Gateway or a class.
type acceptor struct {
	server      *Server
	entry       *entryPoint
	ports       route.Ports          // of the shared address
	gateway     *message.GatewayPort // nil: it is for Ingresses
	listeners   []net.Listener
	errs        chan error
	udpPorts    map[netip.AddrPort]*http3Port // of the listeners for TLS
	cancelHTTP3 context.CancelFunc            // nil while they are not wanted

	mu                sync.Mutex
	enginesByTimeouts map[model.ClientTimeouts]*engineSet
	engineWG          sync.WaitGroup // the engines
	stopping          chan struct{}  // closed by stop, after it has set linger
	lingerTimeout     time.Duration

	connCtx     context.Context // of connections and their requests
	cancelConns context.CancelFunc
	setupCtx    context.Context // of connections that have no engine yet
	cancelSetup context.CancelFunc
	setupWG     sync.WaitGroup // these connections, and the listeners
	connWG      sync.WaitGroup // the connections that do not belong to net/http
}

func newAcceptor(ctx context.Context, s *Server, class string, gateway *message.GatewayPort,
	plain, secure []net.Listener) *acceptor {
	a := &acceptor{
		server:            s,
		listeners:         append(plain, secure...),
		errs:              make(chan error, len(plain)+len(secure)),
		entry:             s.entryPointFor(class),
		gateway:           gateway,
		enginesByTimeouts: map[model.ClientTimeouts]*engineSet{},
		stopping:          make(chan struct{}),
	}

	a.connCtx, a.cancelConns = context.WithCancel(context.WithoutCancel(ctx))
	a.setupCtx, a.cancelSetup = context.WithCancel(a.connCtx)
	a.udpPorts = map[netip.AddrPort]*http3Port{}
	for _, l := range secure {
		at := wire.ToAddrPort(l.Addr())
		a.udpPorts[at] = &http3Port{addr: at}
	}

	for i, l := range a.listeners {
		a.setupWG.Go(func() { a.acceptLoop(l, i >= len(plain)) })
	}
	return a
}

func (a *acceptor) acceptLoop(l net.Listener, secure bool) {
	for {
		c, err := l.Accept()
		switch errno, _ := errors.AsType[syscall.Errno](err); {
		case err == nil:
			a.setupWG.Add(1)
			var limited *connlimit.Slot
			if tcp, ok := c.(*connlimit.TCPConn); ok {
				limited = &tcp.Slot
			}
			limited.EndRequest(time.Now()) // as in nginx, it is idle until its first request
			a.connWG.Go(func() { a.serveConn(a.server.countConn(c, a.proxyConfig(secure)), limited, secure) })
		case errno.Temporary(): // such as too many open files
			time.Sleep(10 * time.Millisecond)
		default:
			a.errs <- fmt.Errorf("accept connections at %s: %w", l.Addr(), err)
			return
		}
	}
}

// serveConn takes a connection through its layers, and gives it to an engine.
func (a *acceptor) serveConn(socket net.Conn, limited *connlimit.Slot, secure bool) {
	closeSocket := func() { socket.Close() }
	keep := context.AfterFunc(a.setupCtx, closeSocket)
	c, err := a.setUpConn(socket, secure)
	opened := func() {
		a.setupWG.Done()
		if c.engines != nil {
			c.engines.pendingConns.Done()
		}
	}
	if !keep() || err != nil {
		a.server.cfg.Log.Debug("ingress: connection closed", "client", socket.RemoteAddr(), "error", err)
		socket.Close()
		opened()
		return
	}

	c.meta.LimitSlot = limited
	c.meta.HTTP2 = c.isHTTP2
	if c.passthrough == nil && c.engines.netHTTP != nil {
		c.engines.netHTTP.AddConn(c.Conn, c.meta, c.isHTTP2)
		opened()
		return
	}

	opened()
	a.connWG.Add(1)
	forget := context.AfterFunc(a.connCtx, closeSocket)
	about := c.meta
	ended := func() { forget(); socket.Close(); about.MarkClosed(); a.connWG.Done() }
	switch {
	case c.passthrough != nil:
		defer ended()
		a.entry.chain.PassThrough(a.connCtx, c.Conn, c.meta, c.passthrough, c.tlsTerminated)
	case c.isHTTP2:
		c.engines.http2.Serve(c.Conn, c.meta, ended)
	default:
		c.engines.http1.Serve(a.connCtx, c.Conn, c.meta, ended)
	}
}

// clientConn is a connection whose protocol is known.
type clientConn struct {
	net.Conn
	meta          *message.Conn
	engines       *engineSet
	isHTTP2       bool
	passthrough   *table.Rule // nil unless a backend gets the whole connection
	tlsTerminated bool        // the proxy has terminated TLS
}

// setUpConn reads what comes before the first request: the PROXY protocol, and the handshake of TLS.
func (a *acceptor) setUpConn(socket net.Conn, secure bool) (c clientConn, err error) {
	cfg := &a.server.cfg
	peer := wire.ToAddrPort(socket.RemoteAddr())
	local := wire.ToAddrPort(socket.LocalAddr())
	c.meta = &message.Conn{
		Peer:       peer.Addr(),
		PeerPort:   peer.Port(),
		LocalPort:  local.Port(),
		Gateway:    a.gateway,
		SocketAddr: peer.Addr().WithZone(""),
	}
	if err := a.checkPeer(c.meta.SocketAddr, func() bool { return isDNATed(socket) }); err != nil {
		return c, err
	}

	if twin := a.udpPorts[local]; twin != nil {
		c.meta.HasHTTP3 = &twin.listening
	}
	if c.Conn, err = wire.New(socket, cfg.Timeouts.ClientIO); err != nil {
		return c, err
	}

	var settings model.ClientTimeouts
	class := a.proxyConfig(secure)
	if class != nil {
		settings = class.ClientTimeouts
	}

	c.engines = a.enginesFor(settings)
	if b, expected := a.server.proxyHeaderPolicyFor(c.meta.Peer, class); expected {
		peer := c.meta.SocketAddr
		b.trustedBy = func(now *model.ProxyConfig) bool {
			b, expected := a.server.proxyHeaderPolicyFor(peer, now)
			return expected && b.trusted
		}
		if c.Conn, err = b.readHeader(c.Conn, c.meta); err != nil {
			if !secure && errors.Is(err, errProxyHeader) {
				_, _ = io.WriteString(socket, "HTTP/1.0 400 Bad Request\r\n\r\nThis port expects the PROXY protocol.\n")
			}
			return c, err
		}
	}

	c.meta.PeerString = c.meta.Peer.String()
	if err := c.SetReadDeadline(time.Now().Add(cmp.Or(settings.Header, cfg.Timeouts.ClientIO))); err != nil {
		return c, err
	}

	if secure {
		err = c.engines.tls.handshake(&c)
	} else if !settings.DisableHTTP2 {
		c.Conn, c.isHTTP2, err = sniffHTTP2(c.Conn)
	}

	if err != nil {
		return c, err
	}
	return c, c.SetReadDeadline(time.Time{})
}

// http2Preface begins connections that speak HTTP/2 without TLS (RFC 9113, section 3.4).
const http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// sniffHTTP2 reads until it knows whether a connection begins with the preface. The result has these bytes again.
func sniffHTTP2(c net.Conn) (_ net.Conn, http2 bool, err error) {
	// many requests need no second read
	seen := make([]byte, 256)
	n := 0
	for n < len(http2Preface) && strings.HasPrefix(http2Preface, string(seen[:n])) {
		more, err := c.Read(seen[n:])
		n += more
		if err != nil {
			return c, false, err
		}
	}
	return wire.WithPrefix(c, seen[:n]), strings.HasPrefix(string(seen[:n]), http2Preface), nil
}

// listenErrors gives the reason why it no longer listens. A nil acceptor never fails.
func (a *acceptor) listenErrors() <-chan error {
	if a == nil {
		return nil
	}
	return a.errs
}

// shutdownSetupTimeout is how long a client that has just connected may take for its first bytes when the proxy stops.
const shutdownSetupTimeout = 5 * time.Second

// stop closes the listeners, gives requests and WebSockets the time grace, then ends them, and returns when nothing of
// them is left. During linger, each response tells its client to open a new connection.
func (a *acceptor) stop(grace, linger time.Duration) {
	if a == nil {
		return
	}
	closeAll(a.listeners)
	defer a.cancelConns()
	defer time.AfterFunc(grace, a.cancelConns).Stop()
	defer time.AfterFunc(shutdownSetupTimeout, a.cancelSetup).Stop()
	a.lingerTimeout = linger
	close(a.stopping)
	a.stopHTTP3()
	a.setupWG.Wait() // these connections may still start engines
	a.engineWG.Wait()
	a.connWG.Wait()
}
