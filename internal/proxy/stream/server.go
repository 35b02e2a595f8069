// Package stream forwards the ports of tcp-services and udp-services: whole connections and datagrams, of which it
// reads nothing but the PROXY protocol.
//
// A socket stays open as long as its class has the port. Each new connection takes the newest route.Stream, and open
// ones go on until drain.Timers ends them.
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
	"minato/internal/route"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// Config is what a Server needs. All but Sockets is required.
type Config struct {
	Netns          netns.NS
	Sockets        *handover.Set
	Addrs          []netip.Addr
	Budget         *connlimit.Budget
	Dial           func(context.Context, model.ServiceName, model.BackendKey) (net.Conn, error)
	ConnectTimeout time.Duration // how long a backend may take to accept a connection
	// TargetPort returns the port to listen at; 0 if there is none.
	TargetPort func(*route.Stream) uint16
	// Admit reports whether a peer may use the streams of a class. socket is nil for UDP.
	Admit func(class *model.ProxyConfig, peer netip.Addr, socket net.Conn) bool
	// ReadProxyHeader returns the client that the PROXY protocol names, if any, and the connection after the header.
	ReadProxyHeader func(net.Conn, *model.ProxyConfig) (rest net.Conn, client netip.AddrPort, err error)
	// ResolveExternalName returns the addresses of an ExternalName Service.
	ResolveExternalName func(context.Context, route.ExternalAddr, model.Protocol) ([]netip.AddrPort, error)
	OnChange            func() // called when Problems has changed; must not block
	Log                 *slog.Logger
}

// Server serves the streams of all classes. Make it with New, and call Run once.
type Server struct {
	cfg          Config
	ctx          context.Context // of connections and sessions
	cancel       context.CancelFunc
	wg           sync.WaitGroup
	sessions     sessionTable
	listenFailed wake.Signal // a port could not be opened

	mu      sync.Mutex // guards all below
	streams []*route.Stream
	ports   map[portKey]*port
	stopped bool
}

// portKey identifies the sockets of a port. Another class gets new ones, so that it inherits no waiting client.
type portKey struct {
	class, name string
	target      uint16
}

type port struct {
	portKey
	stream     atomic.Pointer[route.Stream]
	roundRobin atomic.Uint32 // of the round robin
	sockets    []io.Closer   // nil while it has a problem
	problem    string
}

// New returns a Server without ports.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, listenFailed: wake.New(), sessions: sessionTable{maxCount: min(maxSessions, cfg.Budget.SpareFiles)}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Apply serves the streams of a plan. When it returns, it has tried all their ports.
func (s *Server) Apply(plan *route.Plan) {
	s.mu.Lock()
	defer s.mu.Unlock()

	streams := plan.Streams(s.streams)
	if s.stopped || slices.Equal(streams, s.streams) {
		return
	}

	next := map[portKey]*port{}
	for _, stream := range streams {
		key := portKey{stream.Class.Class, stream.Name(), s.cfg.TargetPort(stream)}
		p := s.ports[key]
		delete(s.ports, key)
		if p == nil {
			p = &port{portKey: key}
		}
		p.stream.Store(stream)
		next[key] = p
	}

	for _, removed := range s.ports {
		removed.close()
		if removed.problem != "" {
			s.cfg.OnChange()
		}
	}

	s.streams = streams
	s.ports = next
	s.openPorts()
}

// openPorts tries the ports that are not open, in the order of the classes. The mutex is held.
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
			problem = fmt.Sprintf("port %s of class %s is not served: %v", p.name, p.class, err)
			s.listenFailed.Notify()
		}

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

func (s *Server) openPort(p *port) error {
	if p.target == 0 {
		return errors.New("the nodes have no ports left for this class; give it Ingress pods")
	}

	for _, a := range s.cfg.Addrs {
		addr := netip.AddrPortFrom(a, p.target).String()
		name := fmt.Sprintf("ingress/%s/%s/%s/%s", s.cfg.Netns, p.class, p.name, addr)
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

// Problems says why ports are not served.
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

// listenRetryInterval is how often a port that could not be opened is tried again.
const listenRetryInterval = 2 * time.Second

// Run serves until ctx ends. Then open connections have the time that grace returns. Nothing is left when it returns.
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

	s.mu.Lock()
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

	s.mu.Unlock()
	defer s.cancel()
	defer time.AfterFunc(grace(), s.cancel).Stop()

	s.wg.Wait()
}

var errNoBackend = errors.New("no backend is ready")

// backendAddrs returns the addresses behind a stream.
func (s *Server) backendAddrs(stream *route.Stream) (addrs []netip.AddrPort, err error) {
	if e := stream.Pool.External; e != (route.ExternalAddr{}) {
		return s.cfg.ResolveExternalName(s.ctx, e, stream.Protocol)
	}
	for _, b := range stream.Pool.Backends {
		addrs = append(addrs, b.Addr)
	}
	return addrs, nil
}

// dialBackend tries the backends in turn, as far as the settings of the class allow.
func (s *Server) dialBackend(p *port, stream *route.Stream) (net.Conn, error) {
	addrs, err := s.backendAddrs(stream)
	if err != nil {
		return nil, err
	}

	settings, began, first := &stream.Class.StreamSettings, time.Now(), p.roundRobin.Add(1)
	err = errNoBackend
	for n := range addrs {
		if n > 0 && (n == settings.MaxAttempts || (settings.RetryTimeout > 0 && time.Since(began) >= settings.RetryTimeout)) {
			break
		}
		var c net.Conn
		ctx, cancel := context.WithTimeout(s.ctx, s.cfg.ConnectTimeout)
		to := model.BackendKey{Backend: addrs[(first+uint32(n))%uint32(len(addrs))], Protocol: stream.Protocol}
		c, err = s.cfg.Dial(ctx, stream.Service, to)
		cancel()
		if err == nil {
			return c, nil
		}
	}
	return nil, err
}

func (s *Server) logForwardError(p *port, client netip.AddrPort, err error) {
	s.cfg.Log.Debug("ingress: stream not forwarded", "class", p.class, "port", p.name, "client", client, "error", err)
}

func normalizeAddr(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}
