package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"minato/internal/apply"
	"minato/internal/sys/wake"
)

// familyHealth is the status of one IP family. Both families always have the same status here, because they are applied
// together.
type familyHealth struct {
	LastUpdated time.Time `json:"lastUpdated"`
	Healthy     bool      `json:"healthy"`
}

// nodeHealth is the body of /healthz and /livez, in the format of
// k8s.io/kubernetes/pkg/proxy/healthcheck/proxy_health.go.
type nodeHealth struct {
	LastUpdated  time.Time               `json:"lastUpdated"`
	CurrentTime  time.Time               `json:"currentTime"`
	NodeEligible *bool                   `json:"nodeEligible,omitempty"` // /healthz only
	Healthy      bool                    `json:"healthy"`
	Status       map[string]familyHealth `json:"status,omitempty"`
}

// HealthHandler serves /healthz, /livez and /readyz. Load balancers probe /healthz for Services with
// externalTrafficPolicy Cluster (KEP-3836). Only /healthz fails while the node is being deleted.
func (s *Server) HealthHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) { s.serveNodeHealth(w, probeHealthz) })
	mux.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) { s.serveNodeHealth(w, probeLivez) })
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		if err := s.CheckReady(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok")
	})
	return mux
}

// CheckReady returns an error if Config.CheckReady fails, if no snapshot has been applied yet, or if a change has been
// pending for SyncTimeout.
func (s *Server) CheckReady() error {
	if s.cfg.CheckReady != nil {
		if err := s.cfg.CheckReady(); err != nil {
			return err
		}
	}

	healthy, updated := s.proxyHealth(time.Now())
	switch {
	case updated.IsZero():
		return errors.New("no state of the cluster has been applied yet")
	case !healthy:
		return fmt.Errorf("a change has not been applied for %s", s.cfg.SyncTimeout)
	}
	return nil
}

// serverMetrics holds the Server's own metrics. They have the same names as in kube-proxy (pkg/proxy/metrics).
type serverMetrics struct {
	healthz, livez      *prometheus.CounterVec // responses by status code
	lastQueuedTimestamp prometheus.Collector
}

func newServerMetrics(progress *apply.Progress) serverMetrics {
	newResponseCounter := func(path string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "kubeproxy",
			Name:      "proxy_" + path + "_total",
			Help:      "Answers of /" + path + ", by status.",
		}, []string{"code"})
	}

	lastQueuedSeconds := func() float64 {
		queuedAt := progress.QueuedAt()
		if queuedAt.IsZero() {
			return 0
		}
		return float64(queuedAt.UnixNano()) / 1e9
	}

	return serverMetrics{
		healthz: newResponseCounter("healthz"),
		livez:   newResponseCounter("livez"),
		lastQueuedTimestamp: prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "kubeproxy",
			Name:      "sync_proxy_rules_last_queued_timestamp_seconds",
			Help:      "When something was last there to be programmed.",
		}, lastQueuedSeconds),
	}
}

// maxConcurrentScrapes limits concurrent requests for /metrics. The data path cannot be programmed while its counters
// are being read, so many requests would delay updates.
const maxConcurrentScrapes = 4

// metricsHandler serves the paths of kube-proxy's metrics port. If a collector fails, only its own metrics are missing.
func (s *Server) metricsHandler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	registry.MustRegister(s.metrics.healthz, s.metrics.livez, s.metrics.lastQueuedTimestamp)
	registry.MustRegister(s.cfg.Collectors...)

	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorHandling:       promhttp.ContinueOnError,
		MaxRequestsInFlight: maxConcurrentScrapes,
	}))
	mux.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") })
	mux.HandleFunc("/proxyMode", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "nftables") })
	return mux
}

// withLoopback returns addrs plus the loopback address of each of their IP families, because local clients expect
// kube-proxy's ports on localhost.
func withLoopback(addrs []netip.Addr) []netip.Addr {
	result := slices.Clone(addrs)
	for _, loopback := range []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()} {
		sameFamily := func(a netip.Addr) bool { return a.Is6() == loopback.Is6() }
		if slices.ContainsFunc(addrs, sameFamily) && !slices.Contains(addrs, loopback) {
			result = append(result, loopback)
		}
	}
	return result
}

// serveWithRetry serves handler on port at each of addrs until ctx is done, and retries after errors. If addrs is
// empty, it listens on all addresses. It sets claimed after the first attempt to listen.
func (s *Server) serveWithRetry(
	ctx context.Context, addrs []netip.Addr, port uint16, handler http.Handler, claimed *atomic.Bool,
) {
	if len(addrs) == 0 {
		addrs = []netip.Addr{netip.IPv6Unspecified()} // accepts IPv4 too
	}

	retryDelay := 10 * time.Second
	nextWarnAt := time.Now()
	if s.cfg.Sockets.HasPredecessor() {
		// The previous process may still listen on this port, but will release it soon. Retry quickly, and delay the warning.
		nextWarnAt = nextWarnAt.Add(retryDelay)
		retryDelay = 20 * time.Millisecond
	}

	for {
		listeners, err := s.listenAll(ctx, addrs, port)
		claimed.Store(true)
		if err == nil {
			err = s.serve(ctx, listeners, handler)
		}
		if ctx.Err() != nil {
			return
		}

		if !time.Now().Before(nextWarnAt) {
			s.cfg.Log.Warn("the node's health or metrics cannot be asked for; trying again", "port", port, "error", err)
			nextWarnAt = time.Now().Add(time.Minute)
		}

		// When replacing kube-proxy, poll a port that is in use quickly, to take it over as soon as it is released.
		if s.shouldWaitForPort(err) {
			s.portWaiter.waitForTurn(ctx)
			continue
		}
		if err := wake.Sleep(ctx, retryDelay); err != nil {
			return
		}
	}
}

// serve serves handler on the listeners of a port, until ctx is done or one of them fails.
func (s *Server) serve(ctx context.Context, listeners []net.Listener, handler http.Handler) error {
	// If another process has just released this port, it has probably released its other ports too.
	s.portWaiter.wakeAll()
	server := newHTTPServer(handler)
	serveErrs := make(chan error, len(listeners))
	for _, l := range listeners {
		s.goroutines.Go(func() { serveErrs <- server.Serve(l) })
	}
	defer server.Close()

	select {
	case <-ctx.Done():
		return nil
	case err := <-serveErrs:
		return err
	}
}

// nodeProbe identifies one of the node's health endpoints.
type nodeProbe int

const (
	probeLivez   nodeProbe = iota
	probeHealthz           // also fails if the node is not eligible for traffic
)

// serveNodeHealth responds to /healthz or /livez in kube-proxy's format.
func (s *Server) serveNodeHealth(w http.ResponseWriter, probe nodeProbe) {
	now := time.Now()
	healthy, lastUpdated := s.proxyHealth(now)
	report := nodeHealth{LastUpdated: lastUpdated, CurrentTime: now, Healthy: healthy, Status: map[string]familyHealth{}}
	// After the first update, list a status for each IP family that the node has.
	if n := s.node.Load(); n != nil && !lastUpdated.IsZero() {
		families := map[string]bool{"IPv4": n.Addr(false).IsValid(), "IPv6": n.Addr(true).IsValid()}
		for family, hasAddr := range families {
			if hasAddr {
				report.Status[family] = familyHealth{LastUpdated: lastUpdated, Healthy: healthy}
			}
		}
	}

	// Unlike /livez, /healthz also fails while the node is being deleted.
	ok := healthy
	counter := s.metrics.livez
	if probe == probeHealthz {
		counter = s.metrics.healthz
		eligible := s.isNodeEligible()
		report.NodeEligible = &eligible
		ok = ok && eligible
	}

	status := http.StatusServiceUnavailable
	if ok {
		status = http.StatusOK
		report.LastUpdated = now
	}

	counter.WithLabelValues(strconv.Itoa(status)).Inc()
	body, err := json.Marshal(report)
	if err != nil {
		panic(err) // cannot happen: times and booleans only
	}
	writeJSON(w, status, string(body))
}

// isNodeEligible reports whether the node exists and is not being deleted.
func (s *Server) isNodeEligible() bool {
	n := s.node.Load()
	return n != nil && !n.Terminating
}
