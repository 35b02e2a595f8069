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

// Pod is DNS or Ingress in an ordinary pod; with neither, it is the controller. It needs no privileges, and programs
// nothing. Its methods may be called from any goroutine.
type Pod struct {
	node     *Node
	metrics  http.Handler
	progress apply.Progress

	synced          atomic.Bool                              // everything has been read and applied, at least once
	unready         atomic.Bool                              // see SetUnready
	processSettings atomic.Pointer[corefile.ProcessSettings] // never nil
}

// NewPod makes a Pod, and starts nothing of it. The Config's Node has the pod's addresses and no name, because the
// clients are on all nodes. The first of the MetricsAddrs counts. Without one, all addresses serve the metrics, but in
// the controller only the loopback does.
func NewPod(cfg Config) (*Pod, error) {
	n := &Node{cfg: cfg}
	p := &Pod{node: n}
	p.processSettings.Store(new(corefile.ProcessSettings))
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		cfg.Board.Collector(""), status.QuarantineCollector(cfg.Source.Current), status.BuildInfoCollector())
	metrics.MustRegister(cfg.Collectors...)
	var publishers []apply.Publisher
	if d := cfg.DNS; d != nil {
		publishers = append(d.publishers(), d.clients)
		metrics.MustRegister(d.server)
		n.addServer("DNS", d.server.Run)
		n.addComponent("names on disk", d.saveNames)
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

// Node returns the part of the Pod that answers questions about its state. It has no Proxy.
func (p *Pod) Node() *Node { return p.node }

// readinessPublisher is the last apply.Publisher of a Pod.
type readinessPublisher struct{ *Pod }

func (readinessPublisher) Name() string { return "readiness" }

func (readinessPublisher) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish waits for a valid Corefile, because a new pod has no earlier one. So a rollout keeps the pods that have.
func (r readinessPublisher) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	complete := next.Complete
	if r.node.ingress != nil {
		complete = next.IngressesSynced && next.GatewayAPI.Synced
	}
	if d := r.node.cfg.DNS; d != nil {
		process := d.corefile.ProcessSettings()
		r.processSettings.Store(&process)
		complete = d.corefile.HasValidConfig()
	}
	if complete {
		r.synced.Store(true)
	}
	return nil
}

// Ready returns nil if the Pod serves clients with a complete state.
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

// SetUnready makes the readiness probe fail although the Pod serves, or pass again.
func (p *Pod) SetUnready(unready bool) { p.unready.Store(unready) }

// Lameduck is how long the Corefile wants the Pod to go on after it is told to end.
func (p *Pod) Lameduck() time.Duration { return p.processSettings.Load().Lameduck }

// livenessTimeout is how long a change may wait before the liveness probe fails, as in kube-proxy.
const livenessTimeout = time.Minute

// probeMux answers at the paths of the agent and of CoreDNS.
func (p *Pod) probeMux() *http.ServeMux {
	live := func(w http.ResponseWriter, _ *http.Request) {
		if waiting, reached := p.progress.Times(); !reached.IsZero() && !waiting.IsZero() && time.Since(waiting) > livenessTimeout {
			http.Error(w, "changes are no longer applied", http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "OK")
	}

	ready := func(w http.ResponseWriter, _ *http.Request) {
		switch err := p.Ready(); {
		case err != nil:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		case p.unready.Load():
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

// httpAddresses returns where the Pod answers probes, and whether it also serves the metrics there.
func (p *Pod) httpAddresses() map[string]bool {
	cfg := &p.node.cfg
	host := ""
	port := model.MetricsPort
	if len(cfg.MetricsAddrs) > 0 && !cfg.MetricsAddrs[0].IsUnspecified() {
		host = cfg.MetricsAddrs[0].String()
	}

	if cfg.DNS == nil && cfg.Ingress == nil { // in the network of a node, whose agent has the usual ports
		port := strconv.Itoa(model.ControllerPort)
		if len(cfg.MetricsAddrs) > 0 && host == "" {
			return map[string]bool{":" + port: true}
		}
		return map[string]bool{"127.0.0.1:" + port: true, net.JoinHostPort(cmp.Or(host, "127.0.0.1"), port): true}
	}

	if cfg.DNS != nil {
		port = model.DNSMetricsPort
	}

	addrs := map[string]bool{":" + strconv.Itoa(model.HealthPort): false, net.JoinHostPort(host, strconv.Itoa(port)): true}
	for _, address := range p.processSettings.Load().HTTPAddrs {
		_, number, _ := net.SplitHostPort(address) // package corefile has checked it
		if number != strconv.Itoa(port) && number != strconv.Itoa(model.HealthPort) {
			addrs[address] = host == ""
		}
	}
	return addrs
}

// serveHTTP follows httpAddresses until ctx ends. It keeps trying an address that cannot be opened.
func (p *Pod) serveHTTP(ctx context.Context) error {
	var servers sync.WaitGroup
	defer servers.Wait()

	open := map[string]context.CancelFunc{}
	failed := map[string]bool{}
	for {
		desired := p.httpAddresses()
		for address, stop := range open {
			if _, ok := desired[address]; !ok {
				stop()
				delete(open, address)
			}
		}

		for address, withMetrics := range desired {
			if open[address] != nil {
				continue
			}

			l, err := p.node.cfg.Sockets.Listener("health/"+address, func() (net.Listener, error) {
				return p.node.netns.Listen(ctx, "tcp", address)
			})
			if err != nil && !failed[address] {
				p.node.cfg.Log.Warn("cannot serve probes and metrics; trying again", "address", address, "error", err)
			}

			failed[address] = err != nil
			if err != nil {
				continue
			}

			mux := p.probeMux()
			if withMetrics {
				mux.Handle("/metrics", p.metrics)
			}

			serving, stop := context.WithCancel(ctx)
			open[address] = stop
			servers.Go(func() { _ = graceful.ServeUntilDone(serving, &http.Server{Handler: mux}, l, 0) })
		}

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Second):
		}
	}
}
