// Package server answers the health checks of external load balancers, in the network namespace of one node. It serves
// every healthCheckNodePort according to the plan of package health, and port 10256 for the node as a whole.
//
// A Server is an apply.Publisher: it withdraws healthy responses before a backend is removed from the dataplane, and
// publishes them after a backend is programmed. It opens healthCheckNodePorts at the addresses that answer NodePorts,
// and the ports of the node itself at all its addresses and its loopback.
//
// The package does not forward traffic.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply"
	"minato/internal/loadbalancer/health"
	"minato/internal/model"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
)

// Config is the configuration of a Server.
type Config struct {
	Netns    netns.NS
	Sockets  *handover.Set   // sockets of the process; nil: none are handed over
	Addrs    []netip.Addr    // of the node, until a snapshot provides them; none: /healthz answers at all addresses
	Progress *apply.Progress // of the node's Loop
	Log      *slog.Logger

	// SyncTimeout is how long a change may wait to be applied before the node counts as unhealthy. 0 means 1 minute, as in
	// kube-proxy (twice its syncPeriod).
	SyncTimeout time.Duration
	// Port is the port of /healthz and /livez; 0 means 10256.
	Port uint16
	// Collectors are additional metrics, besides those of the process and of the Server itself. /metrics is served at
	// MetricsAddrs and MetricsPort. The defaults are the addresses of /healthz and port 10249.
	Collectors   []prometheus.Collector
	MetricsAddrs []netip.Addr
	MetricsPort  uint16
	// BindEagerly opens a port within milliseconds after another program has freed it. That suits only the successor of
	// kube-proxy: others would take its ports whenever it restarts.
	BindEagerly bool
	// SkipServicePorts leaves each healthCheckNodePort to another Service proxy.
	SkipServicePorts bool
	// CheckReady says why /readyz must fail although a snapshot is applied. It may be nil.
	CheckReady func() error
	// OnListenError is called whenever a Service's port cannot be opened. It must not block; it may be nil.
	OnListenError func(service model.ServiceName, port uint16, err error)
}

// Server serves the ports of one node. Withdraw and Publish may be called before and during Run.
type Server struct {
	cfg       Config
	figures   figures
	node      atomic.Pointer[model.Node]
	vacancies *vacancies

	mu     sync.Mutex // guards all fields below
	closed bool
	plan   *health.Plan
	addrs  []netip.Addr
	ports  map[model.ServiceName]*port
	serves sync.WaitGroup
}

// port is a healthCheckNodePort that is open, or waits to be.
type port struct {
	number uint16
	check  atomic.Pointer[health.Check]
	http   *http.Server
	taken  error // why it is not open yet; guarded by Server.mu
}

// New makes a Server without open ports.
func New(cfg Config) *Server {
	cfg.SyncTimeout = cmp.Or(cfg.SyncTimeout, time.Minute)
	cfg.Port = cmp.Or(cfg.Port, model.HealthPort)
	cfg.MetricsPort = cmp.Or(cfg.MetricsPort, model.MetricsPort)
	if cfg.OnListenError == nil {
		cfg.OnListenError = func(model.ServiceName, uint16, error) {}
	}
	if cfg.MetricsAddrs == nil {
		cfg.MetricsAddrs = withLoopback(cfg.Addrs)
	}

	return &Server{
		cfg:       cfg,
		figures:   newFigures(cfg.Progress),
		addrs:     withLoopback(cfg.Addrs),
		ports:     map[model.ServiceName]*port{},
		vacancies: newVacancies(),
	}
}

// Name is the name of the component in the status.
func (s *Server) Name() string { return "health" }

// Withdraw closes the ports that are not in next, and lowers all weights that are higher than in next.
func (s *Server) Withdraw(ctx context.Context, next *model.Snapshot) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := ctx.Err(); err != nil || s.closed {
		return err
	}

	s.take(next)
	for name, p := range s.ports {
		c, ok := s.plan.Checks[name]
		if !ok || c.Port != p.number {
			s.close(name)
			continue
		}
		least := c.Min(*p.check.Load())
		p.check.Store(&least)
	}
	return nil
}

// take plans next. If the node's NodePort addresses have changed, it closes all ports, so that Publish opens them at
// the new addresses. Like kube-proxy, it answers health checks at the same addresses as NodePorts, which include the
// loopback unless --nodeport-addresses excludes it.
func (s *Server) take(next *model.Snapshot) {
	s.plan = s.plan.Next(next)
	s.node.Store(next.Node)
	if len(s.plan.Checks) == 0 || next.Node == nil || (len(next.Node.Addrs) == 0 && next.Node.KubeProxy == nil) {
		return
	}
	addrs := s.nodePortAddrs(next.Node)
	if slices.Equal(addrs, s.addrs) {
		return
	}
	s.addrs = addrs
	for name := range maps.Clone(s.ports) {
		s.close(name)
	}
}

// nodePortAddrs returns the addresses at which a node answers NodePorts. For an agent, these are all of the machine,
// whatever the Node says.
func (s *Server) nodePortAddrs(n *model.Node) []netip.Addr {
	all := withLoopback(n.Addrs)
	switch {
	case n.KubeProxy == nil:
	case len(n.NodePortRanges()) == 0:
		return []netip.Addr{netip.IPv6Unspecified()} // accepts IPv4 too
	default:
		if err := s.cfg.Netns.Do(func() (err error) { all, err = netns.HostAddrs(); return err }); err != nil {
			return s.addrs
		}
		slices.SortFunc(all, netip.Addr.Compare)
		all = slices.DeleteFunc(slices.Compact(all), func(a netip.Addr) bool { return a.Is6() && a.IsLinkLocalUnicast() })
	}
	return slices.DeleteFunc(all, func(a netip.Addr) bool { return !n.ServesNodePortsAt(a) })
}

// Publish opens the ports in next and updates the responses, except for Services that are held. If a port cannot be
// opened, Publish returns an error, but still opens all others.
func (s *Server) Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := ctx.Err(); err != nil || s.closed {
		return err
	}

	s.take(next)
	if s.cfg.SkipServicePorts {
		return nil
	}

	var errs []error
	for _, name := range slices.SortedFunc(maps.Keys(s.plan.Checks), model.ServiceName.Compare) {
		c := s.plan.Checks[name]
		p := s.ports[name]
		if held(name) {
			if p != nil {
				continue
			}
			c.IPv4, c.IPv6 = 0, 0
		}

		if p == nil {
			p = s.add(name, c.Port)
		}

		p.check.Store(&c)
		if p.taken != nil {
			s.cfg.OnListenError(name, c.Port, p.taken)
			errs = append(errs, fmt.Errorf("no health check of Service %s for load balancers (%w): %w", name,
				apply.ErrWithdrawn, p.taken))
		}
	}
	return errors.Join(errs...)
}

// add opens the port of a Service. If that fails, the next Publish calls add again, unless the port waits in s.ports
// for another program to free it.
func (s *Server) add(name model.ServiceName, number uint16) *port {
	p := &port{number: number}
	p.check.Store(new(health.Check))
	p.http = newHTTP(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.answer(w, r, p.check.Load()) }))
	s.open(p)
	if s.awaits(p.taken) {
		s.serves.Go(func() {
			for s.vacancies.await(context.Background()); s.reopen(name, p); {
				s.vacancies.await(context.Background())
			}
		})
	} else if p.taken != nil {
		return p
	}

	s.ports[name] = p
	return p
}

// awaits reports whether a port that has failed with an error is to be opened as soon as it is free.
func (s *Server) awaits(err error) bool {
	return s.cfg.BindEagerly && errors.Is(err, syscall.EADDRINUSE)
}

// reopen tries a port that was taken, and reports whether it has to be tried again.
func (s *Server) reopen(name model.ServiceName, p *port) (again bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ports[name] != p {
		return false
	}
	s.open(p)
	if p.taken == nil {
		s.vacancies.wakeAll()
	}
	return p.taken != nil
}

// open listens on all addresses, or on none.
func (s *Server) open(p *port) {
	var listeners []net.Listener
	listeners, p.taken = s.listen(context.Background(), s.addrs, p.number)
	for _, l := range listeners {
		s.serves.Go(func() { _ = p.http.Serve(l) }) // ends with close
	}
}

func (s *Server) listen(ctx context.Context, addrs []netip.Addr, number uint16) (out []net.Listener, err error) {
	for _, a := range addrs {
		at := netip.AddrPortFrom(a, number).String()
		l, err := s.cfg.Sockets.Listener("health/"+s.cfg.Netns.String()+"/"+at, func() (net.Listener, error) {
			return s.cfg.Netns.Listen(ctx, "tcp", at)
		})
		if err != nil {
			for _, l := range out {
				l.Close()
			}
			return nil, err
		}
		out = append(out, l)
	}
	return out, nil
}

func newHTTP(h http.Handler) *http.Server {
	return &http.Server{
		Handler:           h,
		MaxHeaderBytes:    1 << 16,
		ReadHeaderTimeout: 5 * time.Second,
		WriteTimeout:      time.Minute,
		IdleTimeout:       time.Minute,
		ErrorLog:          slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
	} // do not log probes that disconnect
}

func (s *Server) close(name model.ServiceName) {
	_ = s.ports[name].http.Close()
	delete(s.ports, name)
}

// answer gives the same response for every path.
func (s *Server) answer(w http.ResponseWriter, r *http.Request, c *health.Check) {
	local, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	healthy, _ := s.proxy(time.Now())
	a := c.Response(local != nil && local.IP.To4() == nil, healthy)
	w.Header().Set("X-Load-Balancing-Endpoint-Weight", a.Weight)
	write(w, a.Status, a.Body)
}

func write(w http.ResponseWriter, status int, body string) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, body) // an error means that the client has gone
}

// proxy reports whether the data path is up to date, and when it last was. Until the first snapshot is applied, it
// counts as healthy.
func (s *Server) proxy(now time.Time) (healthy bool, updated time.Time) {
	waiting, reached := s.cfg.Progress.Times()
	return reached.IsZero() || waiting.IsZero() || now.Sub(waiting) < s.cfg.SyncTimeout, reached
}

// Run serves the ports of the node itself until ctx ends, and then closes all ports.
func (s *Server) Run(ctx context.Context) error {
	defer s.serves.Wait()
	defer s.closeAll()
	var always sync.WaitGroup
	always.Go(func() { s.keep(ctx, withLoopback(s.cfg.Addrs), s.cfg.Port, s.HealthHandler()) })
	always.Go(func() { s.keep(ctx, s.cfg.MetricsAddrs, s.cfg.MetricsPort, s.metrics()) })
	always.Wait()
	return nil
}

func (s *Server) closeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for name := range maps.Clone(s.ports) {
		s.close(name)
	}
	s.vacancies.wakeAll()
}
