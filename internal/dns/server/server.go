// Package server answers DNS queries over UDP and TCP. It answers for the cluster's zones from a dns.Table, and handles
// all other names with the directives of a Corefile.
//
//	server.go     Server: configuration, startup and shutdown
//	udp.go        serves a UDP socket in batches
//	tcp.go        serves TCP connections
//	query.go      parses a query, and starts and finishes its reply
//	respond.go    runs a query through the plugin chain; most queries are answered here
//	upstream.go   builds replies from the answers of upstreams
//	rewrite.go    answers a rewritten query, and converts the reply back
//	cname.go      resolves the target of a CNAME through all directives
//	shuffle.go    randomizes the order of the addresses in a reply
//	ports.go      serves the server blocks on other ports, as targets of forwards
//	authority.go  an authoritative-only server for one zone, for other machines
//	errorlog.go   logs failed and rejected queries
//	metrics.go    counts queries and replies
//	collect.go    exports the metrics under CoreDNS's names
//	client.go     a DNS client for minato's own lookups
//
// Each UDP socket has one goroutine that reads, answers and writes in batches. A query for a cluster name starts no
// goroutine and does not allocate, and forwarded queries never delay it. Sockets are bound to specific addresses, so
// that replies come from the address that was queried, and other processes can use port 53 on other addresses.
//
// This package knows nothing about Services; package dns builds the table. It does not validate DNSSEC, and uses TLS
// only toward upstreams.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/dns/failednames"
	"minato/internal/dns/forward"
	"minato/internal/dns/listen"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/sys/graceful"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// Config configures a Server. Netns, Addrs and Table are required.
type Config struct {
	Netns      netns.NS     // network namespace to listen in
	Addrs      []netip.Addr // addresses to listen on; added to lo while the server runs, unless AddrsExist is set
	AddrsExist bool         // see listen.Config
	Port       uint16       // the default is 53
	Table      *dns.Table   // records of the cluster's zones
	Log        *slog.Logger // the default is slog.Default()

	// AllowedClients lists the address ranges that may send queries. If it is empty, all clients may. The server's own
	// addresses are always allowed.
	AllowedClients []netip.Prefix
	// IsClusterClient reports whether an address belongs to the cluster. Such clients are allowed even outside
	// AllowedClients. It may be nil.
	IsClusterClient func(netip.Addr) bool

	// CheckConfigured returns an error for as long as the settings are not ready to be served. It may be nil.
	CheckConfigured func() error

	Settings      directive.Settings // initial settings, used until Configure is called
	HostAddrs     []netip.Addr       // overrides directive.Settings.HostAddrs in all settings
	UpstreamNetns netns.NS           // namespace from which upstreams are queried: the host's, where 127.0.0.53 works
	ClusterCIDRs  []netip.Prefix     // Service and pod ranges; upstreams in them are queried from Netns

	SharedNetns       bool          // see listen.Config
	MetricsPort       uint16        // port for /metrics on the same addresses; 0 disables it
	Handover          *handover.Set // passes sockets from the old process to the new one; may be nil
	UDPSocketsPerAddr int           // the default is one per CPU, or just one with at most two CPUs
}

// Server is the DNS server of one node. Create it with New and call Run once. It implements prometheus.Collector.
type Server struct {
	cfg            Config
	log            *slog.Logger
	notReadyReason atomic.Pointer[string] // nil while the server is answering queries
	socketsClaimed atomic.Bool            // see HasClaimedSockets

	authority Authority // if set, it answers all queries instead of the table and the settings

	settings                               atomic.Pointer[directive.Blocks]
	forwarder                              *forward.Forwarder
	failedNames                            failednames.Table
	recordSearchStep                       directive.Observer // a field, so that a query need not allocate it
	failureLogSampler, rejectionLogSampler logSampler
	innerServers                           innerServers
	refusedQueries                         atomic.Uint64 // queries from clients that are not allowed
	acceptedConns                          atomic.Uint64 // TCP connections accepted so far

	countersMu sync.Mutex
	counters   []*socketCounters
}

// New returns a Server. It does not listen until Run is called.
func New(cfg Config) (*Server, error) {
	if len(cfg.Addrs) == 0 || cfg.Table == nil {
		return nil, errors.New("the DNS server needs an address and a table")
	}

	cfg.Port = cmp.Or(cfg.Port, 53)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	if cfg.UDPSocketsPerAddr == 0 {
		cfg.UDPSocketsPerAddr = 1
		if n := runtime.GOMAXPROCS(0); n > 2 {
			cfg.UDPSocketsPerAddr = n
		}
	}

	s := &Server{cfg: cfg, log: cfg.Log}
	s.recordSearchStep = func(_ *slog.Logger, q *directive.Query, reply []byte) {
		if len(reply) > 0 {
			s.failedNames.RecordReply(q, replyRcode(reply), replyHasAnswers(reply), time.Now())
		}
	}

	var listenAddrs []netip.AddrPort
	for _, a := range cfg.Addrs {
		listenAddrs = append(listenAddrs, netip.AddrPortFrom(a, cfg.Port))
	}
	s.forwarder = forward.New(forward.Config{
		ListenAddrs:  listenAddrs,
		Netns:        cfg.UpstreamNetns,
		ServerLabel:  s.serverLabel(),
		Log:          cfg.Log,
		ClusterCIDRs: cfg.ClusterCIDRs,
		ClusterNetns: cfg.Netns,
	})

	s.settings.Store(&directive.Blocks{}) // Configure expects previous settings to replace
	if err := s.Configure(cfg.Settings); err != nil {
		return nil, fmt.Errorf("configure the DNS server: %w", err)
	}

	s.setNotReady("not started")
	return s, nil
}

// serverLabel returns the value of the "server" label in metrics, in the same format as CoreDNS.
func (s *Server) serverLabel() string { return fmt.Sprintf("dns://:%d", s.cfg.Port) }

func (s *Server) setNotReady(reason string) { s.notReadyReason.Store(&reason) }

// Configure replaces the settings. If it fails, the old settings stay active. Queries that are waiting for an upstream
// are not interrupted. Configure must not be called concurrently.
func (s *Server) Configure(settings directive.Settings) error {
	settings, err := s.configurePorts(settings)
	if err != nil {
		return err
	}

	settings.HostAddrs = s.cfg.HostAddrs
	next, err := settings.Compile()
	if err != nil {
		return err
	}

	// Create a pool of upstreams for each forward rule. Link the pools of a server block in order, for the "next" option.
	lastPoolByZone := map[string]*forward.Pool{}
	for route := range next.Routes() {
		pool := s.forwarder.NewPool(route.Rule)
		if previous := lastPoolByZone[route.ServerZone]; previous != nil {
			previous.SetNext(pool)
		}
		route.Pool = pool
		lastPoolByZone[route.ServerZone] = pool
	}

	old := s.settings.Swap(next)
	s.forwarder.ClearCache()
	for route := range old.Routes() {
		route.Pool.Close()
	}
	return nil
}

// Directives returns the active settings in compiled form.
func (s *Server) Directives() *directive.Blocks { return s.settings.Load() }

// FailedNames returns the recent lookups of Services that do not exist. incomplete is true if a limit was reached.
//
// One query for SERVICE.NAMESPACE.svc.DOMAIN is not enough for an entry, because the client's search may still succeed.
// An entry appears at once if the search ends with a failed query for "SERVICE."; package failednames has all rules.
func (s *Server) FailedNames() (names []observed.FailedName, incomplete bool) {
	return s.failedNames.Report(s.cfg.Table.Snapshot(), time.Now())
}

// isClientAllowed reports whether the server answers queries from a client address.
func (s *Server) isClientAllowed(client netip.Addr) bool {
	client = client.WithZone("") // netip.Prefix never contains an address with an IPv6 zone
	switch {
	case client.IsLoopback() || slices.Contains(s.cfg.Addrs, client):
		return true
	case s.cfg.IsClusterClient != nil && s.Directives().ClusterClientsOnly:
		return s.cfg.IsClusterClient(client)
	case len(s.cfg.AllowedClients) == 0 || model.PrefixesContain(s.cfg.AllowedClients, client):
		return true
	}
	return s.cfg.IsClusterClient != nil && s.cfg.IsClusterClient(client)
}

// Ready reports whether the server is answering queries for the cluster's zones, and the reason if not.
func (s *Server) Ready() (ok bool, reason string) {
	if r := s.notReadyReason.Load(); r != nil {
		return false, *r
	}
	return s.cfg.Table.Ready()
}

// HasClaimedSockets reports whether Run has tried to open its sockets, or has found that it inherits none.
func (s *Server) HasClaimedSockets() bool { return s.socketsClaimed.Load() }

// shutdownGracePeriod is how long the server waits at shutdown for upstreams to answer the remaining queries.
const shutdownGracePeriod = 2 * time.Second

// Run serves DNS until ctx is done, and then returns nil. It returns an error if a socket fails or cannot be opened,
// except for the port conflicts that openSockets waits out. Before it returns, it stops all its goroutines and removes
// the addresses and redirects that it added.
func (s *Server) Run(ctx context.Context) (err error) {
	defer s.setNotReady("stopped")
	defer s.innerServers.close()
	defer s.forwarder.Close()

	// If the server is an endpoint of the DNS Service, keep its port closed until the Corefile is loaded. Clients then get
	// "connection refused" and can try another endpoint at once. During a handover, do not wait: the new process must take
	// over the sockets before the old one exits.
	refuseWhileWaiting := s.cfg.AddrsExist && !s.cfg.Handover.HasPredecessor()
	if refuseWhileWaiting {
		s.socketsClaimed.Store(true)
		if err := s.awaitSettings(ctx); err != nil {
			return nil // ctx is done
		}
	}

	s.setNotReady("starting to listen")
	socks, err := s.openSockets(ctx)
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, socks.Close()) }()

	// Wait for the Corefile before reading queries. After a handover, also wait for the initial sync of the records; the
	// old process answers in the meantime.
	if err := s.awaitSettings(ctx); err != nil {
		return nil
	}
	if socks.Inherited {
		s.awaitTable(ctx)
	}

	serving, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	var wg sync.WaitGroup
	wg.Go(func() { socks.Reconcile(serving) })
	s.serveSockets(serving, stop, &wg, socks)
	s.serveMetrics(serving, &wg, socks.Metrics)
	s.notReadyReason.Store(nil)
	s.log.Info("dns: listening",
		"addresses", s.cfg.Addrs, "port", s.cfg.Port, "namespace", s.cfg.Netns.String(), "sockets", len(socks.UDP))

	<-serving.Done()

	// Stop taking queries, and give the upstreams a grace period to answer the pending ones.
	s.setNotReady("stopping")
	socks.StopReading()
	graceTimer := time.AfterFunc(shutdownGracePeriod, s.forwarder.Cancel)
	defer graceTimer.Stop()
	wg.Wait()
	s.forwarder.Close() // before the sockets close, so that the last replies can be sent

	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(serving)
}

// serveSockets starts a goroutine for each DNS socket. If a socket fails, its goroutine calls stop with the error.
func (s *Server) serveSockets(serving context.Context, stop func(error), wg *sync.WaitGroup, socks *listen.Sockets) {
	startServing := func(serve func() error) {
		wg.Go(func() {
			if err := serve(); err != nil {
				stop(fmt.Errorf("serve DNS: %w", err))
			}
		})
	}

	for _, conn := range socks.UDP {
		startServing(func() error { return s.serveUDP(conn) })
	}
	for _, listener := range socks.TCP {
		startServing(func() error { return s.serveTCP(serving, listener) })
	}
}

// serveMetrics starts an HTTP server for /metrics on each listener. Their failures are only logged.
func (s *Server) serveMetrics(serving context.Context, wg *sync.WaitGroup, listeners []net.Listener) {
	registry := prometheus.NewRegistry()
	registry.MustRegister(s)
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))

	for _, listener := range listeners {
		wg.Go(func() {
			if err := graceful.ServeUntilDone(serving, &http.Server{Handler: mux}, listener, 0); err != nil {
				s.log.Warn("dns: metrics are no longer served", "address", listener.Addr(), "error", err)
			}
		})
	}
}

// listenRetryInterval is how often the server tries again to open a port that another process is using.
const listenRetryInterval = 2 * time.Second

// openSockets opens the server's sockets. If Config.AddrsExist is set and another process is using the port, it retries
// until the port is free.
func (s *Server) openSockets(ctx context.Context) (*listen.Sockets, error) {
	cfg := listen.Config{
		Netns:             s.cfg.Netns,
		Addrs:             s.cfg.Addrs,
		Port:              s.cfg.Port,
		AddrsExist:        s.cfg.AddrsExist,
		MetricsPort:       s.cfg.MetricsPort,
		UDPSocketsPerAddr: s.cfg.UDPSocketsPerAddr,
		SharedNetns:       s.cfg.SharedNetns,
		Handover:          s.cfg.Handover,
		Log:               s.log,
	}

	warned := false
	for {
		socks, err := listen.Open(ctx, cfg)
		s.socketsClaimed.Store(true)
		if !s.cfg.AddrsExist || !errors.Is(err, listen.ErrPortInUse) {
			return socks, err
		}

		s.setNotReady(err.Error())
		if !warned {
			s.log.Warn("dns: this node answers no questions until the port is free", "error", err)
			warned = true
		}
		if err := wake.Sleep(ctx, listenRetryInterval); err != nil {
			return nil, ctx.Err()
		}
	}
}

// awaitSettings waits until Config.CheckConfigured succeeds. It returns an error only if ctx is done first.
func (s *Server) awaitSettings(ctx context.Context) error {
	if s.cfg.CheckConfigured == nil {
		return nil
	}

	for {
		reason := s.cfg.CheckConfigured()
		if reason == nil {
			return nil
		}

		s.setNotReady(reason.Error())
		if err := wake.Sleep(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
}

// awaitTable waits up to a minute for the table's initial sync. Meanwhile, the old process keeps answering on the
// inherited sockets.
func (s *Server) awaitTable(ctx context.Context) {
	const (
		pollInterval = 2 * time.Millisecond
		timeout      = time.Minute
	)

	s.setNotReady("waiting until all Services are read, while the old process answers")
	deadline := time.Now().Add(timeout)
	for ctx.Err() == nil && time.Now().Before(deadline) {
		if ready, _ := s.cfg.Table.Ready(); ready {
			return
		}
		time.Sleep(pollInterval)
	}
}
