package node

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/dns/corefile"
	"minato/internal/model"
	"minato/internal/sys/graceful"
)

// Pod runs the DNS server or the Ingress proxy in an unprivileged pod, without any kernel rules. If neither is
// configured, it only serves the controller's probes and metrics. It is safe for concurrent use.
type Pod struct {
	node     *Node
	metrics  http.Handler
	progress apply.Progress

	synced          atomic.Bool                              // the initial sync has been applied
	forcedUnready   atomic.Bool                              // fail the readiness probe, but keep serving
	processSettings atomic.Pointer[corefile.ProcessSettings] // never nil
}

// NewPod creates a Pod. Call Start to run it. cfg.Node must have the pod's addresses but no name, because the pod
// serves clients on all nodes.
//
// Metrics are served at cfg.MetricsAddrs[0]. The default is all addresses, or loopback for the controller.
func NewPod(cfg Config) (*Pod, error) {
	n := &Node{cfg: cfg}
	p := &Pod{node: n}
	p.processSettings.Store(new(corefile.ProcessSettings))

	metrics := prometheus.NewRegistry()
	metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		// The node name is empty in a pod.
		cfg.Board.Collector(""), status.QuarantineCollector(cfg.Source.Current), status.BuildInfoCollector())
	metrics.MustRegister(cfg.Collectors...)

	// A pod runs either DNS or the HTTP proxy. The controller's pod runs neither.
	var publishers []apply.Publisher
	if d := cfg.DNS; d != nil {
		publishers = append(d.publishers(), d.clients)
		metrics.MustRegister(d.server)
		n.addServer("DNS", d.server.Run)
		n.addComponent("names on disk", d.saveRecords)
	} else if cfg.Ingress != nil {
		if err := n.openIngress(); err != nil {
			return nil, err
		}
		n.openDrainer()
		publishers = []apply.Publisher{n.ingress, n.drainer}
		metrics.MustRegister(n.ingress, n.drainer)
	}

	p.metrics = promhttp.HandlerFor(metrics, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
	n.addServer("probes and metrics", p.serveHTTP)
	n.addComponent("data path", apply.New(apply.Config{
		Source:     cfg.Source,
		Node:       cfg.Node,
		Board:      cfg.Board,
		Log:        cfg.Log,
		Progress:   &p.progress,
		Publishers: append(publishers, readinessPublisher{p}),
		Plan:       n.dryRunPlanner(),
	}).Run)
	return p, nil
}

// Start starts all components. See Node.Start.
func (p *Pod) Start(run, serve StartFunc) { p.node.Start(run, serve) }

// Node returns the Node that reports the Pod's state. It has no dataplane.
func (p *Pod) Node() *Node { return p.node }

// readinessPublisher marks the Pod as synced. It runs after all other Publishers have received the snapshot.
type readinessPublisher struct{ *Pod }

func (readinessPublisher) Name() string { return "readiness" }

func (readinessPublisher) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish marks the Pod as synced once it has everything that it needs to serve. For DNS, that includes a valid
// Corefile. With an invalid one, new pods never become ready, so a rollout keeps the old pods.
func (r readinessPublisher) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	complete := next.Complete
	if r.node.ingress != nil {
		complete = next.IngressesSynced && next.GatewayAPI.Synced
	}
	if d := r.node.cfg.DNS; d != nil {
		// Also pick up the Corefile's lameduck period and probe addresses.
		process := d.corefile.ProcessSettings()
		r.processSettings.Store(&process)
		complete = d.corefile.HasValidConfig()
	}
	if complete {
		r.synced.Store(true)
	}
	return nil
}

// Ready returns nil if the Pod has finished its initial sync and serves clients.
func (p *Pod) Ready() error {
	d := p.node.cfg.DNS
	switch {
	case !p.synced.Load() && d != nil && d.corefile.Problem() != "":
		return errInvalidCorefile
	case !p.synced.Load():
		return errors.New("not all objects have been read from the API; see the log")
	case d != nil:
		if ok, reason := d.server.Ready(); !ok {
			return errors.New(reason)
		}
	case p.node.ingress != nil && (!p.node.ingress.Listening() || !p.node.ingress.GatewaysSynced()):
		return errors.New("the HTTP proxy does not listen; see the log")
	}

	if ready := p.node.cfg.CheckReady; ready != nil {
		return ready()
	}
	return nil
}

// SetUnready makes the readiness probe fail while the Pod keeps serving. With false, the probe can pass again.
func (p *Pod) SetUnready(unready bool) { p.forcedUnready.Store(unready) }

// Lameduck returns how long the Pod keeps serving after it is told to stop, as set in the Corefile.
func (p *Pod) Lameduck() time.Duration { return p.processSettings.Load().Lameduck }

// AwaitLongRequests blocks while requests run that stopping the Pod would cut. See proxy.Server.AwaitLongRequests.
func (p *Pod) AwaitLongRequests(ctx context.Context) {
	if p.node.ingress != nil {
		p.node.ingress.AwaitLongRequests(ctx)
	}
}

// livenessTimeout is how long a change may stay unapplied before the liveness probe fails, as in kube-proxy.
const livenessTimeout = time.Minute

// probeMux serves the liveness and readiness probes, at both the agent's paths and CoreDNS's.
func (p *Pod) probeMux() *http.ServeMux {
	live := func(w http.ResponseWriter, _ *http.Request) {
		// The pod is stuck if a change has been pending for too long. A slow initial sync does not count.
		waitingSince, appliedAt := p.progress.Times()
		if !appliedAt.IsZero() && !waitingSince.IsZero() && time.Since(waitingSince) > livenessTimeout {
			http.Error(w, "changes are no longer applied", http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "OK")
	}

	ready := func(w http.ResponseWriter, _ *http.Request) {
		switch err := p.Ready(); {
		case err != nil:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		case p.forcedUnready.Load():
			http.Error(w, "the pod is ending", http.StatusServiceUnavailable)
		default:
			_, _ = io.WriteString(w, "OK")
		}
	}

	mux := http.NewServeMux()
	mux.HandleFunc("/livez", live)
	mux.HandleFunc("/health", live)
	mux.HandleFunc("/readyz", ready)
	mux.HandleFunc("/ready", ready)
	return mux
}

// httpAddresses returns the addresses on which the Pod serves probes. An address maps to true if it also serves
// /metrics.
func (p *Pod) httpAddresses() map[string]bool {
	cfg := &p.node.cfg
	metricsHost := "" // empty means all addresses
	if len(cfg.MetricsAddrs) > 0 && !cfg.MetricsAddrs[0].IsUnspecified() {
		metricsHost = cfg.MetricsAddrs[0].String()
	}

	// The controller needs a port of its own, because it shares the host network with the agent. It listens on loopback
	// and on metricsHost, unless MetricsAddrs asks for all addresses.
	if isController := cfg.DNS == nil && cfg.Ingress == nil; isController {
		port := strconv.Itoa(model.ControllerPort)
		if len(cfg.MetricsAddrs) > 0 && metricsHost == "" {
			return map[string]bool{":" + port: true}
		}
		return map[string]bool{"127.0.0.1:" + port: true, net.JoinHostPort(cmp.Or(metricsHost, "127.0.0.1"), port): true}
	}

	healthPort := strconv.Itoa(model.HealthPort)
	metricsPort := strconv.Itoa(model.MetricsPort)
	if cfg.DNS != nil {
		metricsPort = strconv.Itoa(model.DNSMetricsPort)
	}
	addrs := map[string]bool{
		":" + healthPort: false,
		net.JoinHostPort(metricsHost, metricsPort): true,
	}

	// The Corefile may add listen addresses. Those serve /metrics only if MetricsAddrs does not restrict it.
	for _, address := range p.processSettings.Load().HTTPAddrs {
		_, port, _ := net.SplitHostPort(address) // package corefile has validated the address
		if port != metricsPort && port != healthPort {
			addrs[address] = metricsHost == ""
		}
	}
	return addrs
}

// serveHTTP keeps a server running on each of httpAddresses until ctx is canceled. It retries an address that it cannot
// listen on.
func (p *Pod) serveHTTP(ctx context.Context) error {
	var servers sync.WaitGroup
	defer servers.Wait()

	stopByAddr := map[string]context.CancelFunc{}
	listenFailed := map[string]bool{} // so that repeated failures are logged only once
	for {
		// The addresses can change with the Corefile. Stop the servers that are no longer wanted.
		desired := p.httpAddresses()
		for address, stop := range stopByAddr {
			if _, ok := desired[address]; !ok {
				stop()
				delete(stopByAddr, address)
			}
		}

		// Start a server on each new address.
		for address, withMetrics := range desired {
			if stopByAddr[address] != nil {
				continue
			}

			l, err := p.node.cfg.Sockets.Listener("health/"+address, func() (net.Listener, error) {
				return p.node.netns.Listen(ctx, "tcp", address)
			})
			if err != nil && !listenFailed[address] {
				p.node.cfg.Log.Warn("cannot serve probes and metrics; trying again", "address", address, "error", err)
			}
			listenFailed[address] = err != nil
			if err != nil {
				continue
			}

			mux := p.probeMux()
			if withMetrics {
				mux.Handle("/metrics", p.metrics)
			}

			serving, stop := context.WithCancel(ctx)
			stopByAddr[address] = stop
			servers.Go(func() { _ = graceful.ServeUntilDone(serving, &http.Server{Handler: mux}, l, 0) })
		}

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Second):
		}
	}
}
