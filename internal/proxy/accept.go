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
	server    *Server
	front     *front
	ports     route.Ports          // of the shared address
	gateway   *message.GatewayPort // nil: it is for Ingresses
	listeners []net.Listener
	errs      chan error
	twins     map[netip.AddrPort]*udpTwin // of the listeners for TLS
	endHTTP3  context.CancelFunc          // nil while they are not wanted

	mu       sync.Mutex
	engines  map[model.ClientTimeouts]*engines
	running  sync.WaitGroup // the engines
	stopping chan struct{}  // closed by stop, after it has set linger
	linger   time.Duration

	life       context.Context // of connections and their requests
	endLife    context.CancelFunc
	opening    context.Context // of connections that have no engine yet
	endOpening context.CancelFunc
	unopened   sync.WaitGroup // these connections, and the listeners
	served     sync.WaitGroup // the connections that do not belong to net/http
}

func newAcceptor(ctx context.Context, s *Server, class string, gateway *message.GatewayPort,
	plain, secure []net.Listener) *acceptor {
	a := &acceptor{
		server:    s,
		listeners: append(plain, secure...),
		errs:      make(chan error, len(plain)+len(secure)),
		front:     s.frontOf(class),
		gateway:   gateway,
		engines:   map[model.ClientTimeouts]*engines{},
		stopping:  make(chan struct{}),
	}

	a.life, a.endLife = context.WithCancel(context.WithoutCancel(ctx))
	a.opening, a.endOpening = context.WithCancel(a.life)
	a.twins = map[netip.AddrPort]*udpTwin{}
	for _, l := range secure {
		at := wire.ToAddrPort(l.Addr())
		a.twins[at] = &udpTwin{at: at}
	}

	for i, l := range a.listeners {
		a.unopened.Go(func() { a.accept(l, i >= len(plain)) })
	}
	return a
}

func (a *acceptor) accept(l net.Listener, secure bool) {
	for {
		c, err := l.Accept()
		switch errno, _ := errors.AsType[syscall.Errno](err); {
		case err == nil:
			a.unopened.Add(1)
			var limited *connlimit.Slot
			if tcp, ok := c.(*connlimit.TCPConn); ok {
				limited = &tcp.Slot
			}
			limited.EndRequest(time.Now()) // as in nginx, it is idle until its first request
			a.served.Go(func() { a.serve(a.server.counted(c, a.controller(secure)), limited, secure) })
		case errno.Temporary(): // such as too many open files
			time.Sleep(10 * time.Millisecond)
		default:
			a.errs <- fmt.Errorf("accept connections at %s: %w", l.Addr(), err)
			return
		}
	}
}

// serve takes a connection through its layers, and gives it to an engine.
func (a *acceptor) serve(socket net.Conn, limited *connlimit.Slot, secure bool) {
	closeSocket := func() { socket.Close() }
	keep := context.AfterFunc(a.opening, closeSocket)
	c, err := a.open(socket, secure)
	opened := func() {
		a.unopened.Done()
		if c.engines != nil {
			c.engines.opening.Done()
		}
	}
	if !keep() || err != nil {
		a.server.cfg.Log.Debug("ingress: connection closed", "client", socket.RemoteAddr(), "error", err)
		socket.Close()
		opened()
		return
	}

	c.about.LimitSlot = limited
	c.about.HTTP2 = c.http2
	if c.passthrough == nil && c.engines.standard != nil {
		c.engines.standard.AddConn(c.Conn, c.about, c.http2)
		opened()
		return
	}

	opened()
	a.served.Add(1)
	forget := context.AfterFunc(a.life, closeSocket)
	about := c.about
	ended := func() { forget(); socket.Close(); about.MarkClosed(); a.served.Done() }
	switch {
	case c.passthrough != nil:
		defer ended()
		a.front.chain.PassThrough(a.life, c.Conn, c.about, c.passthrough, c.terminated)
	case c.http2:
		c.engines.http2.Serve(c.Conn, c.about, ended)
	default:
		c.engines.http1.Serve(a.life, c.Conn, c.about, ended)
	}
}

// opened is a connection whose protocol is known.
type opened struct {
	net.Conn
	about       *message.Conn
	engines     *engines
	http2       bool
	passthrough *table.Rule // nil unless a backend gets the whole connection
	terminated  bool        // the proxy has terminated TLS
}

// open reads what comes before the first request: the PROXY protocol, and the handshake of TLS.
func (a *acceptor) open(socket net.Conn, secure bool) (c opened, err error) {
	cfg := &a.server.cfg
	peer := wire.ToAddrPort(socket.RemoteAddr())
	local := wire.ToAddrPort(socket.LocalAddr())
	c.about = &message.Conn{
		Peer:       peer.Addr(),
		PeerPort:   peer.Port(),
		LocalPort:  local.Port(),
		Gateway:    a.gateway,
		SocketAddr: peer.Addr().WithZone(""),
	}
	if err := a.admit(c.about.SocketAddr, func() bool { return translated(socket) }); err != nil {
		return c, err
	}

	if twin := a.twins[local]; twin != nil {
		c.about.HasHTTP3 = &twin.open
	}
	if c.Conn, err = wire.New(socket, cfg.Timeouts.ClientIO); err != nil {
		return c, err
	}

	var settings model.ClientTimeouts
	class := a.controller(secure)
	if class != nil {
		settings = class.ClientTimeouts
	}

	c.engines = a.enginesFor(settings)
	if b, expected := a.server.balancerAt(c.about.Peer, class); expected {
		peer := c.about.SocketAddr
		b.believedBy = func(now *model.ProxyConfig) bool {
			b, expected := a.server.balancerAt(peer, now)
			return expected && b.believed
		}
		if c.Conn, err = b.read(c.Conn, c.about); err != nil {
			if !secure && errors.Is(err, errProxyHeader) {
				_, _ = io.WriteString(socket, "HTTP/1.0 400 Bad Request\r\n\r\nThis port expects the PROXY protocol.\n")
			}
			return c, err
		}
	}

	c.about.PeerString = c.about.Peer.String()
	if err := c.SetReadDeadline(time.Now().Add(cmp.Or(settings.Header, cfg.Timeouts.ClientIO))); err != nil {
		return c, err
	}

	if secure {
		err = c.engines.tls.handshake(&c)
	} else if !settings.DisableHTTP2 {
		c.Conn, c.http2, err = sniff(c.Conn)
	}

	if err != nil {
		return c, err
	}
	return c, c.SetReadDeadline(time.Time{})
}

// preface begins connections that speak HTTP/2 without TLS (RFC 9113, section 3.4).
const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// sniff reads until it knows whether a connection begins with the preface. The result has these bytes again.
func sniff(c net.Conn) (_ net.Conn, http2 bool, err error) {
	// many requests need no second read
	seen := make([]byte, 256)
	n := 0
	for n < len(preface) && strings.HasPrefix(preface, string(seen[:n])) {
		more, err := c.Read(seen[n:])
		n += more
		if err != nil {
			return c, false, err
		}
	}
	return wire.WithPrefix(c, seen[:n]), strings.HasPrefix(string(seen[:n]), preface), nil
}

// failed gives the reason why it no longer listens. A nil acceptor never fails.
func (a *acceptor) failed() <-chan error {
	if a == nil {
		return nil
	}
	return a.errs
}

// lastOpening is how long a client that has just connected may take for its first bytes when the proxy stops.
const lastOpening = 5 * time.Second

// stop closes the listeners, gives requests and WebSockets the time grace, then ends them, and returns when nothing of
// them is left. During linger, each response tells its client to open a new connection.
func (a *acceptor) stop(grace, linger time.Duration) {
	if a == nil {
		return
	}
	closeAll(a.listeners)
	defer a.endLife()
	defer time.AfterFunc(grace, a.endLife).Stop()
	defer time.AfterFunc(lastOpening, a.endOpening).Stop()
	a.linger = linger
	close(a.stopping)
	a.stopHTTP3()
	a.unopened.Wait() // these connections may still start engines
	a.running.Wait()
	a.served.Wait()
}
