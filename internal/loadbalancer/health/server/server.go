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
	Netns   netns.NS
	Sockets *handover.Set // sockets handed over between processes; may be nil
	// Addrs are the node's addresses, until a snapshot provides them. If empty, /healthz listens on all addresses.
	Addrs    []netip.Addr
	Progress *apply.Progress // progress of the node's apply.Loop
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
	// PollBusyPorts opens a port within milliseconds after another process releases it. Set it only when replacing
	// kube-proxy. Otherwise the Server would take over kube-proxy's ports whenever kube-proxy restarts.
	PollBusyPorts bool
	// SkipServicePorts leaves each healthCheckNodePort to another Service proxy.
	SkipServicePorts bool
	// CheckReady is an additional readiness check: /readyz fails if it returns an error. It may be nil.
	CheckReady func() error
	// OnListenError is called whenever a Service's port cannot be opened. It must not block; it may be nil.
	OnListenError func(service model.ServiceName, port uint16, err error)
}

// Server serves the ports of one node. Withdraw and Publish may be called before and during Run.
type Server struct {
	cfg        Config
	metrics    serverMetrics
	node       atomic.Pointer[model.Node]
	portWaiter *portWaiter

	healthClaimed, metricsClaimed atomic.Bool // Run has tried to open the port

	mu         sync.Mutex // guards all fields below
	closed     bool
	plan       *health.Plan
	addrs      []netip.Addr
	ports      map[model.ServiceName]*servicePort
	goroutines sync.WaitGroup
}

// servicePort is a Service's healthCheckNodePort. It is either open or waiting for the port to be released.
type servicePort struct {
	number    uint16
	check     atomic.Pointer[health.Check]
	server    *http.Server
	listenErr error // why it is not open yet; guarded by Server.mu
}

// New returns a Server. It does not open any ports yet.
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
		cfg:        cfg,
		metrics:    newServerMetrics(cfg.Progress),
		addrs:      withLoopback(cfg.Addrs),
		ports:      map[model.ServiceName]*servicePort{},
		portWaiter: newPortWaiter(),
	}
}

// Name returns the name of the component in status reports.
func (s *Server) Name() string { return "health" }

// Withdraw closes the health check ports that next no longer has, and stops counting the endpoints that next removes.
func (s *Server) Withdraw(ctx context.Context, next *model.Snapshot) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := ctx.Err(); err != nil || s.closed {
		return err
	}

	s.updatePlan(next)
	for name, p := range s.ports {
		check, ok := s.plan.Checks[name]
		if !ok || check.Port != p.number {
			s.closePort(name)
			continue
		}
		// Only lower the endpoint count. New endpoints are counted in Publish, after they have been programmed.
		lowered := check.WithMinEndpoints(*p.check.Load())
		p.check.Store(&lowered)
	}
	return nil
}

// updatePlan computes the plan for next. As in kube-proxy, health checks are served at the same addresses as NodePorts,
// which include loopback unless --nodeport-addresses excludes it. If these addresses have changed, updatePlan closes
// all ports, so that Publish reopens them.
func (s *Server) updatePlan(next *model.Snapshot) {
	s.plan = s.plan.Next(next)
	s.node.Store(next.Node)
	addrsKnown := next.Node != nil && (len(next.Node.Addrs) > 0 || next.Node.KubeProxy != nil)
	if len(s.plan.Checks) == 0 || !addrsKnown {
		return
	}

	addrs := s.nodePortAddrs(next.Node)
	if slices.Equal(addrs, s.addrs) {
		return
	}

	s.addrs = addrs
	for name := range maps.Clone(s.ports) {
		s.closePort(name)
	}
}

// nodePortAddrs returns the addresses at which the node serves NodePorts.
func (s *Server) nodePortAddrs(node *model.Node) []netip.Addr {
	addrs := withLoopback(node.Addrs)
	switch {
	case node.KubeProxy == nil:
		// Only minato-agent knows kube-proxy's --nodeport-addresses. Other nodes serve at the addresses of the Node object.
	case len(node.NodePortRanges()) == 0:
		// Without --nodeport-addresses, all addresses serve NodePorts.
		return []netip.Addr{netip.IPv6Unspecified()} // accepts IPv4 too
	default:
		// --nodeport-addresses may match any address of the host, not only those in the Node object.
		err := s.cfg.Netns.Do(func() (err error) {
			addrs, err = netns.HostAddrs()
			return err
		})
		if err != nil {
			return s.addrs // keep the current addresses
		}

		slices.SortFunc(addrs, netip.Addr.Compare)
		addrs = slices.Compact(addrs)
		addrs = slices.DeleteFunc(addrs, func(a netip.Addr) bool { return a.Is6() && a.IsLinkLocalUnicast() })
	}
	return slices.DeleteFunc(addrs, func(a netip.Addr) bool { return !node.ServesNodePortsAt(a) })
}

// Publish opens the ports in next and updates their responses. held reports the Services whose rules could not be
// programmed. If a port cannot be opened, Publish still opens the others and returns an error.
func (s *Server) Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := ctx.Err(); err != nil || s.closed {
		return err
	}

	s.updatePlan(next)
	if s.cfg.SkipServicePorts {
		return nil
	}

	var errs []error
	for _, name := range slices.SortedFunc(maps.Keys(s.plan.Checks), model.ServiceName.Compare) {
		check := s.plan.Checks[name]
		p := s.ports[name]
		// A Service that is not programmed keeps its current response, or reports no endpoints if its port is new.
		if held(name) {
			if p != nil {
				continue
			}
			check.NumIPv4Endpoints, check.NumIPv6Endpoints = 0, 0
		}

		if p == nil {
			p = s.addPort(name, check.Port)
		}

		p.check.Store(&check)
		if p.listenErr != nil {
			s.cfg.OnListenError(name, check.Port, p.listenErr)
			errs = append(errs, fmt.Errorf("no health check of Service %s for load balancers (%w): %w", name,
				apply.ErrWithdrawn, p.listenErr))
		}
	}
	return errors.Join(errs...)
}

// addPort opens the health check port of a Service. If the port is in use and PollBusyPorts is set, it keeps retrying
// in the background. After any other failure the port is not added to s.ports, so the next Publish tries again.
func (s *Server) addPort(name model.ServiceName, number uint16) *servicePort {
	p := &servicePort{number: number}
	p.check.Store(new(health.Check))
	handler := func(w http.ResponseWriter, r *http.Request) { s.serveServiceCheck(w, r, p.check.Load()) }
	p.server = newHTTPServer(http.HandlerFunc(handler))

	s.openPort(p)
	if s.shouldWaitForPort(p.listenErr) {
		s.goroutines.Go(func() { s.openWhenFree(name, p) })
	} else if p.listenErr != nil {
		return p
	}

	s.ports[name] = p
	return p
}

// openWhenFree retries a port that is in use, until it is open or no longer needed.
func (s *Server) openWhenFree(name model.ServiceName, p *servicePort) {
	for {
		s.portWaiter.waitForTurn(context.Background())
		again := s.retryOpen(name, p)
		if !again {
			return
		}
	}
}

// shouldWaitForPort reports whether a port that failed to open with err should be polled until it is free.
func (s *Server) shouldWaitForPort(err error) bool {
	return s.cfg.PollBusyPorts && errors.Is(err, syscall.EADDRINUSE)
}

// retryOpen tries once more to open a port that was in use. It reports whether another attempt is needed.
func (s *Server) retryOpen(name model.ServiceName, p *servicePort) (again bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// The port may have been closed or replaced while this goroutine was waiting.
	if s.ports[name] != p {
		return false
	}

	s.openPort(p)
	if p.listenErr == nil {
		s.portWaiter.wakeAll()
	}
	return p.listenErr != nil
}

// openPort starts to serve p on all of the Server's addresses. If any address fails, it serves none and sets
// p.listenErr.
func (s *Server) openPort(p *servicePort) {
	var listeners []net.Listener
	listeners, p.listenErr = s.listenAll(context.Background(), s.addrs, p.number)
	for _, l := range listeners {
		s.goroutines.Go(func() { _ = p.server.Serve(l) }) // returns when closePort is called
	}
}

// listenAll listens on a port at each of addrs, reusing sockets from the previous process. If one address fails, it
// closes all listeners.
func (s *Server) listenAll(
	ctx context.Context, addrs []netip.Addr, number uint16,
) (listeners []net.Listener, err error) {
	for _, a := range addrs {
		hostPort := netip.AddrPortFrom(a, number).String()
		l, err := s.cfg.Sockets.Listener("health/"+s.cfg.Netns.String()+"/"+hostPort, func() (net.Listener, error) {
			return s.cfg.Netns.Listen(ctx, "tcp", hostPort)
		})
		if err != nil {
			for _, l := range listeners {
				l.Close()
			}
			return nil, err
		}
		listeners = append(listeners, l)
	}
	return listeners, nil
}

func newHTTPServer(h http.Handler) *http.Server {
	return &http.Server{
		Handler:           h,
		MaxHeaderBytes:    1 << 16,
		ReadHeaderTimeout: 5 * time.Second,
		WriteTimeout:      time.Minute,
		IdleTimeout:       time.Minute,
		ErrorLog:          slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug), // do not log probes that disconnect
	}
}

func (s *Server) closePort(name model.ServiceName) {
	_ = s.ports[name].server.Close()
	delete(s.ports, name)
}

// serveServiceCheck responds to a Service's health check, for the IP family that the request arrived on. The path is
// ignored.
func (s *Server) serveServiceCheck(w http.ResponseWriter, r *http.Request, check *health.Check) {
	local, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	isIPv6 := local != nil && local.IP.To4() == nil
	healthy, _ := s.proxyHealth(time.Now())
	resp := check.Response(isIPv6, healthy)

	w.Header().Set("X-Load-Balancing-Endpoint-Weight", resp.Weight)
	writeJSON(w, resp.Status, resp.Body)
}

func writeJSON(w http.ResponseWriter, status int, body string) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, body) // an error means that the client has gone
}

// proxyHealth reports whether the data path is up to date, and when it was last updated. The data path counts as
// healthy until the first snapshot is applied.
func (s *Server) proxyHealth(now time.Time) (healthy bool, updated time.Time) {
	waitingSince, appliedAt := s.cfg.Progress.Times()
	healthy = appliedAt.IsZero() || waitingSince.IsZero() || now.Sub(waitingSince) < s.cfg.SyncTimeout
	return healthy, appliedAt
}

// Run serves the node's health and metrics ports until ctx is done, and then closes all ports.
func (s *Server) Run(ctx context.Context) error {
	defer s.goroutines.Wait()
	defer s.closeAll()

	var wg sync.WaitGroup
	wg.Go(func() {
		s.serveWithRetry(ctx, withLoopback(s.cfg.Addrs), s.cfg.Port, s.HealthHandler(), &s.healthClaimed)
	})
	wg.Go(func() {
		s.serveWithRetry(ctx, s.cfg.MetricsAddrs, s.cfg.MetricsPort, s.metricsHandler(), &s.metricsClaimed)
	})
	wg.Wait()
	return nil
}

// HasClaimedSockets reports whether Run has tried to open the node's health and metrics ports.
func (s *Server) HasClaimedSockets() bool { return s.healthClaimed.Load() && s.metricsClaimed.Load() }

func (s *Server) closeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for name := range maps.Clone(s.ports) {
		s.closePort(name)
	}
	s.portWaiter.wakeAll()
}
