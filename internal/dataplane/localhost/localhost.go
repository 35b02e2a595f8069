// Package localhost serves TCP and UDP NodePorts at 127.0.0.1 and ::1 of one node. (kube-proxy's iptables mode serves
// them at 127.0.0.1.) It opens a socket for each port, and forwards connections and datagrams to the node's own
// address. There, nftables handles them like any other connection that starts on the node.
//
// The kernel cannot do this by itself. A translated packet from 127.0.0.1 leaves the node only with route_localnet,
// which also lets the LAN reach processes that listen on the loopback interface (CVE-2020-8558). A packet from ::1
// never leaves the node. Kubernetes takes the same approach in KEP-6032.
//
// Server implements apply.Publisher: it opens a port after the port is programmed, and closes it before the port is
// removed. It does not support SCTP, or addresses that --nodeport-addresses excludes. TCP connections do not survive
// the exit of this process.
package localhost

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/apply"
	"minato/internal/model"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/portforward"
)

// Config configures a Server.
type Config struct {
	Netns   netns.NS
	Sockets *handover.Set // passes the listening sockets on to the next process; may be nil
	Log     *slog.Logger
	// UDPIdleTimeout and MaxUDPSessions limit the sessions of UDP clients; see portforward.Config.
	UDPIdleTimeout time.Duration
	MaxUDPSessions int
}

// Server manages the loopback listeners of one node. Create it with New and start it with Run. Withdraw and Publish may
// be called before and during Run.
type Server struct {
	cfg             Config
	forwardingAddrs atomic.Pointer[[]netip.Addr]   // node addresses to forward to; see findForwardingAddrs
	lastSnapshot    atomic.Pointer[model.Snapshot] // passed to the last Publish
	forwarder       *portforward.Forwarder
	portsClosed     chan struct{} // closed once Run has closed all ports

	mu             sync.Mutex // guards all fields below
	closed         bool
	retryServices  map[model.ServiceName]bool // Services that were held back or failed; checked again even if unchanged
	listeners      map[listenAddr]listener
	addrsByService map[model.ServiceName][]listenAddr
}

// listenAddr is a loopback address, port and protocol on which the node listens.
type listenAddr struct {
	netip.AddrPort
	protocol model.Protocol
}

func (a listenAddr) String() string { return a.AddrPort.String() + "/" + a.protocol.String() }

// listener is an open TCP or UDP socket, and the Service that it belongs to.
type listener struct {
	io.Closer
	service model.ServiceName
}

// New returns a Server without open ports.
func New(cfg Config) *Server {
	forwarder := portforward.New(portforward.Config{
		IdleTimeout: cfg.UDPIdleTimeout,
		MaxSessions: cfg.MaxUDPSessions,
		OnError: func(addr net.Addr, err error) {
			cfg.Log.Warn("a connection to a NodePort at the loopback was not taken", "address", addr, "error", err)
		},
	})

	return &Server{
		cfg:            cfg,
		forwarder:      forwarder,
		portsClosed:    make(chan struct{}),
		retryServices:  map[model.ServiceName]bool{},
		listeners:      map[listenAddr]listener{},
		addrsByService: map[model.ServiceName][]listenAddr{},
	}
}

// Name returns the name of this component in status reports.
func (s *Server) Name() string { return "localhost" }

// Run blocks until ctx is canceled, and then closes all ports and connections. If the next process has taken over the
// ports, existing connections get a minute to finish.
func (s *Server) Run(ctx context.Context) error {
	<-ctx.Done()

	s.mu.Lock()
	s.closed = true
	for _, l := range s.listeners {
		l.Close()
	}
	s.mu.Unlock()
	close(s.portsClosed)

	s.forwarder.Shutdown(s.cfg.Sockets.HasSuccessor())
	return nil
}

// Closed returns a channel that is closed once Run has closed all ports. Until then, datagrams may still reach this
// process instead of the next one, and their replies would be lost.
func (s *Server) Closed() <-chan struct{} { return s.portsClosed }

// wantedAddrs returns the addresses on which the node should listen for a Service. svc is nil if it was deleted.
func wantedAddrs(svc *model.Service, node *model.Node) []listenAddr {
	if svc == nil || node == nil {
		return nil
	}

	var addrs []listenAddr
	for _, f := range svc.Frontends {
		if addr, ok := loopbackAddr(f); ok && node.ServesNodePortsAt(addr.Addr()) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// loopbackAddr returns the loopback address for a frontend. ok is false unless the frontend is a TCP or UDP NodePort.
func loopbackAddr(f model.Frontend) (addr listenAddr, ok bool) {
	loopback := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	if f.Addr.Addr().Is6() {
		loopback = netip.IPv6Loopback()
	}

	addr = listenAddr{AddrPort: netip.AddrPortFrom(loopback, f.Addr.Port()), protocol: f.Protocol}
	return addr, f.Kind == model.NodePort && f.Protocol != model.SCTP
}

// servicesToCheck returns the Services that have changed or must be retried. If the node's addresses have changed, it
// returns all Services.
func (s *Server) servicesToCheck(next *model.Snapshot) map[model.ServiceName]bool {
	names := maps.Clone(s.retryServices)
	last := s.lastSnapshot.Load()
	for _, change := range model.Diff(last, next).Services {
		names[change.Name] = true
	}

	if last == nil || !sameNodePortAddrs(last.Node, next.Node) {
		for svc := range next.Services() {
			names[svc.Name] = true
		}
	}
	return names
}

// sameNodePortAddrs reports whether two nodes have the same addresses and NodePort ranges. Either may be nil.
func sameNodePortAddrs(a, b *model.Node) bool {
	if a == b {
		return true
	}
	if a == nil || b == nil {
		return false
	}
	return slices.Equal(a.Addrs, b.Addrs) && slices.Equal(a.NodePortRanges(), b.NodePortRanges())
}

// Withdraw closes the ports that are not in next.
func (s *Server) Withdraw(ctx context.Context, next *model.Snapshot) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := ctx.Err(); err != nil || s.closed {
		return err
	}

	for name := range s.servicesToCheck(next) {
		keep := wantedAddrs(next.Service(name), next.Node)
		s.closeListenersExcept(name, keep)
	}
	return nil
}

// closeListenersExcept closes the listeners of a Service whose addresses are not in keep. s.mu must be held.
func (s *Server) closeListenersExcept(name model.ServiceName, keep []listenAddr) {
	remaining := s.addrsByService[name][:0]
	for _, addr := range s.addrsByService[name] {
		if slices.Contains(keep, addr) {
			remaining = append(remaining, addr)
			continue
		}
		s.listeners[addr].Close()
		delete(s.listeners, addr)
	}

	if len(remaining) == 0 {
		delete(s.addrsByService, name)
	} else {
		s.addrsByService[name] = remaining
	}
}

// Publish opens the loopback NodePorts of the Services in next. A Service for which held returns true gets no new
// ports until a later call. If some ports cannot be opened, Publish still opens all others, and returns an error.
func (s *Server) Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := ctx.Err(); err != nil || s.closed {
		return err
	}

	// If the node has changed, find out again to which of its addresses connections are forwarded.
	if last := s.lastSnapshot.Load(); last == nil || last.Node != next.Node {
		targets := s.findForwardingAddrs(next.Node)
		s.forwardingAddrs.Store(&targets)
	}

	names := s.servicesToCheck(next)
	s.lastSnapshot.Store(next)
	s.retryServices = map[model.ServiceName]bool{}

	var errs []error
	for _, name := range slices.SortedFunc(maps.Keys(names), model.ServiceName.Compare) {
		isHeld := held(name)
		if isHeld {
			s.retryServices[name] = true
		}

		for _, addr := range wantedAddrs(next.Service(name), next.Node) {
			// A held Service keeps the rules of the previous process, so it must keep that process's ports too.
			if isHeld && !s.cfg.Sockets.HasInherited(s.socketName(addr)) {
				continue
			}
			if err := s.ensureListener(ctx, name, addr); err != nil {
				s.retryServices[name] = true
				errs = append(errs, fmt.Errorf(
					"the NodePort of Service %s is not answered at %s, but at the node's other addresses (%w): %w",
					name, addr, apply.ErrWithdrawn, err))
			}
		}
	}
	return errors.Join(errs...)
}

// ensureListener listens on addr for a Service, unless it already does. It returns an error if another Service uses the
// address. s.mu must be held.
func (s *Server) ensureListener(ctx context.Context, name model.ServiceName, addr listenAddr) error {
	if existing, ok := s.listeners[addr]; ok {
		if existing.service != name {
			return fmt.Errorf("the Service %s has it", existing.service)
		}
		return nil
	}

	listen := s.listenTCP
	if addr.protocol == model.UDP {
		listen = s.listenUDP
	}
	socket, err := listen(ctx, &portDialer{server: s, service: name, addr: addr})
	if err != nil {
		return err
	}

	s.listeners[addr] = listener{Closer: socket, service: name}
	s.addrsByService[name] = append(s.addrsByService[name], addr)
	return nil
}

// socketName returns the name under which a socket is handed over.
func (s *Server) socketName(addr listenAddr) string {
	name := "localhost/" + s.cfg.Netns.String() + "/" + addr.AddrPort.String()
	if addr.protocol == model.UDP {
		name += "/udp"
	}
	return name
}

// listenTCP opens or inherits the TCP socket for dialer's address, and forwards its connections through dialer.
func (s *Server) listenTCP(ctx context.Context, dialer *portDialer) (io.Closer, error) {
	addr := dialer.addr.AddrPort.String()
	l, err := s.cfg.Sockets.Listener(s.socketName(dialer.addr), func() (net.Listener, error) {
		return s.cfg.Netns.Listen(ctx, "tcp", addr)
	})
	if err != nil {
		return nil, err
	}

	s.forwarder.ServeTCP(l, dialer.dial)
	return l, nil
}

// listenUDP opens or inherits the UDP socket for dialer's address, and forwards its datagrams through dialer.
func (s *Server) listenUDP(ctx context.Context, dialer *portDialer) (io.Closer, error) {
	addr := dialer.addr.AddrPort.String()
	conn, err := s.cfg.Sockets.PacketConn(s.socketName(dialer.addr), func() (net.PacketConn, error) {
		return s.cfg.Netns.ListenPacket(ctx, "udp", addr)
	})
	if err != nil {
		return nil, err
	}

	return s.forwarder.ServeUDP(conn, dialer.dial), nil
}
