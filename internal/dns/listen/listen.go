// Package listen opens the sockets of a node's DNS server.
//
//	listen.go    opens the sockets, or takes them over from an old process
//	addr.go      adds the server's addresses to lo
//	redirect.go  redirects the usual port to another one where another program has it
//	reconcile.go      restores the addresses and redirects when another program removes them
package listen

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
)

// ErrPortInUse means that another program has the port on one of the addresses.
var ErrPortInUse = errors.New("port in use")

// Config says where to listen. Everything but Addrs and Port can be empty.
type Config struct {
	Netns             netns.NS
	Addrs             []netip.Addr // Open adds them to lo, unless Own is set
	Port              uint16       // over UDP and TCP
	MetricsPort       uint16       // another port over TCP; 0: none
	UDPSocketsPerAddr int          // over UDP, for each address; they share the port

	// AddrsExist says that the machine already has the addresses. Open does not touch them then, and fails if another
	// program has the port.
	AddrsExist bool
	// SharedNetns says that other programs may want the ports in the namespace, now or later. Open then listens on free
	// ports, to which the usual ones are redirected.
	SharedNetns bool
	Handover    *handover.Set // passes sockets between an old and a new process
	Log         *slog.Logger
}

// Sockets are open sockets.
type Sockets struct {
	UDP       []*net.UDPConn
	TCP       []net.Listener
	Metrics   []net.Listener
	Inherited bool // an old process reads from them too

	cfg        Config
	addedAddrs []netip.Addr
	redirects  []redirect
}

// Open adds the addresses to lo and opens all sockets, or takes them over from an old process. If the port for metrics
// cannot be opened, this is only logged, because DNS works without it.
func Open(ctx context.Context, cfg Config) (*Sockets, error) {
	s := &Sockets{cfg: cfg}
	if err := s.openAll(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Sockets) openAll(ctx context.Context) (err error) {
	if !s.cfg.AddrsExist {
		if s.addedAddrs, err = addAddrs(s.cfg.Netns, s.cfg.Addrs); err != nil {
			return err
		}
	}

	for _, addr := range s.cfg.Addrs {
		if err := s.openDNS(ctx, netip.AddrPortFrom(addr, s.cfg.Port)); err != nil {
			return fmt.Errorf("listen for DNS in the namespace of node %s: %w", s.cfg.Netns, err)
		}
		if s.cfg.MetricsPort == 0 {
			continue
		}
		metricsAddr := netip.AddrPortFrom(addr, s.cfg.MetricsPort)
		l, err := s.listenTCP(ctx, metricsAddr)
		if err != nil {
			s.cfg.Log.Warn("dns: no metrics", "address", metricsAddr, "error", err)
			continue
		}
		s.Metrics = append(s.Metrics, l)
	}
	return s.installRedirects()
}

// StopReading makes the server read no more questions. It can still answer those that it has read.
func (s *Sockets) StopReading() {
	for _, c := range s.UDP {
		c.SetReadDeadline(time.Unix(1, 0))
	}
	for _, l := range s.TCP {
		l.Close()
	}
}

// Close closes all sockets. Unless a successor uses them, it also removes the addresses and redirects that Open has
// added.
func (s *Sockets) Close() error {
	for _, c := range s.UDP {
		c.Close()
	}

	for _, l := range slices.Concat(s.Metrics, s.TCP) {
		l.Close()
	}

	if s.cfg.Handover.HasSuccessor() {
		return nil
	}

	var err error
	if len(s.redirects) > 0 {
		err = setRedirects(s.cfg.Netns, nil)
	}
	return errors.Join(err, removeAddrs(s.cfg.Netns, s.addedAddrs))
}

// openDNS opens the sockets of one address.
func (s *Sockets) openDNS(ctx context.Context, addr netip.AddrPort) error {
	l, err := s.listenTCP(ctx, addr)
	if err != nil {
		return explainPortInUse(addr, "TCP", err)
	}

	s.TCP = append(s.TCP, l)
	here := addr // where the first socket is, and so all that share its port
	for i := range s.cfg.UDPSocketsPerAddr {
		name := fmt.Sprintf("dns/%s/udp/%s/%d", s.cfg.Netns, addr, i)
		inherited := true
		c, err := s.cfg.Handover.PacketConn(name, func() (net.PacketConn, error) {
			inherited = false
			if i > 0 {
				return s.listenUDP(ctx, here, false)
			}
			return listenWithFallback(addr, s.cfg,
				func(addr netip.AddrPort) (net.PacketConn, error) { return s.listenUDP(ctx, addr, true) })
		})
		if err != nil {
			return explainPortInUse(addr, "UDP", err)
		}

		u := c.(*net.UDPConn)
		s.UDP = append(s.UDP, u)
		s.Inherited = s.Inherited || inherited
		if i == 0 {
			here = netip.AddrPortFrom(addr.Addr(), u.LocalAddr().(*net.UDPAddr).AddrPort().Port())
			s.recordRedirect(addr, unix.IPPROTO_UDP, here)
		}
		if err := u.SetReadBuffer(1 << 20); err != nil { // room for bursts; the kernel may give less
			return fmt.Errorf("set the size of the receive buffer: %w", err)
		}

		if addr.Addr().Is4() {
			if err := disableFragmentation(u); err != nil {
				return fmt.Errorf("turn off fragmentation: %w", err)
			}
		}
	}
	return nil
}

// listenTCP opens a TCP port, or takes it over from an old process.
func (s *Sockets) listenTCP(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	l, err := s.cfg.Handover.Listener("dns/"+s.cfg.Netns.String()+"/tcp/"+addr.String(), func() (net.Listener, error) {
		return listenWithFallback(addr, s.cfg, func(addr netip.AddrPort) (net.Listener, error) {
			return s.cfg.Netns.Listen(ctx, "tcp", addr.String())
		})
	})
	if err == nil {
		s.recordRedirect(addr, unix.IPPROTO_TCP, l.Addr().(*net.TCPAddr).AddrPort())
	}
	return l, err
}

// listenUDP opens one of the sockets that share the port by SO_REUSEPORT. Another program of root could share it too
// without notice, so the first call opens the port without that option, which fails if the port is in use.
func (s *Sockets) listenUDP(ctx context.Context, addr netip.AddrPort, first bool) (net.PacketConn, error) {
	if first {
		probe, err := s.cfg.Netns.ListenPacket(ctx, "udp", addr.String())
		if err != nil {
			return nil, err
		}
		probe.Close()
	}
	return s.cfg.Netns.ListenPacketShared(ctx, "udp", addr.String())
}

// disableFragmentation forbids the fragmentation of replies (RFC 9715), because fragments can be forged, and no reply is too
// long for a usual link. The kernel ignores reports of a smaller MTU, and need not find an IP id. IPv6 needs none of
// this: routers never fragment, and no reply is longer than the smallest MTU.
func disableFragmentation(c *net.UDPConn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
	})
	return errors.Join(controlErr, err)
}

// explainPortInUse explains the error of a port that is in use.
func explainPortInUse(addr netip.AddrPort, protocol string, err error) error {
	if errors.Is(err, unix.EADDRINUSE) {
		return fmt.Errorf(
			"%w: another program has %s %s; stop it, or let it listen on other addresses (`ss -lnp 'sport = %d'` names it)",
			ErrPortInUse, protocol, addr, addr.Port())
	}
	return err
}
