package stream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"minato/internal/proxy/tunnel"
	"minato/internal/proxy/wire"
	"minato/internal/sys/connlimit"
)

// listenTCP listens on addr, or takes over the listener with this name from the previous process, and serves its
// connections in the background.
func (s *Server) listenTCP(p *port, name, addr string) (io.Closer, error) {
	l, err := s.cfg.HandoverSockets.Listener(name, func() (net.Listener, error) {
		return s.cfg.Netns.Listen(s.ctx, "tcp", addr)
	})
	if err != nil {
		return nil, err
	}

	s.wg.Go(func() {
		for {
			c, err := l.Accept()
			switch {
			case err == nil:
				s.wg.Go(func() { s.serveTCP(p, c) })
			case errors.Is(err, net.ErrClosed):
				return
			default: // such as too many open files
				time.Sleep(10 * time.Millisecond)
			}
		}
	})
	return l, nil
}

var errClientDenied = errors.New("the client may not use this port")

func (s *Server) serveTCP(p *port, socket net.Conn) {
	defer socket.Close()
	stopWatching := context.AfterFunc(s.ctx, func() { socket.Close() })
	defer stopWatching()

	peer := tcpAddrPort(socket.RemoteAddr())
	if err := s.forwardTCP(p, socket, peer); err != nil {
		s.logForwardError(p, peer, err)
	}
}

// forwardTCP admits a client, connects to a backend, and copies data in both directions until the connection ends.
func (s *Server) forwardTCP(p *port, client net.Conn, peer netip.AddrPort) error {
	stream := p.stream.Load()
	if !s.cfg.Admit(stream.Class, peer.Addr(), client) {
		return errClientDenied
	}

	// A load balancer sends its client's address in a PROXY protocol header. Use it only if the peer is trusted.
	if stream.AcceptProxyProtocol {
		rest, proxiedClient, err := s.cfg.ReadProxyHeader(client, stream.Class)
		if err != nil {
			return err
		}
		client = rest
		if proxiedClient.IsValid() && stream.TrustsProxyHeader(peer.Addr()) {
			peer = normalizeAddr(proxiedClient)
		}
	}

	// Charge the connection to the shared budget. It needs no extra memory.
	holder := connlimit.ClaimOwner{Client: peer.Addr(), Namespace: stream.Service.Namespace, Host: p.streamName}
	claim, ok := s.cfg.Budget.Acquire(holder, 0)
	if !ok {
		return connlimit.ErrBudgetExhausted
	}
	defer claim.Release()

	backend, err := s.cfg.Budget.Dial(nil, func() (net.Conn, error) { return s.dialBackend(p, stream) })
	if err != nil {
		return err
	}
	defer backend.Close()

	// Tell the backend the client's address, and the public port instead of the target port.
	if stream.SendProxyProtocol {
		local := netip.AddrPortFrom(tcpAddrPort(client.LocalAddr()).Addr(), stream.Port)
		if _, err := io.WriteString(backend, formatProxyHeader(peer, local)); err != nil {
			return err
		}
	}

	ctx, abort := context.WithCancel(s.ctx)
	defer abort()
	tracked := s.cfg.Tunnels.Add(p.route(), tunnel.Opaque, backend, abort, nil)
	defer s.cfg.Tunnels.Remove(tracked)

	if !p.isDeleted.Load() { // the port may have been removed during the dial
		copyUntilIdle(ctx, client, tracked, stream.Class.StreamSettings.IdleTimeout)
	}
	return nil
}

func tcpAddrPort(a net.Addr) netip.AddrPort { return normalizeAddr(a.(*net.TCPAddr).AddrPort()) }

// formatProxyHeader returns a PROXY protocol v1 header. Both addresses must have the same IP family, so the destination
// is converted to that of the source.
func formatProxyHeader(from, to netip.AddrPort) string {
	family := "TCP6"
	local := netip.AddrFrom16(to.Addr().As16())
	if from.Addr().Is4() {
		family = "TCP4"
		local = to.Addr()
		if !local.Is4() {
			local = netip.IPv4Unspecified()
		}
	}
	return fmt.Sprintf("PROXY %s %s %s %d %d\r\n", family, from.Addr(), local, from.Port(), to.Port())
}

// copyUntilIdle copies data in both directions until both are closed, neither has moved data for idleTimeout, or ctx
// ends. It forwards a half-close, so that the other side can still respond.
func copyUntilIdle(ctx context.Context, client, backend net.Conn, idleTimeout time.Duration) {
	abort := func() {
		client.Close()
		backend.Close()
	}
	stopWatching := context.AfterFunc(ctx, abort)
	defer stopWatching()

	timer := time.AfterFunc(idleTimeout, abort)
	defer timer.Stop()

	// forward copies one direction. Both directions reset the same timer, so data in either keeps the connection open.
	forward := func(to, from net.Conn) {
		buf := make([]byte, 16<<10)
		for {
			n, err := from.Read(buf)
			if n > 0 {
				timer.Reset(idleTimeout)
				if _, err := to.Write(buf[:n]); err != nil {
					return // the other direction sees the error too, after forwarding the data sent before it
				}
			}

			if err == io.EOF {
				_ = wire.CloseWrite(to) // an error means that the connection is already closed
				return
			}
			if err != nil {
				abort()
				return
			}
		}
	}

	var upload sync.WaitGroup
	upload.Go(func() { forward(backend, client) })
	forward(client, backend)
	upload.Wait()
}
