// Package proxy serves the Ingresses and Gateways of one node over HTTP and TLS. It listens on ports 80 and 443 of the
// node's addresses and on the target ports of Gateways, and wires together the packages that take a request to a
// backend. ARCHITECTURE.md follows a request through them.
//
// The routing plan is immutable and is swapped atomically, so there are no reloads. The proxy sees the real client
// address because it listens where the traffic arrives. Route matching is done by package route, and this package
// writes no status to the API server.
//
// The files, in reading order:
//
//	server.go         listens while there are Ingresses; apply.go activates the plans from package route
//	targetports.go    listens on the target ports of Gateways, and of classes with a dedicated address (class.go)
//	listen.go         opens the ports
//	accept.go         checks each connection (sourceranges.go), and hands it to an HTTP server (engines.go)
//	proxyprotocol.go  reads the client address from a PROXY protocol header
//	tls.go            terminates TLS, or passes it through; certificate.go creates the default certificate
//	gatewaytls.go     selects the TLS settings of a Gateway listener; hosttls.go those of an Ingress host
//	http3.go          serves HTTP/3 next to each TLS port
//	shutdown.go       decides how long requests and tunnels may continue when the proxy stops
//	external.go       takes connections that another component has accepted
//	ocsp.go           fetches OCSP responses for stapling
//	classmetrics.go   exports metrics that are compatible with ingress-nginx
package proxy

import (
	"cmp"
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
	"minato/internal/proxy/tunnel"
	"minato/internal/proxy/upstream"
	"minato/internal/route"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
)

// Config configures a Server. Netns, Addrs and DefaultCertificate are required.
type Config struct {
	route.Settings
	Netns             netns.NS         // the network namespace for listening and for connecting to backends
	HandoverSockets   *handover.Set    // the sockets that are handed over on an upgrade; may be nil
	Addrs             []netip.Addr     // IPs to listen on; no wildcard, which would block the port on all IPs
	Ports             route.Ports      // defaults to 80 and 443
	ProxyServicePorts route.Ports      // additional ports, targeted by the proxy's Service; zero means none
	ClusterDomain     string           // used to resolve Service names in auth-url and mirror-target
	Nameservers       []netip.AddrPort // DNS servers for names outside the cluster; defaults to resolv.conf
	// SharedNetns means that other processes also listen in Netns. If one of them uses a port in Ports, the Server falls
	// back to ProxyServicePorts, or else to a free port.
	SharedNetns        bool
	DefaultCertificate *tls.Certificate // for hosts without a certificate of their own
	Log                *slog.Logger     // defaults to slog.Default()
	// AccessLogWriter receives complete access log lines from multiple goroutines. It defaults to os.Stdout.
	AccessLogWriter io.Writer
	OnChange        func()            // called when the Server starts or stops listening; may be nil, must not block
	Spool           *spool.Store      // stores buffered request bodies; defaults to one in os.TempDir()
	Budget          *connlimit.Budget // the process-wide resource limits; defaults to a budget for this Server alone
	Pod             *PodConfig        // nil if the Server runs in the node's network namespace
	// OnBackendFailure is called, at a limited rate, when a backend gives no response. It may be nil, and must not block.
	OnBackendFailure func(model.BackendFailure)
	// Dial connects to backends. It defaults to Netns.DialContext.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	Timeouts Timeouts
	// GracePeriod is how long WebSockets may continue when Run ends, and also requests if no other proxy can serve the
	// ports meanwhile. It defaults to 2 s. See shutdown.go.
	GracePeriod time.Duration
}

// PodConfig configures a Server that runs in a pod's network namespace. Such a Server listens only on
// Config.ProxyServicePorts, and does so even while there is no Ingress.
type PodConfig struct {
	ProxyService model.ServiceName // the Service that selects the proxy pods
	// SourceRangesService is the Service whose loadBalancerSourceRanges the Server enforces itself. It is set if the pod
	// has host ports, through which clients bypass the Service. Otherwise it is zero, and the nodes enforce them.
	SourceRangesService model.ServiceName
}

// Timeouts limits how long the proxy waits for clients and backends. A zero field uses the default of ingress-nginx.
type Timeouts struct {
	Connect   time.Duration // for connecting to a backend; default 5 s
	BackendIO time.Duration // for each read from or write to a backend; default 60 s
	TCPAck    time.Duration // for a backend's host to acknowledge sent data; default 60 s
	ClientIO  time.Duration // for each read from or write to a client during a request; default 60 s
	Idle      time.Duration // between two requests on a client connection; default 75 s
}

// setDefaults checks the required fields, and fills in the optional ones.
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

	c.Timeouts.Connect = cmp.Or(c.Timeouts.Connect, 5*time.Second)
	c.Timeouts.BackendIO = cmp.Or(c.Timeouts.BackendIO, time.Minute)
	c.Timeouts.ClientIO = cmp.Or(c.Timeouts.ClientIO, model.DefaultReadTimeout)
	c.Timeouts.Idle = cmp.Or(c.Timeouts.Idle, model.DefaultIdleTimeout)
	c.GracePeriod = cmp.Or(c.GracePeriod, shortGracePeriod)
	return nil
}

// defaultLingerTimeout is how long idle connections stay open when an HTTP server is replaced by another one. A request
// that arrives in this time is still answered, and its client is told to reconnect.
const defaultLingerTimeout = time.Second

// ErrPortInUse is returned when another process is listening on one of the proxy's addresses and ports.
var ErrPortInUse = errors.New("port in use")

// listenRetryInterval is the delay between attempts to listen on a port that could not be opened.
const listenRetryInterval = 2 * time.Second

// Server is the proxy of one node. Create it with New and call Run once. It implements apply.Publisher and
// prometheus.Collector.
type Server struct {
	prometheus.Collector
	cfg           Config
	chain         *filter.Chain
	routes        atomic.Pointer[filter.Routes]
	routesChanged chan struct{} // wakes up Run
	hasPublished  atomic.Bool   // Publish has applied a snapshot
	listenState   atomic.Pointer[listenState]
	cancelDials   context.CancelFunc

	gatewayPorts, classPorts *targetPorts
	classEntryPoints         classEntryPoints
	external                 externalConns

	tunnels      tunnel.Set
	streamServer *stream.Server
	stapler      *ocspStapler
	http3        http3State

	latestSnapshot atomic.Pointer[model.Snapshot] // Withdraw sets it too, so that source ranges apply before Publish

	mu         sync.Mutex  // serializes Withdraw and Publish, and guards latestPlan
	latestPlan *route.Plan // built from latestSnapshot, including backend changes that are still held back
}

// listenState describes the listeners of the shared Ingress address.
type listenState struct {
	ports   route.Ports // zero while not listening
	problem string
}

func (s *listenState) isListening() bool { return s.ports != route.Ports{} }

// New returns a Server for cfg. The Server does not listen until Run is called.
func New(cfg Config) (*Server, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}

	loopToken, err := filter.LoopToken(cfg.DefaultCertificate)
	if err != nil {
		return nil, err
	}

	dialCtx, cancelDials := context.WithCancel(context.Background())
	s := &Server{
		cfg:           cfg,
		routesChanged: make(chan struct{}, 1),
		cancelDials:   cancelDials,
		http3:         http3State{problems: map[*http3Port]string{}},
		latestPlan:    route.New(model.EmptySnapshot()),
	}
	s.gatewayPorts = newTargetPorts(s, diffGatewayPorts)
	s.classPorts = newTargetPorts(s, diffClassPorts)

	var running *filter.RunningRequests
	if cfg.Pod.hasHostPorts() { // only AwaitLongRequests needs the count
		running = filter.NewRunningRequests()
	}

	dialer := s.newDialer(dialCtx)
	s.chain = filter.New(filter.Config{
		Settings:         cfg.Settings,
		Ports:            cfg.Ports,
		Routes:           s.routes.Load,
		LoopToken:        loopToken,
		Spool:            cfg.Spool,
		Budget:           cfg.Budget,
		RequestTimeout:   s.requestTimeout,
		Tunnels:          &s.tunnels,
		Running:          running,
		Resolver:         dialer.Resolver,
		OnBackendFailure: cfg.OnBackendFailure,
		Metrics:          record.NewMetrics(func(ref model.ObjectRef) bool { return s.Plan().HasIngressOrRoute(ref) }),
		AccessLogger:     record.AccessLogger{Format: cfg.AccessLog, Writer: cfg.AccessLogWriter},
		BodyReadTimeout:  cfg.Timeouts.ClientIO,
		Log:              cfg.Log,
	})
	dialer.OnEject = s.chain.ReportEjection

	s.streamServer = newStreamServer(s)
	s.stapler = &ocspStapler{ctx: dialCtx, httpPost: s.chain.Resolver.Post, log: cfg.Log, staples: map[stapleKey]*staple{}}
	s.Collector = newCollector(s)

	s.routes.Store(&filter.Routes{Plan: s.latestPlan, Pools: upstream.NewPools(dialer)})
	s.listenState.Store(&listenState{})
	s.latestSnapshot.Store(model.EmptySnapshot())
	return s, nil
}

// newDialer returns the dialer for backends, with its resolver. All dials are canceled when ctx is done.
func (s *Server) newDialer(ctx context.Context) *upstream.Dialer {
	cfg := &s.cfg
	dialer := &upstream.Dialer{
		Dial:           cfg.Dial,
		BaseContext:    ctx,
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
	return dialer
}

// Listening reports whether the Server accepts requests for Ingresses. On a node it listens only while there is an
// Ingress to serve, which leaves the ports free for other processes until then.
func (s *Server) Listening() bool { return s.listenState.Load().isListening() }

// ListenPorts returns the ports on which Ingresses are served, or zero while the Server is not listening. known is
// false while Run has yet to open or close the ports for the current routes, such as right after startup.
func (s *Server) ListenPorts() (ports route.Ports, known bool) {
	state := s.listenState.Load()
	shouldListen := !s.hasNothingToServe()
	upToDate := state.problem != "" || state.isListening() == shouldListen
	return state.ports, upToDate && s.hasPublished.Load()
}

// hasNothingToServe reports whether the Server should keep its ports closed. On a node, it should while there are no
// Ingresses. In a pod, it should until the first routes arrive, so that valid requests do not get 404.
func (s *Server) hasNothingToServe() bool {
	if s.cfg.Pod != nil {
		return !s.hasPublished.Load()
	}
	return s.Plan().Empty()
}

// Problem describes the ports that the Server should serve but cannot. It returns "" if there are none.
func (s *Server) Problem() string {
	problems := []string{s.listenState.Load().problem}
	problems = append(problems, s.classPorts.allProblems()...)
	problems = append(problems, s.gatewayPorts.allProblems()...)
	problems = append(problems, s.streamServer.Problems()...)
	problems = append(problems, s.http3.allProblems()...)

	plan := s.Plan()
	// Report an unreachable class only if it has routes.
	for _, class := range plan.DedicatedClasses() {
		reason := plan.UnreachableReason(class)
		if reason != "" && !plan.ClassView(class).Empty() {
			problems = append(problems, reason)
		}
	}
	problems = append(problems, s.missingUDPPortProblem())

	problems = slices.DeleteFunc(problems, func(problem string) bool { return problem == "" })
	return strings.Join(problems, "; ")
}

// setListenState stores the state of the shared listeners. If the state has changed, it logs any problem and calls
// OnChange.
func (s *Server) setListenState(next listenState) {
	old := s.listenState.Swap(&next)
	if *old == next {
		return
	}

	if next.problem != "" {
		s.cfg.Log.Warn("ingress: not listening", "problem", next.problem)
	}
	s.cfg.OnChange()
}

// Run serves until ctx is done, and returns nil after everything that it started has stopped. A port that is in use is
// not fatal: Run keeps retrying, and Problem reports it.
func (s *Server) Run(ctx context.Context) error {
	defer s.close()

	drained := make(chan struct{})
	var tunnelWG sync.WaitGroup
	tunnelWG.Go(func() { s.drainTunnels(ctx, drained) })
	defer tunnelWG.Wait()
	defer close(drained)

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.gatewayPorts.run(ctx) })
	wg.Go(func() { s.classPorts.run(ctx) })
	wg.Go(func() { s.streamServer.Run(ctx, s.streamGracePeriod) })

	// active serves the shared Ingress address. It is nil while not listening, and its methods then do nothing.
	var active *acceptor
	for {
		// Listen only while there is something to serve.
		var retry <-chan time.Time
		if s.hasNothingToServe() {
			s.setListenState(listenState{})
			active.stop(min(s.cfg.GracePeriod, shortGracePeriod), 0)
			active = nil
		} else if active == nil {
			var err error
			active, err = s.startSharedAcceptor(ctx)
			if err != nil {
				s.setListenState(listenState{problem: notServingMessagePrefix + err.Error()})
				retry = time.After(listenRetryInterval)
			} else {
				s.external.acceptor.Store(active)
				s.setListenState(listenState{ports: active.sharedPorts})
			}
		}
		active.syncHTTP3()

		select {
		case <-ctx.Done():
			s.external.awaitRelease()
			s.setListenState(listenState{})
			active.stop(s.shutdownTimeouts())
			return nil
		case <-s.routesChanged:
		case <-retry:
		case err := <-active.listenErrors(): // drop the connections; the next iteration listens again
			s.setListenState(listenState{problem: notServingMessagePrefix + err.Error()})
			active.stop(0, 0)
			active = nil
		}
	}
}

const notServingMessagePrefix = "no Ingress is served: "

// close stops the background work, and closes all connections to backends.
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
