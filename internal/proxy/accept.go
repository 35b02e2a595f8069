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

// Values for the useTLS argument of functions that select a port.
const (
	plainPort = false
	tlsPort   = true
)

// acceptor accepts client connections and hands each one to an HTTP server. There is one acceptor for the address that
// all Ingresses share, and one for each port of a Gateway or of an IngressClass with its own address.
type acceptor struct {
	server       *Server
	entryPoint   *entryPoint
	sharedPorts  route.Ports          // the bound ports; set only for the address that all Ingresses share
	gateway      *message.GatewayPort // nil if the acceptor serves Ingresses
	listeners    []net.Listener
	acceptErrors chan error
	udpPorts     map[netip.AddrPort]*http3Port // one for each TLS listener
	cancelHTTP3  context.CancelFunc            // nil while HTTP/3 is disabled

	mu                sync.Mutex
	enginesByTimeouts map[model.ClientTimeouts]*engineSet
	engineWG          sync.WaitGroup // waits for the HTTP servers to shut down
	stopping          chan struct{}  // closed when stop begins
	// how long idle connections stay open; set by stop
	lingerTimeout time.Duration

	connCtx     context.Context // ends all connections and their requests
	cancelConns context.CancelFunc
	setupCtx    context.Context // ends the connections that have not been handed to an HTTP server yet
	cancelSetup context.CancelFunc
	setupWG     sync.WaitGroup // waits for the accept loops and the connections in setup
	connWG      sync.WaitGroup // waits for all connections except those served by net/http
}

// newAcceptor starts accepting connections on the listeners. The caller must call stop.
func newAcceptor(ctx context.Context, s *Server, class string, gateway *message.GatewayPort,
	plainListeners, tlsListeners []net.Listener) *acceptor {
	a := &acceptor{
		server:            s,
		listeners:         append(plainListeners, tlsListeners...),
		acceptErrors:      make(chan error, len(plainListeners)+len(tlsListeners)),
		entryPoint:        s.entryPointFor(class),
		gateway:           gateway,
		udpPorts:          map[netip.AddrPort]*http3Port{},
		enginesByTimeouts: map[model.ClientTimeouts]*engineSet{},
		stopping:          make(chan struct{}),
	}
	a.connCtx, a.cancelConns = context.WithCancel(context.WithoutCancel(ctx))
	a.setupCtx, a.cancelSetup = context.WithCancel(a.connCtx)

	for _, listener := range tlsListeners {
		addr := wire.ToAddrPort(listener.Addr())
		a.udpPorts[addr] = &http3Port{addr: addr}
	}

	for i, listener := range a.listeners {
		useTLS := i >= len(plainListeners)
		a.setupWG.Go(func() { a.acceptLoop(listener, useTLS) })
	}
	return a
}

// acceptLoop serves each new connection in its own goroutine, until the listener fails or is closed.
func (a *acceptor) acceptLoop(listener net.Listener, useTLS bool) {
	for {
		socket, err := listener.Accept()
		if errno, _ := errors.AsType[syscall.Errno](err); errno.Temporary() { // such as too many open files
			time.Sleep(10 * time.Millisecond)
			continue
		}
		if err != nil {
			a.acceptErrors <- fmt.Errorf("accept connections at %s: %w", listener.Addr(), err)
			return
		}

		a.startConn(socket, useTLS)
	}
}

// startConn serves a new connection in its own goroutine.
func (a *acceptor) startConn(socket net.Conn, useTLS bool) {
	a.setupWG.Add(1) // serveConn calls Done, in finishSetup

	// slot is the connection's entry in the connection limiter. A nil slot is safe to use.
	var slot *connlimit.Slot
	if tcp, ok := socket.(*connlimit.TCPConn); ok {
		slot = &tcp.Slot
	}
	slot.EndRequest(time.Now()) // as in nginx, a connection counts as idle until its first request

	a.connWG.Go(func() {
		counted := a.server.countConn(socket, a.proxyConfig(useTLS))
		a.serveConn(counted, slot, useTLS)
	})
}

// serveConn sets up a new connection, and then hands it to an HTTP server or passes it through to a backend.
func (a *acceptor) serveConn(socket net.Conn, slot *connlimit.Slot, useTLS bool) {
	// If a shutdown cancels the setup, closing the socket interrupts the reads in setUpConn.
	closeSocket := func() { socket.Close() }
	stopSetupWatch := context.AfterFunc(a.setupCtx, closeSocket)
	conn, err := a.setUpConn(socket, useTLS)
	canceled := !stopSetupWatch()
	if canceled || err != nil {
		a.server.cfg.Log.Debug("ingress: connection closed", "client", socket.RemoteAddr(), "error", err)
		socket.Close()
		a.finishSetup(conn.engines)
		return
	}

	meta := conn.meta
	meta.LimitSlot = slot
	meta.Multiplexed = conn.isHTTP2
	// net/http takes ownership of the connection and closes it, so the acceptor need not track it.
	if conn.passthroughRule == nil && conn.engines.netHTTP != nil {
		conn.engines.netHTTP.AddConn(conn.Conn, meta, conn.isHTTP2)
		a.finishSetup(conn.engines)
		return
	}

	// Track the connection until onClosed runs, so that stop can close it or wait for it.
	a.finishSetup(conn.engines)
	a.connWG.Add(1)
	stopConnWatch := context.AfterFunc(a.connCtx, closeSocket)
	onClosed := func() {
		stopConnWatch()
		socket.Close()
		meta.MarkClosed()
		a.connWG.Done()
	}

	switch {
	case conn.passthroughRule != nil:
		defer onClosed()
		a.entryPoint.chain.PassThrough(a.connCtx, conn.Conn, meta, conn.passthroughRule, conn.tlsTerminated)
	case conn.isHTTP2:
		conn.engines.http2.Serve(conn.Conn, meta, onClosed)
	default:
		conn.engines.http1.Serve(a.connCtx, conn.Conn, meta, onClosed)
	}
}

// finishSetup records that a connection has left the setup phase. engines is nil if the setup failed early.
func (a *acceptor) finishSetup(engines *engineSet) {
	a.setupWG.Done()
	if engines != nil {
		engines.pendingConns.Done()
	}
}

// clientConn is a client connection together with the results of its setup.
type clientConn struct {
	net.Conn
	meta            *message.Conn
	engines         *engineSet
	isHTTP2         bool
	passthroughRule *table.Rule // set if the connection is forwarded to a backend as a raw stream
	tlsTerminated   bool
}

// setUpConn checks the peer's address, and handles everything that precedes the first request: the PROXY protocol
// header, and the TLS handshake or the HTTP/2 preface. conn.engines may be set even if it returns an error.
func (a *acceptor) setUpConn(socket net.Conn, useTLS bool) (conn clientConn, err error) {
	cfg := &a.server.cfg
	peer := wire.ToAddrPort(socket.RemoteAddr())
	local := wire.ToAddrPort(socket.LocalAddr())
	conn.meta = &message.Conn{
		Peer:       peer.Addr(),
		PeerPort:   peer.Port(),
		LocalPort:  local.Port(),
		Gateway:    a.gateway,
		SocketAddr: peer.Addr().WithZone(""),
	}
	if err := a.checkPeer(conn.meta.SocketAddr, func() bool { return isDNATed(socket) }); err != nil {
		return conn, err
	}

	// Let responses advertise HTTP/3 whenever the UDP port with the same address is open.
	if udpPort := a.udpPorts[local]; udpPort != nil {
		conn.meta.HasHTTP3 = &udpPort.listening
	}
	conn.Conn, err = wire.New(socket, cfg.Timeouts.ClientIO)
	if err != nil {
		return conn, err
	}

	var timeouts model.ClientTimeouts
	proxyConfig := a.proxyConfig(useTLS)
	if proxyConfig != nil {
		timeouts = proxyConfig.ClientTimeouts
	}
	conn.engines = a.enginesFor(timeouts)

	if err := a.server.acceptProxyHeader(&conn, proxyConfig); err != nil {
		if !useTLS && errors.Is(err, errProxyHeader) {
			_, _ = io.WriteString(socket, "HTTP/1.0 400 Bad Request\r\n\r\nThis port expects the PROXY protocol.\n")
		}
		return conn, err
	}
	conn.meta.PeerString = conn.meta.Peer.String()

	// Find out which protocol the client speaks: by ALPN with TLS, and otherwise from its first bytes.
	headerTimeout := cmp.Or(timeouts.Header, cfg.Timeouts.ClientIO)
	if err := conn.SetReadDeadline(time.Now().Add(headerTimeout)); err != nil {
		return conn, err
	}
	if useTLS {
		err = conn.engines.tls.handshake(&conn)
	} else if !timeouts.DisableHTTP2 {
		conn.Conn, conn.isHTTP2, err = sniffHTTP2(conn.Conn)
	}
	if err != nil {
		return conn, err
	}
	return conn, conn.SetReadDeadline(time.Time{})
}

// http2Preface is the first data that a client sends on an HTTP/2 connection (RFC 9113, section 3.4).
const http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// sniffHTTP2 reads from a plain-text connection until it is clear whether the client sends the HTTP/2 preface. The
// returned connection replays the bytes that were read.
func sniffHTTP2(c net.Conn) (_ net.Conn, isHTTP2 bool, err error) {
	buf := make([]byte, 256) // large enough that many requests need no second read
	var total int
	// Keep reading while the bytes so far could still be the start of the preface.
	for total < len(http2Preface) && strings.HasPrefix(http2Preface, string(buf[:total])) {
		n, err := c.Read(buf[total:])
		total += n
		if err != nil {
			return c, false, err
		}
	}

	isHTTP2 = strings.HasPrefix(string(buf[:total]), http2Preface)
	return wire.WithPrefix(c, buf[:total]), isHTTP2, nil
}

// listenErrors returns a channel that receives an error when a listener fails. For a nil acceptor it blocks forever.
func (a *acceptor) listenErrors() <-chan error {
	if a == nil {
		return nil
	}
	return a.acceptErrors
}

// shutdownSetupTimeout is how long a newly connected client has to send its first bytes when the proxy shuts down.
const shutdownSetupTimeout = 5 * time.Second

// stop closes the listeners and waits for all connections to end. It cancels the requests and WebSockets that are still
// running after grace. Idle connections stay open for linger, so that a last request can be answered and its client
// told to reconnect. stop does nothing on a nil acceptor.
func (a *acceptor) stop(grace, linger time.Duration) {
	if a == nil {
		return
	}

	closeAll(a.listeners)
	defer a.cancelConns()
	graceTimer := time.AfterFunc(grace, a.cancelConns)
	defer graceTimer.Stop()
	setupTimer := time.AfterFunc(shutdownSetupTimeout, a.cancelSetup)
	defer setupTimer.Stop()

	// Closing a.stopping makes the HTTP servers shut down. They read lingerTimeout, so set that first.
	a.lingerTimeout = linger
	a.mu.Lock() // wait for a ServeConn that has found the acceptor running
	close(a.stopping)
	a.mu.Unlock()
	a.stopHTTP3()

	a.setupWG.Wait() // first, because connections in setup may still start HTTP servers
	a.engineWG.Wait()
	a.connWG.Wait()
}
