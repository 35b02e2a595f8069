package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
)

// innerServers serves the Corefile's server blocks on additional ports, such as ".:5353". Only the Corefile's own
// forwards to 127.0.0.1 can reach them. Each listens on a free loopback port instead of the configured one, because a
// Corefile must not occupy ports of the host.
type innerServers struct {
	mu     sync.Mutex
	byPort map[uint16]*innerServer // keyed by the port in the Corefile
	closed bool
}

// innerServer serves the server blocks of one Corefile port. It has its own upstreams and cache.
type innerServer struct {
	*Server
	addr netip.AddrPort // where it really listens
	stop func()
}

var localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// configurePorts runs one server for each additional port of the Corefile (settings.Ports), and stops those that are no
// longer needed. It returns settings in which forwards to such a port point to the server's real address.
func (s *Server) configurePorts(settings directive.Settings) (directive.Settings, error) {
	servers := &s.innerServers
	servers.mu.Lock()
	defer servers.mu.Unlock()

	if servers.closed || len(settings.Ports)+len(servers.byPort) == 0 {
		return settings, nil
	}
	// Validate first, so that invalid settings do not start or stop any server.
	if err := settings.Validate(); err != nil {
		return settings, err
	}

	if servers.byPort == nil {
		servers.byPort = map[uint16]*innerServer{}
	}
	for port := range settings.Ports {
		if servers.byPort[port] != nil {
			continue
		}
		inner, err := s.startInnerServer()
		if err != nil {
			return settings, fmt.Errorf("serve the server blocks of port %d: %w", port, err)
		}
		servers.byPort[port] = inner
	}

	for port, inner := range servers.byPort {
		if _, ok := settings.Ports[port]; !ok {
			inner.stop()
			delete(servers.byPort, port)
		}
	}

	// Configure the servers after all have started, because a forward needs the real address of the server it points to.
	for port, portSettings := range settings.Ports {
		redirected := servers.redirectForwards(portSettings)
		if err := servers.byPort[port].Configure(redirected); err != nil {
			return settings, err
		}
	}
	return servers.redirectForwards(settings), nil
}

// redirectForwards returns a copy of settings in which each forward to 127.0.0.1:PORT points to the inner server for
// PORT, if there is one. The copy has no Ports.
func (s *innerServers) redirectForwards(settings directive.Settings) directive.Settings {
	rules := make([]forward.Rule, len(settings.Forward))
	for i, rule := range settings.Forward {
		rule.Upstreams = slices.Clone(rule.Upstreams)
		for j, upstream := range rule.Upstreams {
			if inner := s.byPort[upstream.Port()]; inner != nil && upstream.Addr() == localhost {
				rule.Upstreams[j] = inner.addr
			}
		}
		rules[i] = rule
	}

	settings.Forward = rules
	settings.Ports = nil
	return settings
}

// close stops all inner servers, and prevents new ones from starting.
func (s *innerServers) close() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, inner := range s.byPort {
		inner.stop()
	}
	s.byPort = nil
	s.closed = true
}

// startInnerServer starts a server with empty settings. It listens in the network namespace from which upstreams are
// queried.
func (s *Server) startInnerServer() (*innerServer, error) {
	udp, tcp, err := s.listenOnLoopback()
	if err != nil {
		return nil, err
	}

	port := udp.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	cfg := s.cfg
	cfg.Addrs = []netip.Addr{localhost}
	cfg.Port = port
	cfg.Settings = directive.Settings{}
	inner, err := New(cfg)
	if err != nil {
		return nil, errors.Join(err, udp.Close(), tcp.Close())
	}

	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	startServing := func(serve func() error) {
		wg.Go(func() {
			if err := serve(); err != nil && ctx.Err() == nil {
				s.log.Warn("dns: server blocks on another port are no longer served", "error", err)
			}
		})
	}
	startServing(func() error { return inner.serveUDP(udp) })
	startServing(func() error { return inner.serveTCP(ctx, tcp) })

	stop := func() {
		cancel()
		udp.Close()
		tcp.Close()
		inner.forwarder.Cancel()
		wg.Wait()
		inner.forwarder.Close()
	}
	return &innerServer{Server: inner, addr: netip.AddrPortFrom(localhost, port), stop: stop}, nil
}

// listenOnLoopback listens on a loopback port that is free for both UDP and TCP.
func (s *Server) listenOnLoopback() (*net.UDPConn, *net.TCPListener, error) {
	const maxAttempts = 20
	for attempt := 1; ; attempt++ {
		udp, err := s.cfg.UpstreamNetns.ListenPacket(context.Background(), "udp4", "127.0.0.1:0")
		if err != nil {
			return nil, nil, err
		}

		tcp, err := s.cfg.UpstreamNetns.Listen(context.Background(), "tcp4", udp.LocalAddr().String())
		if err == nil {
			return udp.(*net.UDPConn), tcp.(*net.TCPListener), nil
		}

		// The port that UDP got may be taken for TCP, so try another.
		udp.Close()
		if attempt == maxAttempts {
			return nil, nil, err
		}
	}
}
