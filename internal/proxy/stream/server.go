// Package stream proxies the TCP and UDP ports configured in the tcp-services and udp-services ConfigMaps. It forwards
// connections and datagrams unchanged, and parses nothing but the PROXY protocol.
//
// A socket stays open as long as its IngressClass has the port. Each new connection uses the latest route.Stream, and
// established ones continue until the port is removed, or drain.Timers closes them.
//
//	server.go  opens and closes the ports, and chooses backends
//	tcp.go     forwards connections
//	udp.go     forwards datagrams, in a bounded number of sessions
package stream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/tunnel"
	"minato/internal/route"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// Config configures a Server. All fields except HandoverSockets are required.
type Config struct {
	Netns           netns.NS
	HandoverSockets *handover.Set
	Addrs           []netip.Addr
	Budget          *connlimit.Budget
	Tunnels         *tunnel.Set
	Dial            func(context.Context, model.ServiceName, model.BackendKey) (net.Conn, error)
	ConnectTimeout  time.Duration // how long a backend may take to accept a connection
	// TargetPort returns the port to listen on for a stream, or 0 if none is available.
	TargetPort func(*route.Stream) uint16
	// Admit reports whether a peer may use the streams of a class. socket is nil for UDP.
	Admit func(class *model.ProxyConfig, peer netip.Addr, socket net.Conn) bool
	// ReadProxyHeader reads the PROXY protocol header. It returns the connection positioned after the header, and the
	// client address if the header has one.
	ReadProxyHeader func(net.Conn, *model.ProxyConfig) (rest net.Conn, client netip.AddrPort, err error)
	// ResolveExternalName returns the addresses of an ExternalName Service.
	ResolveExternalName func(context.Context, route.ExternalAddr, model.Protocol) ([]netip.AddrPort, error)
	OnChange            func() // called when Problems has changed; must not block
	Log                 *slog.Logger
}

// Server serves the TCP and UDP ports of all classes. Create it with New, and call Run once.
type Server struct {
	cfg          Config
	ctx          context.Context // lifetime of all connections and sessions
	cancel       context.CancelFunc
	wg           sync.WaitGroup
	sessions     sessionTable
	listenFailed wake.Signal // notified when a port could not be opened

	mu      sync.Mutex // guards all below
	streams []*route.Stream
	ports   map[portKey]*port
	stopped bool
}

// portKey identifies the sockets of a port. It includes the IngressClass, so that a port that moves to another class
// gets new sockets. Otherwise, clients still queued in the old sockets would reach the new class's backends.
type portKey struct {
	class, streamName string
	targetPort        uint16
}

// route returns the name under which the port's connections are tracked. It stays the same if the target port changes.
func (k portKey) route() model.ObjectRef {
	return model.ObjectRef{Kind: "Stream", ObjectName: model.ObjectName{Namespace: k.class, Name: k.streamName}}
}

type port struct {
	portKey
	stream      atomic.Pointer[route.Stream]
	nextBackend atomic.Uint32 // round-robin counter
	isDeleted   atomic.Bool   // the class no longer has the port
	sockets     []io.Closer   // nil while the port could not be opened
	problem     string
}

// New returns a Server without ports.
func New(cfg Config) *Server {
	s := &Server{
		cfg:          cfg,
		listenFailed: wake.New(),
		sessions:     sessionTable{maxSessions: min(maxSessions, cfg.Budget.SpareFiles)},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Apply opens and closes ports to match the plan. It has tried to open every port by the time it returns.
func (s *Server) Apply(plan *route.Plan) {
	s.mu.Lock()
	defer s.mu.Unlock()

	streams := plan.Streams(s.streams)
	if s.stopped || slices.Equal(streams, s.streams) {
		return
	}

	// Move the ports that are still wanted from s.ports to next. Those left in s.ports are then closed.
	next := map[portKey]*port{}
	keptRoutes := map[model.ObjectRef]bool{}
	for _, stream := range streams {
		key := portKey{class: stream.Class.Class, streamName: stream.Name(), targetPort: s.cfg.TargetPort(stream)}
		p := s.ports[key]
		delete(s.ports, key)
		if p == nil {
			p = &port{portKey: key}
		}
		p.stream.Store(stream)
		next[key] = p
		keptRoutes[key.route()] = true
	}

	for _, removed := range s.ports {
		removed.close()
		if !keptRoutes[removed.route()] {
			removed.isDeleted.Store(true)
			s.cfg.Tunnels.CloseRoute(removed.route())
		}
		if removed.problem != "" {
			s.cfg.OnChange()
		}
	}

	s.streams = streams
	s.ports = next
	s.openPorts()
}

// openPorts tries to open all closed ports, in the order of their classes. The caller holds s.mu.
func (s *Server) openPorts() {
	var closed []*port
	for _, p := range s.ports {
		if p.sockets == nil {
			closed = append(closed, p)
		}
	}

	slices.SortFunc(closed, func(a, b *port) int {
		return slices.Index(s.streams, a.stream.Load()) - slices.Index(s.streams, b.stream.Load())
	})

	for _, p := range closed {
		problem := ""
		if err := s.openPort(p); err != nil {
			p.close()
			problem = fmt.Sprintf("port %s of class %s is not served: %v", p.streamName, p.class, err)
			s.listenFailed.Notify()
		}

		// Log and report a problem only when it appears, changes or goes away.
		if problem == p.problem {
			continue
		}

		p.problem = problem
		if problem != "" {
			s.cfg.Log.Warn("ingress: not listening", "problem", problem)
		}
		s.cfg.OnChange()
	}
}

// openPort listens on the port at each configured address.
func (s *Server) openPort(p *port) error {
	if p.targetPort == 0 {
		return errors.New("the nodes have no ports left for this class; give it Ingress pods")
	}

	for _, a := range s.cfg.Addrs {
		addr := netip.AddrPortFrom(a, p.targetPort).String()
		name := fmt.Sprintf("ingress/%s/%s/%s/%s", s.cfg.Netns, p.class, p.streamName, addr)
		listen := s.listenTCP
		if p.stream.Load().Protocol == model.UDP {
			listen = s.listenUDP
		}

		socket, err := listen(p, name, addr)
		if err != nil {
			return err
		}
		p.sockets = append(p.sockets, socket)
	}
	return nil
}

func (p *port) close() {
	for _, socket := range p.sockets {
		socket.Close()
	}
	p.sockets = nil
}

// Problems returns a sorted message for each port that could not be opened.
func (s *Server) Problems() (problems []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.ports {
		if p.problem != "" {
			problems = append(problems, p.problem)
		}
	}
	slices.Sort(problems)
	return problems
}

// listenRetryInterval is the delay before retrying a port that could not be opened.
const listenRetryInterval = 2 * time.Second

// Run retries ports that failed to open, until ctx ends. It then stops listening, and gives open connections the time
// returned by grace before closing them. All of the Server's goroutines have exited when it returns.
func (s *Server) Run(ctx context.Context, grace func() time.Duration) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-s.listenFailed:
			if wake.Sleep(ctx, listenRetryInterval) == nil {
				s.mu.Lock()
				s.openPorts()
				s.mu.Unlock()
			}
		}
	}

	s.stopListening()

	defer s.cancel()
	graceTimer := time.AfterFunc(grace(), s.cancel)
	defer graceTimer.Stop()
	s.wg.Wait()
}

// stopListening closes the TCP listeners, and starts draining the UDP sockets.
func (s *Server) stopListening() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.stopped = true
	for _, p := range s.ports {
		for _, socket := range p.sockets {
			if udp, ok := socket.(*udpSocket); ok {
				s.wg.Go(udp.drain)
			} else {
				socket.Close()
			}
		}
	}
}

var errNoBackend = errors.New("no backend is ready")

// backendAddrs returns the addresses of a stream's backends, resolving an ExternalName Service if necessary.
func (s *Server) backendAddrs(stream *route.Stream) (addrs []netip.AddrPort, err error) {
	if e := stream.Pool.External; e != (route.ExternalAddr{}) {
		return s.cfg.ResolveExternalName(s.ctx, e, stream.Protocol)
	}
	for _, b := range stream.Pool.Backends {
		addrs = append(addrs, b.Addr)
	}
	return addrs, nil
}

// dialBackend tries the backends round-robin until one connects, or the class's attempt limit or retry timeout is
// reached.
func (s *Server) dialBackend(p *port, stream *route.Stream) (net.Conn, error) {
	addrs, err := s.backendAddrs(stream)
	if err != nil {
		return nil, err
	}

	settings := &stream.Class.StreamSettings
	start := time.Now()
	// Each connection starts at the next backend. If MaxAttempts is 0, all backends are tried.
	first := p.nextBackend.Add(1)
	err = errNoBackend
	for attempt := range addrs {
		if attempt > 0 {
			timedOut := settings.RetryTimeout > 0 && time.Since(start) >= settings.RetryTimeout
			if attempt == settings.MaxAttempts || timedOut {
				break
			}
		}

		addr := addrs[(first+uint32(attempt))%uint32(len(addrs))]
		ctx, cancel := context.WithTimeout(s.ctx, s.cfg.ConnectTimeout)
		var c net.Conn
		c, err = s.cfg.Dial(ctx, stream.Service, model.BackendKey{Backend: addr, Protocol: stream.Protocol})
		cancel()
		if err == nil {
			return c, nil
		}
	}
	return nil, err
}

func (s *Server) logForwardError(p *port, client netip.AddrPort, err error) {
	s.cfg.Log.Debug("ingress: stream not forwarded", "class", p.class, "port", p.streamName,
		"client", client, "error", err)
}

// normalizeAddr unmaps an IPv4-mapped address and removes any IPv6 zone.
func normalizeAddr(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}
