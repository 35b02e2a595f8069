// Package localhost serves NodePorts over TCP and UDP at 127.0.0.1 and ::1 of one node. (kube-proxy's iptables mode
// serves them at 127.0.0.1.) It opens a socket for each port, and forwards connections and datagrams to the node's own
// address.
//
// The kernel cannot do this by itself. A translated packet from 127.0.0.1 leaves the node only with route_localnet,
// which also lets the LAN reach programs that listen on the loopback interface (CVE-2020-8558). A packet from ::1 never
// leaves the node. (Kubernetes takes the same approach in KEP-6032.) nftables decides what happens to a forwarded
// connection, as for every connection of the node itself.
//
// A Server is an apply.Publisher: it opens a port after the port is programmed, and closes it before the port is
// removed. It does not support SCTP, or addresses that --nodeport-addresses excludes. TCP connections end with the
// process.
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
	Sockets *handover.Set // handed over to the next process; nil: none are
	Log     *slog.Logger
	// UDPIdleTimeout and Sessions limit the clients of UDP; see portforward.Config.
	UDPIdleTimeout time.Duration
	MaxUDPSessions int
}

// Server has the listeners of one node. Create it with New and start it with Run. Withdraw and Publish may be called
// before and during Run.
type Server struct {
	cfg          Config
	targetAddrs  atomic.Pointer[[]netip.Addr]   // see targets
	lastSnapshot atomic.Pointer[model.Snapshot] // published last
	forwarder    *portforward.Forwarder
	// portsClosed is closed when all ports are closed.
	portsClosed chan struct{}

	mu             sync.Mutex // guards all fields below
	closed         bool
	retryServices  map[model.ServiceName]bool // Services to check again even if unchanged: held ones, and those with errors
	listeners      map[listenAddr]listener
	addrsByService map[model.ServiceName][]listenAddr
}

// listenAddr is an address and port at which the node listens.
type listenAddr struct {
	netip.AddrPort
	protocol model.Protocol
}

func (a listenAddr) String() string { return a.AddrPort.String() + "/" + a.protocol.String() }

type listener struct {
	io.Closer
	service model.ServiceName
}

// New returns a server without open ports.
func New(cfg Config) *Server {
	s := &Server{
		cfg:            cfg,
		retryServices:  map[model.ServiceName]bool{},
		listeners:      map[listenAddr]listener{},
		addrsByService: map[model.ServiceName][]listenAddr{},
		portsClosed:    make(chan struct{}),
	}

	s.forwarder = portforward.New(portforward.Config{
		IdleTimeout: cfg.UDPIdleTimeout,
		MaxSessions: cfg.MaxUDPSessions,
		OnError: func(at net.Addr, err error) {
			cfg.Log.Warn("a connection to a NodePort at the loopback was not taken", "address", at, "error", err)
		},
	})
	return s
}

// Name names the component in the status.
func (s *Server) Name() string { return "localhost" }

// Run keeps the ports open until ctx ends. Then it closes them and ends all connections. If the next process has taken
// over the ports, existing connections get a minute to end by themselves.
func (s *Server) Run(ctx context.Context) error {
	<-ctx.Done()
	s.mu.Lock()
	s.closed = true
	for _, p := range s.listeners {
		p.Close()
	}
	s.mu.Unlock()
	close(s.portsClosed)
	s.forwarder.Shutdown(s.cfg.Sockets.HasSuccessor())
	return nil
}

// Closed returns a channel that is closed when Run has closed all ports. Before that, datagrams may still come to this
// process instead of the next one, and their answers would be lost.
func (s *Server) Closed() <-chan struct{} { return s.portsClosed }

// wantedAddrs returns the addresses at which the node should listen for a Service. svc is nil if the Service was deleted.
func wantedAddrs(svc *model.Service, n *model.Node) (at []listenAddr) {
	if svc == nil || n == nil {
		return nil
	}
	for _, f := range svc.Frontends {
		if local, ok := loopbackAddr(f); ok && n.ServesNodePortsAt(local.Addr()) {
			at = append(at, local)
		}
	}
	return at
}

// loopbackAddr returns the address at which a frontend is served here, if it is of a kind that can be.
func loopbackAddr(f model.Frontend) (at listenAddr, ok bool) {
	local := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	if f.Addr.Addr().Is6() {
		local = netip.IPv6Loopback()
	}
	return listenAddr{netip.AddrPortFrom(local, f.Addr.Port()), f.Protocol},
		f.Kind == model.NodePort && f.Protocol != model.SCTP
}

// servicesToCheck returns the Services to check: those that changed, those in again, and all of them if the node's addresses
// changed.
func (s *Server) servicesToCheck(next *model.Snapshot) map[model.ServiceName]bool {
	names := maps.Clone(s.retryServices)
	seen := s.lastSnapshot.Load()
	for _, c := range model.Diff(seen, next).Services {
		names[c.Name] = true
	}
	if seen == nil || !sameNodePortAddrs(seen.Node, next.Node) {
		for svc := range next.Services() {
			names[svc.Name] = true
		}
	}
	return names
}

func sameNodePortAddrs(a, b *model.Node) bool {
	return a == b || (a != nil && b != nil && slices.Equal(a.Addrs, b.Addrs) &&
		slices.Equal(a.NodePortRanges(), b.NodePortRanges()))
}

// Withdraw closes the ports that next no longer has.
func (s *Server) Withdraw(ctx context.Context, next *model.Snapshot) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := ctx.Err(); err != nil || s.closed {
		return err
	}
	for name := range s.servicesToCheck(next) {
		s.closeListenersExcept(name, wantedAddrs(next.Service(name), next.Node))
	}
	return nil
}

func (s *Server) closeListenersExcept(name model.ServiceName, keep []listenAddr) {
	left := slices.DeleteFunc(s.addrsByService[name], func(at listenAddr) bool {
		if slices.Contains(keep, at) {
			return false
		}
		s.listeners[at].Close()
		delete(s.listeners, at)
		return true
	})
	s.addrsByService[name] = left
	if len(left) == 0 {
		delete(s.addrsByService, name)
	}
}

// Publish opens the ports of next, except those of held Services. If some ports cannot be opened, it returns an error
// and opens all others.
func (s *Server) Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := ctx.Err(); err != nil || s.closed {
		return err
	}
	if seen := s.lastSnapshot.Load(); seen == nil || seen.Node != next.Node {
		own := s.findTargetAddrs(next.Node)
		s.targetAddrs.Store(&own)
	}

	names := s.servicesToCheck(next)
	s.lastSnapshot.Store(next)
	s.retryServices = map[model.ServiceName]bool{}
	var errs []error
	for _, name := range slices.SortedFunc(maps.Keys(names), model.ServiceName.Compare) {
		if held(name) {
			s.retryServices[name] = true
			continue
		}
		for _, at := range wantedAddrs(next.Service(name), next.Node) {
			if err := s.ensureListener(ctx, name, at); err != nil {
				s.retryServices[name] = true
				errs = append(errs,
					fmt.Errorf("the NodePort of Service %s is not answered at %s, but at the node's other addresses (%w): %w", name,
						at, apply.ErrWithdrawn, err))
			}
		}
	}
	return errors.Join(errs...)
}

// ensureListener listens at an address, unless it already does. It returns an error if another Service uses the address.
func (s *Server) ensureListener(ctx context.Context, name model.ServiceName, at listenAddr) error {
	if p, ok := s.listeners[at]; ok {
		if p.service != name {
			return fmt.Errorf("the Service %s has it", p.service)
		}
		return nil
	}

	open := s.listenTCP
	if at.protocol == model.UDP {
		open = s.listenUDP
	}

	c, err := open(ctx, &portDialer{server: s, service: name, addr: at})
	if err != nil {
		return err
	}

	s.listeners[at] = listener{c, name}
	s.addrsByService[name] = append(s.addrsByService[name], at)
	return nil
}

func (s *Server) listenTCP(ctx context.Context, to *portDialer) (io.Closer, error) {
	at := to.addr.AddrPort
	l, err := s.cfg.Sockets.Listener("localhost/"+s.cfg.Netns.String()+"/"+at.String(), func() (net.Listener, error) {
		return s.cfg.Netns.Listen(ctx, "tcp", at.String())
	})
	if err == nil {
		s.forwarder.ServeTCP(l, to.dial)
	}
	return l, err
}

func (s *Server) listenUDP(ctx context.Context, to *portDialer) (io.Closer, error) {
	at := to.addr.AddrPort
	name := "localhost/" + s.cfg.Netns.String() + "/" + at.String() + "/udp"
	c, err := s.cfg.Sockets.PacketConn(name, func() (net.PacketConn, error) {
		return s.cfg.Netns.ListenPacket(ctx, "udp", at.String())
	})
	if err != nil {
		return nil, err
	}
	return s.forwarder.ServeUDP(c, to.dial), nil
}
