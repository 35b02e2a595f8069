// Package server answers DNS questions over UDP and TCP. It answers questions about the cluster's own zones from a
// dns.Table, and all others with the directives of a Corefile.
//
//	server.go   Server: starts and stops everything
//	udp.go      serves a UDP socket, many questions at a time
//	tcp.go      serves TCP connections
//	query.go    reads a question from the network, and begins and completes the reply
//	respond.go  finds the reply to a question; the way of most questions ends here
//	upstream.go  replies to questions that upstreams answer
//	rewrite.go  answers a question in place of the client's, and changes the reply back
//	cname.go    looks up the target of a CNAME with all directives
//	shuffle.go  gives the addresses in a reply a random order
//	ports.go    serves the server blocks on other ports, to which forwards lead
//	authority.go serves one zone to other machines, and nothing else
//	errors.go   logs queries without an answer, and those above a limit
//	metrics.go  counts questions and replies
//	collect.go  gives the metrics CoreDNS's names
//	client.go      is a client, for questions of our own
//
// One goroutine per UDP socket reads, answers and writes in batches. For a question about an own zone, the server
// starts no goroutine and allocates nothing, and questions for upstreams never delay these. Sockets are bound to
// explicit addresses: replies leave from the address that was asked, and other programs can use port 53 on theirs.
//
// It knows no Services: package dns makes the table. It does not validate DNSSEC, and uses TLS with upstreams only.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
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
	"minato/internal/dns/forward"
	"minato/internal/dns/listen"
	"minato/internal/model"
	"minato/internal/sys/graceful"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// Config is what a Server needs. Netns, Addrs and Table are required.
type Config struct {
	Netns      netns.NS     // namespace in which it listens
	Addrs      []netip.Addr // addresses to listen on; unless Own is set, the server adds them to lo and removes them later
	AddrsExist bool         // see listen.Config
	Port       uint16       // 0: 53
	Table      *dns.Table   // answers of the own zones
	Log        *slog.Logger // nil: slog.Default()

	// AllowedClients are the address ranges whose questions are answered. The server's own addresses are always allowed.
	// Empty: all are.
	AllowedClients []netip.Prefix
	// IsClusterClient reports whether an address outside Clients belongs to the cluster, and so is answered too. It may be
	// nil.
	IsClusterClient func(netip.Addr) bool

	// CheckConfigured returns an error until the server may answer with its settings. It may be nil.
	CheckConfigured func() error

	Settings      directive.Settings // in force until Configure is called
	HostAddrs     []netip.Addr       // see directive.Settings; it holds with all settings
	UpstreamNetns netns.NS           // namespace from which upstreams are asked: the host's, where 127.0.0.53 works
	ClusterCIDRs  []netip.Prefix     // ranges of Services and pods; upstreams in these are asked from Netns

	SharedNetns       bool          // see listen.Config
	MetricsPort       uint16        // port for /metrics at the same addresses; 0: none
	Handover          *handover.Set // passes sockets between an old and a new process; nil: none
	UDPSocketsPerAddr int           // UDP sockets for each address; 0: one, or with more than two processors one for each
}

// Server is the DNS server of one node. Make it with New and call Run once. It is a prometheus.Collector.
type Server struct {
	cfg            Config
	log            *slog.Logger
	notReadyReason atomic.Pointer[string] // why it does not answer; nil: it does

	authority Authority // if set, it answers in place of the table and the settings

	settings                         atomic.Pointer[directive.Blocks]
	forwarder                        *forward.Forwarder
	failureSampler, rejectionSampler logSampler // for the log
	inner                            innerServers
	refusedQueries                   atomic.Uint64 // questions of clients outside Config.AllowedClients
	acceptedConns                    atomic.Uint64 // TCP connections

	countersMu sync.Mutex
	counters   []*socketCounters
}

// New makes a server that does not listen yet.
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

	s.settings.Store(&directive.Blocks{})
	if err := s.Configure(cfg.Settings); err != nil {
		return nil, fmt.Errorf("configure the DNS server: %w", err)
	}

	s.setNotReady("not started")
	return s, nil
}

// serverLabel is the name of the server in metrics, as in CoreDNS.
func (s *Server) serverLabel() string { return fmt.Sprintf("dns://:%d", s.cfg.Port) }

func (s *Server) setNotReady(reason string) { s.notReadyReason.Store(&reason) }

// Configure changes the settings. If it fails, nothing changes. Questions that are with upstreams go on. It must not be
// called by several goroutines at the same time.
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

	last := map[string]*forward.Pool{} // of each server block
	for r := range next.Routes() {
		pool := s.forwarder.NewPool(r.Rule)
		if before := last[r.ServerZone]; before != nil {
			before.SetNext(pool)
		}
		r.Pool, last[r.ServerZone] = pool, pool
	}

	old := s.settings.Swap(next)
	s.forwarder.ClearCache()
	for r := range old.Routes() {
		r.Pool.Close()
	}
	return nil
}

// Directives returns the settings in force.
func (s *Server) Directives() *directive.Blocks { return s.settings.Load() }

// isClientAllowed reports whether questions of a client are answered.
func (s *Server) isClientAllowed(client netip.Addr) bool {
	client = client.WithZone("") // no range contains an address with a zone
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

// Ready reports whether questions about the own zones are answered, and the reason if not.
func (s *Server) Ready() (ok bool, reason string) {
	if r := s.notReadyReason.Load(); r != nil {
		return false, *r
	}
	return s.cfg.Table.Ready()
}

// shutdownGracePeriod is how long upstreams have to answer the last questions when the server stops.
const shutdownGracePeriod = 2 * time.Second

// Run listens until ctx ends, and then returns nil. It fails if it cannot listen; see listen for the exception. When it
// returns, everything that it has started and added is gone.
func (s *Server) Run(ctx context.Context) (err error) {
	defer s.setNotReady("stopped")
	defer s.inner.close()
	defer s.forwarder.Close()

	// An endpoint waits without a socket, so that clients are refused at once and can try another one. But a successor
	// has to claim the old process's sockets before that process ends.
	refuseWhileWaiting := s.cfg.AddrsExist && !s.cfg.Handover.HasPredecessor()
	if refuseWhileWaiting && s.awaitSettings(ctx) != nil {
		return nil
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

	if s.awaitSettings(ctx) != nil {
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
	registry := prometheus.NewRegistry()
	registry.MustRegister(s)
	metrics := http.NewServeMux()
	metrics.Handle("/metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	for _, l := range socks.Metrics {
		wg.Go(func() {
			if err := graceful.ServeUntilDone(serving, &http.Server{Handler: metrics}, l, 0); err != nil {
				s.log.Warn("dns: metrics are no longer served", "address", l.Addr(), "error", err)
			}
		})
	}

	s.notReadyReason.Store(nil)
	s.log.Info("dns: listening", "addresses", s.cfg.Addrs, "port", s.cfg.Port, "namespace", s.cfg.Netns.String(),
		"sockets", len(socks.UDP))
	<-serving.Done()
	s.setNotReady("stopping")
	socks.StopReading()
	defer time.AfterFunc(shutdownGracePeriod, s.forwarder.Cancel).Stop()

	wg.Wait()
	s.forwarder.Close() // while the sockets are there to send the last answers
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(serving)
}

// serveSockets starts a goroutine for each socket. One that fails calls stop.
func (s *Server) serveSockets(serving context.Context, stop func(error), wg *sync.WaitGroup, socks *listen.Sockets) {
	serve := func(f func() error) {
		wg.Go(func() {
			if err := f(); err != nil {
				stop(fmt.Errorf("serve DNS: %w", err))
			}
		})
	}
	for _, u := range socks.UDP {
		serve(func() error { return s.serveUDP(u) })
	}
	for _, l := range socks.TCP {
		serve(func() error { return s.serveTCP(serving, l) })
	}
}

// listenRetryInterval is how often the server tries to get its port from another program.
const listenRetryInterval = 2 * time.Second

// openSockets opens the sockets. At the machine's own addresses, another program may have the port; then listen waits until
// the port is free.
func (s *Server) openSockets(ctx context.Context) (*listen.Sockets, error) {
	for warned := false; ; warned = true {
		socks, err := listen.Open(ctx, listen.Config{
			Netns:             s.cfg.Netns,
			Addrs:             s.cfg.Addrs,
			Port:              s.cfg.Port,
			AddrsExist:        s.cfg.AddrsExist,
			MetricsPort:       s.cfg.MetricsPort,
			UDPSocketsPerAddr: s.cfg.UDPSocketsPerAddr,
			SharedNetns:       s.cfg.SharedNetns,
			Handover:          s.cfg.Handover,
			Log:               s.log,
		})
		if !s.cfg.AddrsExist || !errors.Is(err, listen.ErrPortInUse) {
			return socks, err
		}

		s.setNotReady(err.Error())
		if !warned {
			s.log.Warn("dns: this node answers no questions until the port is free", "error", err)
		}
		if wake.Sleep(ctx, listenRetryInterval) != nil {
			return nil, ctx.Err()
		}
	}
}

// awaitSettings waits until the server is configured. It returns an error only if ctx ends.
func (s *Server) awaitSettings(ctx context.Context) error {
	for s.cfg.CheckConfigured != nil {
		missing := s.cfg.CheckConfigured()
		if missing == nil {
			break
		}

		s.setNotReady(missing.Error())
		if err := wake.Sleep(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// awaitTable leaves questions to the old process until the table is complete.
func (s *Server) awaitTable(ctx context.Context) {
	const pause, limit = 2 * time.Millisecond, time.Minute
	s.setNotReady("waiting until all Services are read, while the old process answers")
	for deadline := time.Now().Add(limit); ctx.Err() == nil && time.Now().Before(deadline); time.Sleep(pause) {
		if ok, _ := s.cfg.Table.Ready(); ok {
			return
		}
	}
}
