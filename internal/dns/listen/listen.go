// Package listen opens the sockets of a node's DNS server.
//
//	listen.go     opens the sockets, or inherits them from the old process
//	addr.go       adds the server's addresses to the loopback interface
//	redirect.go   redirects a port that another process uses to a free port
//	reconcile.go  restores the addresses and redirects when another process removes them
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

// ErrPortInUse means that another process is listening on the port at one of the addresses.
var ErrPortInUse = errors.New("port in use")

// udpReadBufferSize is the requested receive buffer of each UDP socket, to absorb bursts. The kernel may grant less.
const udpReadBufferSize = 1 << 20

// Config describes the sockets to open. Only Addrs and Port are required.
type Config struct {
	Netns             netns.NS
	Addrs             []netip.Addr // Open adds them to the loopback interface, unless AddrsExist is set
	Port              uint16       // DNS port, for both UDP and TCP
	MetricsPort       uint16       // TCP port for metrics; 0 disables it
	UDPSocketsPerAddr int          // number of UDP sockets that share the port of each address

	// AddrsExist means that the host already has the addresses. Open then leaves them alone, and fails if another process
	// uses the port.
	AddrsExist bool
	// SharedNetns means that other processes in the network namespace may need the ports, now or later. Open then listens
	// on free ports, and redirects the configured ports to them.
	SharedNetns bool
	Handover    *handover.Set // passes sockets from the old process to the new one
	Log         *slog.Logger
}

// Sockets holds the open sockets of a DNS server, and tracks the addresses and redirects that were set up for them.
type Sockets struct {
	UDP       []*net.UDPConn
	TCP       []net.Listener
	Metrics   []net.Listener
	Inherited bool // the sockets come from the old process, which still reads from them

	cfg        Config
	addedAddrs []netip.Addr
	redirects  []redirect
}

// Open adds the addresses to the loopback interface and opens all sockets, or inherits them from the old process. A
// failure to open the metrics port is only logged, because DNS works without it.
func Open(ctx context.Context, cfg Config) (*Sockets, error) {
	s := &Sockets{cfg: cfg}
	if err := s.openAll(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Sockets) openAll(ctx context.Context) (err error) {
	if !s.cfg.AddrsExist {
		s.addedAddrs, err = addAddrs(s.cfg.Netns, s.cfg.Addrs)
		if err != nil {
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

// StopReading stops receiving queries and connections. Queries that were already read can still be answered.
func (s *Sockets) StopReading() {
	for _, c := range s.UDP {
		c.SetReadDeadline(time.Unix(1, 0))
	}
	for _, l := range s.TCP {
		l.Close()
	}
}

// Close closes all sockets. It also removes the addresses and redirects that Open added, unless a successor process
// still needs them.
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

// openDNS opens the TCP listener and the UDP sockets for one address.
func (s *Sockets) openDNS(ctx context.Context, addr netip.AddrPort) error {
	listener, err := s.listenTCP(ctx, addr)
	if err != nil {
		return explainPortInUse(addr, "TCP", err)
	}
	s.TCP = append(s.TCP, listener)

	return s.openUDPSockets(ctx, addr)
}

// openUDPSockets opens the UDP sockets that share the port of one address, or inherits them from the old process.
func (s *Sockets) openUDPSockets(ctx context.Context, addr netip.AddrPort) error {
	bound := addr // changes if the first socket falls back to a free port
	for i := range s.cfg.UDPSocketsPerAddr {
		// Inherit the socket with this name from the old process. If there is none, the callback opens a new one.
		name := fmt.Sprintf("dns/%s/udp/%s/%d", s.cfg.Netns, addr, i)
		inherited := true
		packetConn, err := s.cfg.Handover.PacketConn(name, func() (net.PacketConn, error) {
			inherited = false
			if i > 0 {
				return s.cfg.Netns.ListenPacketShared(ctx, "udp", bound.String())
			}
			return listenWithFallback(addr, s.cfg, func(addr netip.AddrPort) (net.PacketConn, error) {
				return s.listenFirstUDP(ctx, addr)
			})
		})
		if err != nil {
			return explainPortInUse(addr, "UDP", err)
		}

		conn := packetConn.(*net.UDPConn)
		s.UDP = append(s.UDP, conn)
		s.Inherited = s.Inherited || inherited
		// If the first socket fell back to a free port, bind the others to that port too, and redirect the DNS port to it.
		if i == 0 {
			port := conn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
			bound = netip.AddrPortFrom(addr.Addr(), port)
			s.recordRedirect(addr, unix.IPPROTO_UDP, bound)
		}

		if err := conn.SetReadBuffer(udpReadBufferSize); err != nil {
			return fmt.Errorf("set the size of the receive buffer: %w", err)
		}
		if addr.Addr().Is4() {
			if err := disableFragmentation(conn); err != nil {
				return fmt.Errorf("turn off fragmentation: %w", err)
			}
		}
	}
	return nil
}

// listenTCP opens a TCP listener, or inherits it from the old process.
func (s *Sockets) listenTCP(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	listen := func(addr netip.AddrPort) (net.Listener, error) {
		return s.cfg.Netns.Listen(ctx, "tcp", addr.String())
	}

	name := "dns/" + s.cfg.Netns.String() + "/tcp/" + addr.String()
	listener, err := s.cfg.Handover.Listener(name, func() (net.Listener, error) {
		return listenWithFallback(addr, s.cfg, listen)
	})
	if err != nil {
		return nil, err
	}

	s.recordRedirect(addr, unix.IPPROTO_TCP, listener.Addr().(*net.TCPAddr).AddrPort())
	return listener, nil
}

// listenFirstUDP opens the first of several SO_REUSEPORT sockets on a port. Such a bind would succeed even if another
// root process already uses the port. To detect that conflict, it first does a test bind without SO_REUSEPORT.
func (s *Sockets) listenFirstUDP(ctx context.Context, addr netip.AddrPort) (net.PacketConn, error) {
	probe, err := s.cfg.Netns.ListenPacket(ctx, "udp", addr.String())
	if err != nil {
		return nil, err
	}
	probe.Close()

	return s.cfg.Netns.ListenPacketShared(ctx, "udp", addr.String())
}

// disableFragmentation prevents IPv4 replies from being fragmented (RFC 9715). Fragments can be spoofed, and every
// reply fits the MTU of common links. The kernel then also ignores reports of a smaller path MTU, and need not generate
// IP IDs.
//
// IPv6 needs none of this, because its routers never fragment and every reply fits its minimum MTU.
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

// explainPortInUse converts EADDRINUSE to an ErrPortInUse that tells the user what to do. It returns other errors
// unchanged.
func explainPortInUse(addr netip.AddrPort, protocol string, err error) error {
	if errors.Is(err, unix.EADDRINUSE) {
		return fmt.Errorf(
			"%w: another program has %s %s; stop it, or let it listen on other addresses (`ss -lnp 'sport = %d'` names it)",
			ErrPortInUse, protocol, addr, addr.Port())
	}
	return err
}
