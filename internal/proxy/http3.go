package proxy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/nethttp"
	"minato/internal/route"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// This file serves HTTP/3. Each TLS listener gets a UDP socket with the same address and port.
//
// UDP sockets are not handed over to a new process, because the two processes would read each other's packets. The old
// process keeps its socket until its requests have finished, and refuses new clients. Those clients use TCP until the
// new process has bound the port.

// http3Port is the UDP port that has the same address as a TLS listener.
type http3Port struct {
	addr      netip.AddrPort
	listening atomic.Bool
}

// syncHTTP3 starts or stops serving HTTP/3 to match the plan. It must be called from the goroutine that calls stop. It
// does nothing on a nil acceptor.
func (a *acceptor) syncHTTP3() {
	if a == nil {
		return
	}

	port := a.plannedPort(tlsPort)
	if port == nil || !port.HTTP3 {
		a.stopHTTP3()
		return
	}
	if a.cancelHTTP3 != nil {
		return // already running
	}

	ctx, cancel := context.WithCancel(a.connCtx)
	a.cancelHTTP3 = cancel
	for _, udpPort := range a.udpPorts {
		a.engineWG.Go(func() { a.serveHTTP3WithRetry(ctx, udpPort) })
	}
}

func (a *acceptor) stopHTTP3() {
	if a.cancelHTTP3 != nil {
		a.cancelHTTP3()
		a.cancelHTTP3 = nil
	}
}

// udpPortHandoverTimeout is how long the previous process may keep a UDP port after a handover before that is reported
// as a problem.
const udpPortHandoverTimeout = DefaultRequestTimeout + 15*time.Second

// serveHTTP3WithRetry serves HTTP/3 on a port until ctx is done, and retries after errors such as a port in use.
func (a *acceptor) serveHTTP3WithRetry(ctx context.Context, port *http3Port) {
	s := a.server
	defer s.http3.reportProblem(s, port, nil)

	start := time.Now()
	for ctx.Err() == nil {
		err := a.serveHTTP3(ctx, port)
		// After an upgrade, the old process keeps the port while it drains. Report that only after a timeout.
		heldByPredecessor := errors.Is(err, unix.EADDRINUSE) && s.cfg.HandoverSockets.HasPredecessor()
		if !heldByPredecessor || time.Since(start) > udpPortHandoverTimeout {
			s.http3.reportProblem(s, port, err)
		}
		_ = wake.Sleep(ctx, listenRetryInterval) // the loop condition handles cancellation
	}
}

// serveHTTP3 opens a UDP port and serves it. When acceptCtx is done, it refuses new clients and drains the others.
func (a *acceptor) serveHTTP3(acceptCtx context.Context, port *http3Port) error {
	cfg := &a.server.cfg
	socket, err := cfg.Netns.ListenPacket(a.connCtx, "udp", port.addr.String())
	if err != nil {
		return err
	}
	defer socket.Close()

	a.server.http3.reportProblem(a.server, port, nil)
	port.listening.Store(true)
	defer port.listening.Store(false)

	// When acceptCtx ends, stop advertising HTTP/3, and limit how long the open connections may drain.
	connCtx, cancelConns := context.WithCancel(a.connCtx)
	defer cancelConns()
	stopWatch := context.AfterFunc(acceptCtx, func() {
		port.listening.Store(false)
		select {
		case <-a.stopping: // acceptor.stop applies its own grace period
		default: // HTTP/3 was disabled, so the Service is about to lose its UDP port
			time.AfterFunc(min(cfg.GracePeriod, shortGracePeriod), cancelConns)
		}
	})
	defer stopWatch()

	// Derive the stateless reset key from the key of the default certificate, so that it is the same after a restart.
	key, _ := x509.MarshalPKCS8PrivateKey(cfg.DefaultCertificate.PrivateKey) // New has already validated the key
	server := nethttp.HTTP3Server{
		Handler:           a.entryPoint.chain,
		IOTimeout:         cfg.Timeouts.ClientIO,
		Log:               cfg.Log,
		Budget:            cfg.Budget,
		TLS:               newTLSTerminator(a.entryPoint.plan, cfg.DefaultCertificate, a.server.stapler).quicConfig(),
		Rejections:        a.rejectionCounter(),
		StatelessResetKey: sha256.Sum256(fmt.Appendf(key, "minato resets at %s", port.addr)),
		Admit: func(ctx context.Context, peer netip.AddrPort, closeConn func()) (*nethttp.QUICClient, error) {
			return a.admitQUIC(ctx, port, peer, closeConn)
		},
	}
	return server.Serve(connCtx, acceptCtx, socket)
}

var errTooManyConnections = errors.New("there are too many connections")

// admitQUIC checks a new QUIC connection against the same source ranges and limits as a TCP connection, and returns its
// settings. ctx is done when the connection closes.
func (a *acceptor) admitQUIC(ctx context.Context, port *http3Port, peer netip.AddrPort,
	closeConn func()) (*nethttp.QUICClient, error) {
	s := a.server
	peerIP := peer.Addr().WithZone("")
	if err := a.checkPeer(peerIP, func() bool { return s.http3.isDNATed(s, port.addr, peer) }); err != nil {
		return nil, err
	}

	slot := s.cfg.Budget.AdmitQUIC(peerIP, closeConn)
	if slot == nil {
		return nil, errTooManyConnections
	}
	context.AfterFunc(ctx, slot.Release)

	var timeouts model.ClientTimeouts
	if proxyConfig := a.proxyConfig(tlsPort); proxyConfig != nil {
		timeouts = proxyConfig.ClientTimeouts
	}

	// The TLS handshake finds hello in the context, and fills it in. DescribeConn reads it afterwards.
	hello := &helloConn{gateway: a.gateway}
	return &nethttp.QUICClient{
		Context:           context.WithValue(ctx, helloConnKey{}, hello),
		ReadHeaderTimeout: cmp.Or(timeouts.Header, s.cfg.Timeouts.ClientIO),
		IdleTimeout:       cmp.Or(timeouts.Idle, s.cfg.Timeouts.Idle),
		DescribeConn: func(state tls.ConnectionState) *message.Conn {
			slot.FinishHandshake(time.Now())

			meta := &message.Conn{
				SocketAddr:  peerIP,
				Peer:        peer.Addr(),
				PeerString:  peer.Addr().String(),
				PeerPort:    peer.Port(),
				LocalPort:   port.addr.Port(),
				Gateway:     a.gateway,
				TLS:         true,
				Multiplexed: true,
				HasHTTP3:    &port.listening,
				LimitSlot:   &slot.Slot,
			}
			hello.recordSession(meta, &state)
			return meta
		},
	}, nil
}

// quicConfig returns the TLS configuration for QUIC. It is the same as for TCP, but rejects server names whose
// connections are forwarded to a backend as a raw stream.
func (t *tlsTerminator) quicConfig() *tls.Config {
	config := t.defaultConfig.Clone()
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		hostConfig, err := t.configForClient(hello)
		conn := hello.Context().Value(helloConnKey{}).(*helloConn)
		if conn.passthroughRule != nil {
			return nil, errPassedThrough
		}
		return hostConfig, err
	}
	return config
}

// missingUDPPortProblem returns a message if the proxy runs in a pod with HTTP/3 enabled, but its Service has no UDP
// port 443. Otherwise it returns "".
func (s *Server) missingUDPPortProblem() string {
	if s.cfg.Pod == nil || !s.Plan().Port(route.IngressPort(tlsPort)).HTTP3 {
		return ""
	}

	svc := s.latestSnapshot.Load().Service(s.cfg.Pod.ProxyService)
	isHTTP3Port := func(p model.Port) bool { return p.Protocol == model.UDP && p.Port == route.DefaultPorts.HTTPS }
	if svc == nil || slices.ContainsFunc(svc.Ports, isHTTP3Port) {
		return ""
	}
	return fmt.Sprintf("HTTP/3 is not served, because Service %s has no UDP port 443; set the chart's value "+
		"ingress.http3=true", svc.Name)
}

// http3State is the state shared by all HTTP/3 ports of a Server.
type http3State struct {
	mu        sync.Mutex
	problems  map[*http3Port]string
	conntrack *nfnl.Conn // opened on first use
}

// reportProblem records why a port is not being served; a nil err clears the problem. It logs and calls OnChange only
// if the problem has changed.
func (h *http3State) reportProblem(s *Server, port *http3Port, err error) {
	var problem string

	h.mu.Lock()
	previous := h.problems[port]
	delete(h.problems, port)
	if err != nil {
		problem = fmt.Sprintf("HTTP/3 is not served at %s, so clients use TCP: %v", port.addr, err)
		h.problems[port] = problem
	}
	h.mu.Unlock()

	if problem == previous {
		return
	}
	if err != nil {
		s.cfg.Log.Warn("ingress: not listening", "problem", problem)
	}
	s.cfg.OnChange()
}

func (h *http3State) allProblems() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Sorted(maps.Values(h.problems))
}

// isDNATed reports whether this node has translated the destination of a UDP flow, as it does for a Service. It queries
// conntrack, because a UDP socket does not know the original destination.
func (h *http3State) isDNATed(s *Server, local, peer netip.AddrPort) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	var flow nfnl.Flow
	var err error
	if h.conntrack == nil {
		h.conntrack, err = nfnl.Open(s.cfg.Netns)
	}
	if err == nil {
		flow, err = h.conntrack.FlowOfReply(unix.IPPROTO_UDP, local, peer)
	}
	if err != nil {
		s.cfg.Log.Debug("ingress: conntrack does not know a client of HTTP/3", "client", peer, "error", err)
		return false
	}
	// Replies come from the translated address, so without DNAT their source equals the original destination.
	return flow.ReplySrc != flow.Dst
}

func (h *http3State) close() {
	if h.conntrack != nil {
		h.conntrack.Close()
	}
}
