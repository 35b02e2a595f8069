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

// startSharedAcceptor listens on every address and begins to serve.
func (s *Server) startSharedAcceptor(ctx context.Context) (*acceptor, error) {
	plain, http, err := s.listenWithFallback(ctx, s.cfg.Ports.HTTP, s.cfg.ProxyServicePorts.HTTP)
	if err != nil {
		return nil, err
	}
	secure, https, err := s.listenWithFallback(ctx, s.cfg.Ports.HTTPS, s.cfg.ProxyServicePorts.HTTPS)
	if err != nil {
		closeAll(plain)
		return nil, err
	}
	a := newAcceptor(ctx, s, "", nil, plain, secure)
	a.ports = route.Ports{HTTP: http, HTTPS: https}
	return a, nil
}

// listenWithFallback opens a port on all addresses, and says which one it is. It also opens the port front, unless that is 0.
func (s *Server) listenWithFallback(ctx context.Context, port, front uint16) (all []net.Listener, at uint16, err error) {
	if s.cfg.Pod != nil {
		return s.listenOnAllAddrs(ctx, front, front)
	}

	all, at, err = s.listenOnAllAddrs(ctx, port, port)
	taken := s.cfg.SharedNetns && errors.Is(err, ErrPortInUse)
	switch {
	case taken && front == 0:
		return s.listenOnAllAddrs(ctx, port, 0)
	case taken:
		return s.listenOnAllAddrs(ctx, front, front)
	case err != nil || front == 0:
		return all, at, err
	}

	more, _, err := s.listenOnAllAddrs(ctx, front, front)
	if s.cfg.SharedNetns && errors.Is(err, ErrPortInUse) {
		s.cfg.Log.Warn("ingress: the Service in front does not lead to this node; free the port and restart minato",
			"error", err)
		return all, at, nil
	}

	if err != nil {
		closeAll(all)
		return nil, 0, err
	}
	return append(all, more...), at, nil
}

// listenOnAllAddrs listens in the place of a port at another one, the same on all addresses; 0 is one that is free.
func (s *Server) listenOnAllAddrs(ctx context.Context, port, at uint16) (all []net.Listener, _ uint16, err error) {
	for _, a := range s.cfg.Addrs {
		name := "ingress/" + s.cfg.Netns.String() + "/" + netip.AddrPortFrom(a, port).String()
		l, err := s.cfg.Sockets.Listener(name, func() (net.Listener, error) {
			return s.cfg.Netns.Listen(ctx, "tcp", netip.AddrPortFrom(a, at).String())
		})
		if err != nil {
			closeAll(all)
			if errors.Is(err, unix.EADDRINUSE) {
				return nil, 0, fmt.Errorf("%w: another program has %s; `ss -lntp 'sport = %d'` on the node names it: "+
					"stop it, or let it listen on addresses of its own only", ErrPortInUse, netip.AddrPortFrom(a, at), at)
			}
			return nil, 0, fmt.Errorf("listen on %s: %w", netip.AddrPortFrom(a, at), err)
		}

		at = netip.MustParseAddrPort(l.Addr().String()).Port()
		all = append(all, l)
	}
	return all, at, nil
}

func closeAll(listeners []net.Listener) {
	for _, l := range listeners {
		l.Close()
	}
}
