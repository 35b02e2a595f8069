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

// udpTwin is the UDP port with the address of a socket for TLS.
type udpTwin struct {
	at   netip.AddrPort
	open atomic.Bool
}

// followHTTP3 opens or closes the UDP ports, as the plan wants. Only the goroutine that stops the acceptor may call it.
// a may be nil.
func (a *acceptor) followHTTP3() {
	if a == nil {
		return
	}
	switch port := a.port(true); {
	case port == nil || !port.HTTP3:
		a.stopHTTP3()
	case a.endHTTP3 == nil:
		var wanted context.Context
		wanted, a.endHTTP3 = context.WithCancel(a.life)
		for _, twin := range a.twins {
			a.running.Go(func() { a.keepUDP(wanted, twin) })
		}
	}
}

func (a *acceptor) stopHTTP3() {
	if a.endHTTP3 != nil {
		a.endHTTP3()
		a.endHTTP3 = nil
	}
}

// predecessorTime is how long a process that was replaced may still have a port.
const predecessorTime = 75 * time.Second

// keepUDP serves a port while it is wanted, and tries again if it is taken.
func (a *acceptor) keepUDP(wanted context.Context, twin *udpTwin) {
	s := a.server
	defer s.udp.report(s, twin, nil)
	for began := time.Now(); wanted.Err() == nil; _ = wake.Sleep(wanted, relisten) {
		err := a.serveUDP(wanted, twin)
		if !errors.Is(err, unix.EADDRINUSE) || !s.cfg.Sockets.HasPredecessor() || time.Since(began) > predecessorTime {
			s.udp.report(s, twin, err)
		}
	}
}

func (a *acceptor) serveUDP(wanted context.Context, twin *udpTwin) error {
	cfg := &a.server.cfg
	socket, err := cfg.Netns.ListenPacket(a.life, "udp", twin.at.String())
	if err != nil {
		return err
	}
	defer socket.Close()

	a.server.udp.report(a.server, twin, nil)
	twin.open.Store(true)
	defer twin.open.Store(false)

	life, end := context.WithCancel(a.life)
	defer end()
	defer context.AfterFunc(wanted, func() {
		twin.open.Store(false)
		select {
		case <-a.stopping: // it has its own grace
		default:
			time.AfterFunc(min(cfg.GracePeriod, leastGrace), end) // the Service is about to lose its port
		}
	})()

	key, _ := x509.MarshalPKCS8PrivateKey(cfg.DefaultCertificate.PrivateKey) // New has checked it
	engine := nethttp.HTTP3Server{
		Handler:           a.front.chain,
		IOTimeout:         cfg.Timeouts.ClientIO,
		Log:               cfg.Log,
		Budget:            cfg.Budget,
		TLS:               newTerminator(a.front.plan, cfg.DefaultCertificate, a.server.staples).forQUIC(),
		Rejections:        a.refusals(),
		StatelessResetKey: sha256.Sum256(fmt.Appendf(key, "minato resets at %s", twin.at)),
		Admit: func(ctx context.Context, peer netip.AddrPort, closeConn func()) (*nethttp.QUICClient, error) {
			return a.admitQUIC(ctx, twin, peer, closeConn)
		},
	}
	return engine.Serve(life, wanted, socket)
}

var errTooManyConnections = errors.New("there are too many connections")

// admitQUIC applies the same ranges and limits as for TCP. ctx ends with the connection.
func (a *acceptor) admitQUIC(ctx context.Context, twin *udpTwin, peer netip.AddrPort,
	closeConn func()) (*nethttp.QUICClient, error) {
	s := a.server
	from := peer.Addr().WithZone("")
	if err := a.admit(from, func() bool { return s.udp.translated(s, twin.at, peer) }); err != nil {
		return nil, err
	}

	slot := s.cfg.Budget.AdmitQUIC(from, closeConn)
	if slot == nil {
		return nil, errTooManyConnections
	}

	context.AfterFunc(ctx, slot.Release)
	var settings model.ClientTimeouts
	if c := a.controller(true); c != nil {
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
				LocalPort:  twin.at.Port(),
				Gateway:    a.gateway,
				TLS:        true,
				HTTP2:      true,
				HasHTTP3:   &twin.open,
				LimitSlot:  &slot.Slot,
			}

			hello.describe(about, &state)
			return about
		},
	}, nil
}

// forQUIC returns a configuration that decides as for TCP. It refuses the names whose connections go to a backend as a
// whole.
func (t *terminator) forQUIC() *tls.Config {
	config := t.config.Clone()
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		own, err := t.decide(hello)
		if hello.Context().Value(helloKey{}).(*helloConn).rule != nil {
			return nil, errPassedThrough
		}
		return own, err
	}
	return config
}

// missingUDPPort says why no client of a pod can use the HTTP/3 that its class asks for; empty if they can.
func (s *Server) missingUDPPort() string {
	if s.cfg.Pod == nil || !s.Plan().Port(route.IngressPort(true)).HTTP3 {
		return ""
	}
	front := s.newest.Load().Service(s.cfg.Pod.ProxyService)
	if front == nil || slices.ContainsFunc(front.Ports, func(p model.Port) bool {
		return p.Protocol == model.UDP && p.Port == route.DefaultPorts.HTTPS
	}) {
		return ""
	}
	return fmt.Sprintf("HTTP/3 is not served, because Service %s has no UDP port 443; set the chart's value "+
		"ingress.http3=true", front.Name)
}

// udpPorts has what the UDP ports of a Server share.
type udpPorts struct {
	mu       sync.Mutex
	problems map[*udpTwin]string
	flows    *nfnl.Conn // nil until it is needed
}

// report records why a port is not served; err is nil if it is, or need not be.
func (u *udpPorts) report(s *Server, twin *udpTwin, err error) {
	u.mu.Lock()
	before := u.problems[twin]
	problem := ""
	delete(u.problems, twin)
	if err != nil {
		problem = fmt.Sprintf("HTTP/3 is not served at %s, so clients use TCP: %v", twin.at, err)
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

func (u *udpPorts) allProblems() []string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Sorted(maps.Values(u.problems))
}

// translated is the function of that name for UDP, whose sockets do not know the original destination.
func (u *udpPorts) translated(s *Server, local, peer netip.AddrPort) bool {
	u.mu.Lock()
	defer u.mu.Unlock()

	var flow nfnl.Flow
	var err error
	if u.flows == nil {
		u.flows, err = nfnl.Open(s.cfg.Netns)
	}
	if err == nil {
		flow, err = u.flows.FlowOfReply(unix.IPPROTO_UDP, local, peer)
	}
	if err != nil {
		s.cfg.Log.Debug("ingress: conntrack does not know a client of HTTP/3", "client", peer, "error", err)
	}
	return err == nil && flow.ReplySrc != flow.Dst
}

func (u *udpPorts) close() {
	if u.flows != nil {
		u.flows.Close()
	}
}
