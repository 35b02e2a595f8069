// Package proxy serves the Ingresses and Gateways of one node over HTTP and TLS. It listens on ports 80 and 443 of the
// node's addresses and on the target ports of Gateways, and connects the parts that take a request to a backend.
// ARCHITECTURE.md follows a request through them.
//
// There is one immutable plan behind an atomic pointer, and nothing is ever reloaded. The client's address is true
// because the proxy listens where the traffic arrives. It chooses no rule (package route does), and writes no status.
//
// The files, in reading order:
//
//	server.go         listens while there are Ingresses; apply.go takes over the plans of package route
//	gateway.go        listens at each target port of a Gateway, or of a class with its own address (class.go)
//	listen.go         opens the ports
//	accept.go         gives each connection to an engine (engines.go), if the source ranges admit it (sourceranges.go)
//	proxyprotocol.go  reads who the client of a load balancer is
//	tls.go            terminates TLS, or leaves that to a backend; certificate.go makes the default certificate
//	gatewaytls.go     decides the same by the listeners of a Gateway
//	http3.go          serves HTTP/3 beside the ports for TLS
//	ocsp.go         keeps the answers of OCSP responders for handshakes
//	classmetrics.go   has the metrics with the names of ingress-nginx
package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
	"minato/internal/proxy/filter"
	"minato/internal/proxy/record"
	"minato/internal/proxy/spool"
	"minato/internal/proxy/stream"
	"minato/internal/proxy/upstream"
	"minato/internal/route"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
)

// Config is what a Server needs. Netns, Addrs and Default are required.
type Config struct {
	route.Settings
	Netns             netns.NS         // in which it listens, and from which it reaches backends
	Sockets           *handover.Set    // of the process; nil: none are handed over
	Addrs             []netip.Addr     // addresses to listen on; never a wildcard, so that other programs keep theirs
	Ports             route.Ports      // zero: 80 and 443
	ProxyServicePorts route.Ports      // it also listens there, for a Service in front of the proxies; zero: it does not
	ClusterDomain     string           // of the cluster, for the names of Services in auth-url and mirror-target
	Nameservers       []netip.AddrPort // for names outside of the cluster; empty: those of resolv.conf
	// other programs listen in the namespace too: where one has a port, the Server takes that of Front, or else a free one
	SharedNetns        bool
	DefaultCertificate *tls.Certificate // for names that have no other
	Log                *slog.Logger     // nil: slog.Default()
	// takes whole lines of the access log, from several goroutines; nil: standard output
	AccessLogWriter io.Writer
	OnChange        func()            // called when it has begun or ceased to listen; may be nil, must not block
	Spool           *spool.Store      // of the process, for buffered requests; nil: one in os.TempDir()
	Budget          *connlimit.Budget // of the process; nil: the Server has it alone
	Pod             *PodConfig        // nil: it runs in the namespace of a node
	// OnBackendFailure is told why a backend gave no response, at a limited rate. It may be nil, and must not block.
	OnBackendFailure func(model.BackendFailure)
	// Dial connects to backends; nil: as any program in Netns does.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	Timeouts Timeouts // zero: those of ingress-nginx
	// for requests and WebSockets when Run ends; 0: 2 s. A minute where a successor has the ports
	GracePeriod time.Duration
}

// PodConfig configures a Server that has a network namespace of its own. It listens only at the ports of Front, and
// also while there is no Ingress.
type PodConfig struct {
	ProxyService model.ServiceName // in front of the pods
	// SourceRangesService is the Service whose source ranges the Server applies itself, because clients can also come
	// through host ports. Zero: all come through a Service, and the nodes apply its ranges.
	SourceRangesService model.ServiceName
}

// Timeouts bound how long others may be silent. The zero value of each is ingress-nginx's default.
type Timeouts struct {
	Connect   time.Duration // to a backend: 5 s
	BackendIO time.Duration // in which a backend sends or takes nothing: 60 s
	TCPAck    time.Duration // in which the machine of a backend acknowledges nothing: 60 s
	ClientIO  time.Duration // in which a client sends or takes nothing of a request: 60 s
	Idle      time.Duration // of a client's connection between requests: 75 s
}

func (c *Config) setDefaults() error {
	if len(c.Addrs) == 0 || c.DefaultCertificate == nil {
		return errors.New("ingress proxy: an address and a default certificate are needed")
	}
	if c.Ports == (route.Ports{}) {
		c.Ports = route.DefaultPorts
	}
	if c.Dial == nil {
		c.Dial = c.Netns.DialContext
	}
	if c.Log == nil {
		c.Log = slog.Default()
	}

	if c.Budget == nil {
		c.Budget = connlimit.New(c.Log, 0).Budget
	}
	if c.Spool == nil {
		c.Spool = spool.New(os.TempDir(), spool.Limits{Files: c.Budget.SpareFiles}, c.Log)
	}
	if c.AccessLogWriter == nil {
		c.AccessLogWriter = os.Stdout
	}
	if c.OnBackendFailure == nil {
		c.OnBackendFailure = func(model.BackendFailure) {}
	}

	if c.OnChange == nil {
		c.OnChange = func() {}
	}

	for d, value := range map[*time.Duration]time.Duration{
		&c.Timeouts.Connect:   5 * time.Second,
		&c.Timeouts.BackendIO: time.Minute,
		&c.Timeouts.ClientIO:  model.DefaultReadTimeout,
		&c.Timeouts.Idle:      model.DefaultIdleTimeout,
		&c.GracePeriod:        shortGracePeriod,
	} {
		if *d == 0 {
			*d = value
		}
	}
	return nil
}

// shortGracePeriod is how long requests and WebSockets go on when nothing is served any more.
const shortGracePeriod = 2 * time.Second

// defaultLingerTimeout is how long responses tell clients to open a new connection, if another proxy will take it.
const defaultLingerTimeout = time.Second

// ErrPortInUse says that another program has a port of the proxy on one of the addresses.
var ErrPortInUse = errors.New("port in use")

// listenRetryInterval is how often a port that was taken is tried again.
const listenRetryInterval = 2 * time.Second

// Server is the proxy of one node. Make it with New and call Run once. It is an apply.Publisher and a
// prometheus.Collector.
type Server struct {
	prometheus.Collector
	cfg           Config
	chain         *filter.Chain
	routes        atomic.Pointer[filter.Routes]
	routesChanged chan struct{}               // the routes have changed
	published     atomic.Bool                 // Publish has been called
	state         atomic.Pointer[listenState] // of listening
	cancelDials   context.CancelFunc          // of dials to backends

	gatewayPorts, classPorts *targetPorts
	classEntries             classEntryPoints

	streams *stream.Server
	stapler *stapler
	http3   http3State

	latestSnapshot atomic.Pointer[model.Snapshot] // for the source ranges, which hold from Withdraw on

	mu         sync.Mutex  // guards all below: Withdraw and Publish
	latestPlan *route.Plan // of the newest snapshot; that of routes differs where Services are held
}

type listenState struct {
	ports   route.Ports // zero: not listening
	problem string
}

func (s *listenState) isListening() bool { return s.ports != route.Ports{} }

// New makes a server that does not listen yet.
func New(cfg Config) (*Server, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}

	mark, err := filter.LoopToken(cfg.DefaultCertificate)
	if err != nil {
		return nil, err
	}

	life, end := context.WithCancel(context.Background())
	s := &Server{cfg: cfg, routesChanged: make(chan struct{}, 1), cancelDials: end, latestPlan: route.New(model.EmptySnapshot())}
	s.gatewayPorts, s.classPorts = newTargetPorts(s, diffGatewayPorts), newTargetPorts(s, diffClassPorts)
	dialer := &upstream.Dialer{
		Dial:           cfg.Dial,
		BaseContext:    life,
		ConnectTimeout: cfg.Timeouts.Connect,
		IOTimeout:      cfg.Timeouts.BackendIO,
		UseNetHTTP:     cfg.Engine == route.EngineStandard,
		Budget:         cfg.Budget,
		Lookup:         upstream.NewLookupFunc(cfg.Nameservers),
		AckTimeout:     cfg.Timeouts.TCPAck,
	}

	dialer.Resolver = &upstream.Resolver{
		Dialer:          dialer,
		ClusterDomain:   cfg.ClusterDomain,
		ProxyAddrs:      cfg.Addrs,
		Plan:            s.Plan,
		LocalListenAddr: s.localListenAddr,
		IsProxyAddr:     s.isProxyAddr,
	}

	s.chain = filter.New(filter.Config{
		Settings:         cfg.Settings,
		Ports:            cfg.Ports,
		Routes:           s.routes.Load,
		LoopToken:        mark,
		Spool:            cfg.Spool,
		Budget:           cfg.Budget,
		Resolver:         dialer.Resolver,
		OnBackendFailure: cfg.OnBackendFailure,
		Metrics:          record.NewMetrics(func(r model.ObjectRef) bool { return s.Plan().HasSource(r) }),
		AccessLogger:     record.AccessLogger{Format: cfg.AccessLog, Writer: cfg.AccessLogWriter},
		BodyReadTimeout:  cfg.Timeouts.ClientIO,
		Log:              cfg.Log,
	})

	dialer.OnEject = s.chain.ReportEjection
	s.streams, s.http3.problems = newStreamServer(s), map[*http3Port]string{}
	s.stapler = &stapler{ctx: life, post: s.chain.Resolver.Post, log: cfg.Log, staples: map[stapleKey]*staple{}}
	s.Collector = newCollector(s)
	s.routes.Store(&filter.Routes{Plan: s.latestPlan, Pools: upstream.NewPools(dialer)})
	s.state.Store(&listenState{})
	s.latestSnapshot.Store(model.EmptySnapshot())
	return s, nil
}

// Listening reports whether requests for Ingresses are accepted. They are while there is one to serve, so that the
// ports are free for others until then.
func (s *Server) Listening() bool { return s.state.Load().isListening() }

// ListenPorts returns the ports at which requests are accepted, zero while none are. known is false while the Server
// has not decided that yet, as after a start.
func (s *Server) ListenPorts() (ports route.Ports, known bool) {
	now := s.state.Load()
	// It listens exactly if there is something to serve, unless it cannot.
	settled := now.problem != "" || now.isListening() != s.isIdle()
	return now.ports, settled && s.published.Load()
}

// isIdle reports whether there is no reason to listen. A pod waits for its routes, so that it sends no wrong error 404.
func (s *Server) isIdle() bool {
	if s.cfg.Pod != nil {
		return !s.published.Load()
	}
	return s.Plan().Empty()
}

// Problem says why it does not listen although it should, empty when all is well.
func (s *Server) Problem() string {
	all := append(s.classPorts.allProblems(), s.gatewayPorts.allProblems()...)
	all = append(append(all, s.streams.Problems()...), s.http3.allProblems()...)
	plan := s.Plan()
	for _, class := range plan.Classes() {
		if problem := plan.UnreachableReason(class); problem != "" && !plan.ClassView(class).Empty() {
			all = append(all, problem)
		}
	}
	all = append(append([]string{s.state.Load().problem}, all...), s.missingUDPPortProblem())
	return strings.Join(slices.DeleteFunc(all, func(problem string) bool { return problem == "" }), "; ")
}

func (s *Server) setState(n listenState) {
	if old := s.state.Swap(&n); *old != n {
		if n.problem != "" {
			s.cfg.Log.Warn("ingress: not listening", "problem", n.problem)
		}
		s.cfg.OnChange()
	}
}

// Run serves until ctx ends and then returns nil. A port that another program has is no end: Problem says so, and it
// is tried again. All that it started is gone when it returns.
func (s *Server) Run(ctx context.Context) error {
	defer s.close()

	var targets sync.WaitGroup
	defer targets.Wait()

	targets.Go(func() { s.gatewayPorts.run(ctx) })
	targets.Go(func() { s.classPorts.run(ctx) })
	targets.Go(func() { s.streams.Run(ctx, s.streamGracePeriod) })
	var open *acceptor
	for {
		var again <-chan time.Time
		switch empty := s.isIdle(); {
		case !empty && open == nil:
			var err error
			if open, err = s.startSharedAcceptor(ctx); err != nil {
				s.setState(listenState{problem: noIngressPrefix + err.Error()})
				again = time.After(listenRetryInterval)
				break
			}
			s.setState(listenState{ports: open.ports})
		case empty && open != nil:
			s.setState(listenState{})
			open.stop(min(s.cfg.GracePeriod, shortGracePeriod), 0)
			open = nil
		case empty:
			s.setState(listenState{})
		}

		open.syncHTTP3()
		select {
		case <-ctx.Done():
			s.setState(listenState{})
			open.stop(s.shutdownTimeouts())
			return nil
		case <-s.routesChanged:
		case <-again:
		case err := <-open.listenErrors():
			s.setState(listenState{problem: noIngressPrefix + err.Error()})
			open.stop(0, 0)
			open = nil
		}
	}
}

const noIngressPrefix = "no Ingress is served: "

// shutdownTimeouts returns the arguments of acceptor.stop for the end of Run.
func (s *Server) shutdownTimeouts() (grace, lingering time.Duration) {
	switch {
	case s.cfg.Sockets.HasSuccessor():
		return max(s.cfg.GracePeriod, time.Minute), defaultLingerTimeout
	case s.cfg.Pod != nil:
		return s.cfg.GracePeriod, defaultLingerTimeout
	}
	return s.cfg.GracePeriod, 0
}

// close ends every connection to backends.
func (s *Server) close() {
	s.cancelDials()
	s.http3.close()
	s.stapler.renewWG.Wait()
	for _, chain := range s.allChains() {
		chain.Close()
	}
	s.chain.Resolver.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.routes.Load().Pools.Close()
}
