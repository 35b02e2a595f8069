package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/route"
)

// startSharedAcceptor opens the HTTP and HTTPS ports of the shared Ingress address, and starts serving them.
func (s *Server) startSharedAcceptor(ctx context.Context) (*acceptor, error) {
	plainListeners, httpPort, err := s.listenWithFallback(ctx, s.cfg.Ports.HTTP, s.cfg.ProxyServicePorts.HTTP)
	if err != nil {
		return nil, err
	}

	tlsListeners, httpsPort, err := s.listenWithFallback(ctx, s.cfg.Ports.HTTPS, s.cfg.ProxyServicePorts.HTTPS)
	if err != nil {
		closeAll(plainListeners)
		return nil, err
	}

	a := newAcceptor(ctx, s, "", nil, plainListeners, tlsListeners)
	a.sharedPorts = route.Ports{HTTP: httpPort, HTTPS: httpsPort}
	return a, nil
}

// listenWithFallback listens on port, and also on servicePort unless that is 0. If port is in use and SharedNetns is
// set, it falls back to another port. It returns the listeners, and port or the port that replaced it.
func (s *Server) listenWithFallback(ctx context.Context, port, servicePort uint16) ([]net.Listener, uint16, error) {
	// A pod gets its traffic only on the port that the proxy's Service targets.
	if s.cfg.Pod != nil {
		return s.listenOnAllAddrs(ctx, servicePort, servicePort)
	}

	// If another process has the usual port, use servicePort instead, or else any free port.
	listeners, boundPort, err := s.listenOnAllAddrs(ctx, port, port)
	if s.cfg.SharedNetns && errors.Is(err, ErrPortInUse) {
		if servicePort == 0 {
			return s.listenOnAllAddrs(ctx, port, 0)
		}
		return s.listenOnAllAddrs(ctx, servicePort, servicePort)
	}
	if err != nil || servicePort == 0 {
		return listeners, boundPort, err
	}

	// The main port is open. In a shared network namespace, carry on even if servicePort is taken.
	serviceListeners, _, err := s.listenOnAllAddrs(ctx, servicePort, servicePort)
	if s.cfg.SharedNetns && errors.Is(err, ErrPortInUse) {
		s.cfg.Log.Warn("ingress: the Service in front does not lead to this node; free the port and restart minato",
			"error", err)
		return listeners, boundPort, nil
	}
	if err != nil {
		closeAll(listeners)
		return nil, 0, err
	}
	return append(listeners, serviceListeners...), boundPort, nil
}

// listenOnAllAddrs listens on the same port on every address, and returns that port. If port is 0, it picks a free one.
//
// It reuses the sockets that the previous process has handed over. These are looked up by nominalPort, the configured
// port, because a port that was picked at random differs between processes.
func (s *Server) listenOnAllAddrs(ctx context.Context, nominalPort, port uint16) ([]net.Listener, uint16, error) {
	var listeners []net.Listener
	for _, ip := range s.cfg.Addrs {
		addr := netip.AddrPortFrom(ip, port)
		name := "ingress/" + s.cfg.Netns.String() + "/" + netip.AddrPortFrom(ip, nominalPort).String()
		listener, err := s.cfg.HandoverSockets.Listener(name, func() (net.Listener, error) {
			return s.cfg.Netns.Listen(ctx, "tcp", addr.String())
		})
		if err != nil {
			closeAll(listeners)
			if errors.Is(err, unix.EADDRINUSE) {
				return nil, 0, fmt.Errorf("%w: another program has %s; `ss -lntp 'sport = %d'` on the node names it: "+
					"stop it, or let it listen on addresses of its own only", ErrPortInUse, addr, port)
			}
			return nil, 0, fmt.Errorf("listen on %s: %w", addr, err)
		}

		// If the kernel has picked the port, use the same one for the remaining addresses.
		port = netip.MustParseAddrPort(listener.Addr().String()).Port()
		listeners = append(listeners, listener)
	}
	return listeners, port, nil
}

func closeAll(listeners []net.Listener) {
	for _, l := range listeners {
		l.Close()
	}
}
