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

// This file serves HTTP/3 at a UDP socket beside each socket for TLS, so it has the same owner.
//
// These sockets are not handed over, because two processes would take each other's packets. The old process keeps its
// socket until its requests have ended, and refuses new clients. They use TCP until the new process has the port.

// http3Port is the UDP port with the address of a socket for TLS.
type http3Port struct {
	addr      netip.AddrPort
	listening atomic.Bool
}

// syncHTTP3 opens or closes the UDP ports, as the plan wants. Only the goroutine that stops the acceptor may call it.
// a may be nil.
func (a *acceptor) syncHTTP3() {
	if a == nil {
		return
	}
	switch port := a.plannedPort(true); {
	case port == nil || !port.HTTP3:
		a.stopHTTP3()
	case a.cancelHTTP3 == nil:
		var wanted context.Context
		wanted, a.cancelHTTP3 = context.WithCancel(a.connCtx)
		for _, twin := range a.udpPorts {
			a.engineWG.Go(func() { a.serveHTTP3WithRetry(wanted, twin) })
		}
	}
}

func (a *acceptor) stopHTTP3() {
	if a.cancelHTTP3 != nil {
		a.cancelHTTP3()
		a.cancelHTTP3 = nil
	}
}

// predecessorTimeout is how long a process that was replaced may still have a port.
const predecessorTimeout = 75 * time.Second

// serveHTTP3WithRetry serves a port while it is wanted, and tries again if it is taken.
func (a *acceptor) serveHTTP3WithRetry(wanted context.Context, twin *http3Port) {
	s := a.server
	defer s.http3.reportProblem(s, twin, nil)
	for began := time.Now(); wanted.Err() == nil; _ = wake.Sleep(wanted, listenRetryInterval) {
		err := a.serveHTTP3(wanted, twin)
		if !errors.Is(err, unix.EADDRINUSE) || !s.cfg.Sockets.HasPredecessor() || time.Since(began) > predecessorTimeout {
			s.http3.reportProblem(s, twin, err)
		}
	}
}

func (a *acceptor) serveHTTP3(wanted context.Context, twin *http3Port) error {
	cfg := &a.server.cfg
	socket, err := cfg.Netns.ListenPacket(a.connCtx, "udp", twin.addr.String())
	if err != nil {
		return err
	}
	defer socket.Close()

	a.server.http3.reportProblem(a.server, twin, nil)
	twin.listening.Store(true)
	defer twin.listening.Store(false)

	life, end := context.WithCancel(a.connCtx)
	defer end()
	defer context.AfterFunc(wanted, func() {
		twin.listening.Store(false)
		select {
		case <-a.stopping: // it has its own grace
		default:
			time.AfterFunc(min(cfg.GracePeriod, shortGracePeriod), end) // the Service is about to lose its port
		}
	})()

	key, _ := x509.MarshalPKCS8PrivateKey(cfg.DefaultCertificate.PrivateKey) // New has checked it
	engine := nethttp.HTTP3Server{
		Handler:           a.entry.chain,
		IOTimeout:         cfg.Timeouts.ClientIO,
		Log:               cfg.Log,
		Budget:            cfg.Budget,
		TLS:               newTLSTerminator(a.entry.plan, cfg.DefaultCertificate, a.server.stapler).quicConfig(),
		Rejections:        a.rejectionCounter(),
		StatelessResetKey: sha256.Sum256(fmt.Appendf(key, "minato resets at %s", twin.addr)),
		Admit: func(ctx context.Context, peer netip.AddrPort, closeConn func()) (*nethttp.QUICClient, error) {
			return a.admitQUIC(ctx, twin, peer, closeConn)
		},
	}
	return engine.Serve(life, wanted, socket)
}

var errTooManyConnections = errors.New("there are too many connections")

// admitQUIC applies the same ranges and limits as for TCP. ctx ends with the connection.
func (a *acceptor) admitQUIC(ctx context.Context, twin *http3Port, peer netip.AddrPort,
	closeConn func()) (*nethttp.QUICClient, error) {
	s := a.server
	from := peer.Addr().WithZone("")
	if err := a.checkPeer(from, func() bool { return s.http3.isDNATed(s, twin.addr, peer) }); err != nil {
		return nil, err
	}

	slot := s.cfg.Budget.AdmitQUIC(from, closeConn)
	if slot == nil {
		return nil, errTooManyConnections
	}

	context.AfterFunc(ctx, slot.Release)
	var settings model.ClientTimeouts
	if c := a.proxyConfig(true); c != nil {
		settings = c.ClientTimeouts
	}

	hello := &helloConn{gateway: a.gateway}
	return &nethttp.QUICClient{
		Context:           context.WithValue(ctx, helloKey{}, hello),
		ReadHeaderTimeout: cmp.Or(settings.Header, s.cfg.Timeouts.ClientIO),
		IdleTimeout:       cmp.Or(settings.Idle, s.cfg.Timeouts.Idle),
		DescribeConn: func(state tls.ConnectionState) *message.Conn {
			slot.FinishHandshake(time.Now())
			about := &message.Conn{
				SocketAddr: from,
				Peer:       peer.Addr(),
				PeerString: peer.Addr().String(),
				PeerPort:   peer.Port(),
				LocalPort:  twin.addr.Port(),
				Gateway:    a.gateway,
				TLS:        true,
				HTTP2:      true,
				HasHTTP3:   &twin.listening,
				LimitSlot:  &slot.Slot,
			}

			hello.recordSession(about, &state)
			return about
		},
	}, nil
}

// quicConfig returns a configuration that decides as for TCP. It refuses the names whose connections go to a backend as a
// whole.
func (t *tlsTerminator) quicConfig() *tls.Config {
	config := t.config.Clone()
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		own, err := t.configForClient(hello)
		if hello.Context().Value(helloKey{}).(*helloConn).rule != nil {
			return nil, errPassedThrough
		}
		return own, err
	}
	return config
}

// missingUDPPortProblem says why no client of a pod can use the HTTP/3 that its class asks for; empty if they can.
func (s *Server) missingUDPPortProblem() string {
	if s.cfg.Pod == nil || !s.Plan().Port(route.IngressPort(true)).HTTP3 {
		return ""
	}
	front := s.latestSnapshot.Load().Service(s.cfg.Pod.ProxyService)
	if front == nil || slices.ContainsFunc(front.Ports, func(p model.Port) bool {
		return p.Protocol == model.UDP && p.Port == route.DefaultPorts.HTTPS
	}) {
		return ""
	}
	return fmt.Sprintf("HTTP/3 is not served, because Service %s has no UDP port 443; set the chart's value "+
		"ingress.http3=true", front.Name)
}

// http3State has what the UDP ports of a Server share.
type http3State struct {
	mu        sync.Mutex
	problems  map[*http3Port]string
	conntrack *nfnl.Conn // nil until it is needed
}

// reportProblem records why a port is not served; err is nil if it is, or need not be.
func (u *http3State) reportProblem(s *Server, twin *http3Port, err error) {
	u.mu.Lock()
	before := u.problems[twin]
	problem := ""
	delete(u.problems, twin)
	if err != nil {
		problem = fmt.Sprintf("HTTP/3 is not served at %s, so clients use TCP: %v", twin.addr, err)
		u.problems[twin] = problem
	}

	u.mu.Unlock()
	if problem == before {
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

// isDNATed is the function of that name for UDP, whose sockets do not know the original destination.
func (u *http3State) isDNATed(s *Server, local, peer netip.AddrPort) bool {
	u.mu.Lock()
	defer u.mu.Unlock()

	var flow nfnl.Flow
	var err error
	if u.conntrack == nil {
		u.conntrack, err = nfnl.Open(s.cfg.Netns)
	}
	if err == nil {
		flow, err = u.conntrack.FlowOfReply(unix.IPPROTO_UDP, local, peer)
	}
	if err != nil {
		s.cfg.Log.Debug("ingress: conntrack does not know a client of HTTP/3", "client", peer, "error", err)
	}
	return err == nil && flow.ReplySrc != flow.Dst
}

func (h *http3State) close() {
	if h.conntrack != nil {
		h.conntrack.Close()
	}
}
