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

// innerServers serve the server blocks that a Corefile has on other ports, for its own forwards to 127.0.0.1. Each
// listens on a free port of loopback, because this machine's ports are not the Corefile's to take.
type innerServers struct {
	mu     sync.Mutex
	byPort map[uint16]*innerServer // by the port in the Corefile
	closed bool
}

// innerServer is a Server with its own upstreams and cache.
type innerServer struct {
	*Server
	addr netip.AddrPort
	stop func()
}

var localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// configurePorts starts, changes and stops inner servers. It returns c with forwards that lead to them.
func (s *Server) configurePorts(c directive.Settings) (directive.Settings, error) {
	in := &s.inner
	in.mu.Lock()
	defer in.mu.Unlock()

	if in.closed || len(c.Ports)+len(in.byPort) == 0 {
		return c, nil
	}
	if err := c.Validate(); err != nil {
		return c, err
	}
	if in.byPort == nil {
		in.byPort = map[uint16]*innerServer{}
	}

	for port := range c.Ports {
		if in.byPort[port] != nil {
			continue
		}
		started, err := s.startInnerServer()
		if err != nil {
			return c, fmt.Errorf("serve the server blocks of port %d: %w", port, err)
		}
		in.byPort[port] = started
	}

	for port, inner := range in.byPort {
		if _, ok := c.Ports[port]; !ok {
			inner.stop()
			delete(in.byPort, port)
		}
	}

	for port, settings := range c.Ports {
		if err := in.byPort[port].Configure(in.redirectForwards(settings)); err != nil {
			return c, err
		}
	}
	return in.redirectForwards(c), nil
}

// redirectForwards replaces the Corefile's ports in forwards by those of the inner servers.
func (in *innerServers) redirectForwards(settings directive.Settings) directive.Settings {
	rules := make([]forward.Rule, len(settings.Forward))
	for i, rule := range settings.Forward {
		rule.Upstreams = slices.Clone(rule.Upstreams)
		for j, upstream := range rule.Upstreams {
			if inner := in.byPort[upstream.Port()]; inner != nil && upstream.Addr() == localhost {
				rule.Upstreams[j] = inner.addr
			}
		}
		rules[i] = rule
	}
	settings.Forward = rules
	settings.Ports = nil
	return settings
}

// close stops all inner servers for good.
func (in *innerServers) close() {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, inner := range in.byPort {
		inner.stop()
	}
	in.byPort = nil
	in.closed = true
}

// startInnerServer starts a server without settings, in the namespace from which upstreams are asked.
func (s *Server) startInnerServer() (*innerServer, error) {
	udp, tcp, err := s.listenOnLoopback()
	if err != nil {
		return nil, err
	}

	addr := netip.AddrPortFrom(localhost, udp.LocalAddr().(*net.UDPAddr).AddrPort().Port())
	cfg := s.cfg
	cfg.Addrs = []netip.Addr{localhost}
	cfg.Port = addr.Port()
	cfg.Settings = directive.Settings{}
	inner, err := New(cfg)
	if err != nil {
		return nil, errors.Join(err, udp.Close(), tcp.Close())
	}

	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for _, serve := range []func() error{
		func() error { return inner.serveUDP(udp) }, func() error { return inner.serveTCP(ctx, tcp) },
	} {
		wg.Go(func() {
			if err := serve(); err != nil && ctx.Err() == nil {
				s.log.Warn("dns: server blocks on another port are no longer served", "error", err)
			}
		})
	}

	return &innerServer{inner, addr, func() {
		cancel()
		udp.Close()
		tcp.Close()
		inner.forwarder.Cancel()
		wg.Wait()
		inner.forwarder.Close()
	}}, nil
}

// listenOnLoopback opens a port of loopback that is free for both UDP and TCP.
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
		udp.Close()
		if attempt == maxAttempts {
			return nil, nil, err
		}
	}
}
