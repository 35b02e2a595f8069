//go:build linux

package kernel

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// metrics describe the work of an Applier. Metrics that kube-proxy has too carry kube-proxy's names
// (pkg/proxy/metrics). One call of Program counts for both IP families, because it programs both.
type metrics struct {
	*prometheus.Registry
	started     time.Time
	sync        *prometheus.HistogramVec
	full        *prometheus.HistogramVec // runs that planned all Services
	partial     *prometheus.HistogramVec // all other runs
	last        *prometheus.GaugeVec
	programming *prometheus.HistogramVec
	services    prometheus.Counter
	endpoints   prometheus.Counter
	failures    *prometheus.CounterVec
	cleanups    prometheus.Counter
	repairs     prometheus.Counter
}

const byFamily = "ip_family"

var (
	elementsDesc = prometheus.NewDesc("minato_nftables_elements", "Elements of the node's maps.",
		[]string{byFamily, "map"}, nil)
	verdictsDesc = prometheus.NewDesc("minato_connections_total",
		"New connections that the rules have decided, including those to unused ports. Each try of a client counts.",
		[]string{byFamily, "verdict"}, nil)
	servicesDesc = prometheus.NewDesc("minato_service_connections_total",
		"New connections to a Service. A Service without connections has no time series.",
		[]string{byFamily, "namespace", "service", "verdict"}, nil)
	pendingDesc = prometheus.NewDesc("kubeproxy_sync_proxy_rules_service_changes_pending",
		"Services whose latest change, or that of their endpoints, is not in the kernel yet.", nil, nil)
	nowhereDesc = prometheus.NewDesc("kubeproxy_sync_proxy_rules_no_local_endpoints_total",
		"Service ports with a traffic policy Local whose connections are dropped, because no endpoint is on the node.",
		[]string{byFamily, "traffic_policy"}, nil)
)

func newMetrics() metrics {
	all := prometheus.NewRegistry()
	register := promauto.With(all)
	byFamily := []string{byFamily}
	histogram := func(name, help string, buckets []float64) *prometheus.HistogramVec {
		return register.NewHistogramVec(prometheus.HistogramOpts{Name: "kubeproxy_" + name, Help: help, Buckets: buckets},
			byFamily)
	}

	counter := func(name, help string) prometheus.Counter {
		return register.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}

	quick := prometheus.ExponentialBuckets(0.0001, 2, 18) // kube-proxy's begin at 1 ms; most runs take less
	network := append(prometheus.ExponentialBuckets(0.001, 2, 8), 0.25, 0.5)
	for s := 1.0; s <= 60; s++ {
		network = append(network, s)
	}

	return metrics{
		Registry: all,
		started:  time.Now(),
		sync:     histogram("sync_proxy_rules_duration_seconds", "Duration of programming changes.", quick),
		full: histogram("sync_full_proxy_rules_duration_seconds",
			"Duration of programming all Services: at the start, and after errors.", quick),
		partial: histogram("sync_partial_proxy_rules_duration_seconds",
			"Duration of programming only the Services that changed.", quick),
		last: register.NewGaugeVec(prometheus.GaugeOpts{
			Name: "kubeproxy_sync_proxy_rules_last_timestamp_seconds",
			Help: "Last time at which the kernel had all changes.",
		}, byFamily),
		programming: histogram("network_programming_duration_seconds",
			"Time from the trigger of an endpoint change, as noted in the API, until the kernel has it.", network),
		services:  counter("kubeproxy_sync_proxy_rules_service_changes_total", "Changes of Services."),
		endpoints: counter("kubeproxy_sync_proxy_rules_endpoint_changes_total", "Changes of EndpointSlices of Services."),
		failures: register.NewCounterVec(prometheus.CounterOpts{
			Name: "kubeproxy_sync_proxy_rules_nftables_sync_failures_total",
			Help: "Transactions that failed.",
		}, byFamily),
		cleanups: counter("kubeproxy_sync_proxy_rules_nftables_cleanup_failures_total",
			"Failures to delete what is no longer needed."),
		repairs: counter("minato_nftables_repairs_total",
			"How often the tables were repaired after another process had changed them."),
	}
}

// changed records a change of a Service. It returns the causes of the new endpoints that appeared since this process
// started.
func (m *metrics) changed(c model.ServiceChange) (causes []cause) {
	m.services.Inc()
	before := map[*model.BackendSlice]bool{}
	if c.Old != nil {
		for _, s := range c.Old.Slices {
			before[s] = true
		}
	}

	if c.New == nil {
		return nil
	}

	for _, s := range c.New.Slices {
		if before[s] {
			continue
		}
		m.endpoints.Inc()
		if s.TriggeredAt.After(m.started) {
			causes = append(causes, cause{s.TriggeredAt, s.IPv6})
		}
	}
	return causes
}

// cause is the time at which the cause of a change happened.
type cause struct {
	at   time.Time
	ipv6 bool
}

// programCall describes a call of Program.
type programCall struct {
	start  time.Time
	worked bool    // there was something to do
	full   bool    // all Services were planned
	causes []cause // of the changes
}

// programmed records a call of Program.
func (m *metrics) programmed(c programCall, tables []*table, failed bool) {
	now := time.Now()
	kind := m.partial
	if c.full {
		kind = m.full
	}

	for _, t := range tables {
		label := t.ID.MetricLabel()
		if c.worked {
			m.sync.WithLabelValues(label).Observe(now.Sub(c.start).Seconds())
			kind.WithLabelValues(label).Observe(now.Sub(c.start).Seconds())
		}
		if failed {
			continue
		}

		m.last.WithLabelValues(label).Set(float64(now.UnixNano()) / 1e9)
		for _, cause := range c.causes {
			if cause.ipv6 == t.Is6 {
				m.programming.WithLabelValues(label).Observe(now.Sub(cause.at).Seconds())
			}
		}
	}
}

// Describe implements prometheus.Collector.
func (a *Applier) Describe(out chan<- *prometheus.Desc) {
	a.flows.Describe(out)
	a.metrics.Describe(out)
	for _, d := range []*prometheus.Desc{elementsDesc, verdictsDesc, servicesDesc, pendingDesc, nowhereDesc, clientsDesc,
		roomDesc, forgoneDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector. It reads the counters of the rules and of the Services, but not those of the
// endpoints: they would add a time series for every endpoint that ever existed. Connections returns them.
func (a *Applier) Collect(out chan<- prometheus.Metric) {
	a.flows.Collect(out)
	a.metrics.Collect(out)
	a.mu.Lock()
	defer a.mu.Unlock()

	out <- prometheus.MustNewConstMetric(pendingDesc, prometheus.GaugeValue, float64(len(a.dirty)))
	for _, t := range a.tables {
		for policy, n := range t.nowhere() {
			out <- prometheus.MustNewConstMetric(nowhereDesc, prometheus.GaugeValue, float64(n), t.ID.MetricLabel(), policy)
		}

		for _, set := range []rules.SetName{rules.SetService, rules.SetEndpoint, rules.SetClass, rules.SetMasquerade} {
			out <- prometheus.MustNewConstMetric(elementsDesc, prometheus.GaugeValue,
				float64(t.state.Len(set)), t.ID.MetricLabel(),
				set)
		}

		listed, err := t.listRules()
		if err != nil {
			out <- prometheus.NewInvalidMetric(verdictsDesc, err)
			continue
		}

		for v, n := range rules.CountConnections(listed) {
			out <- prometheus.MustNewConstMetric(verdictsDesc, prometheus.CounterValue, float64(n), t.ID.MetricLabel(), v)
		}

		t.collectClients(out, listed)
		t.collectServices(out)
	}
}

// nowhere counts the pools that drop all their connections, by the traffic policy that causes it. UDP ports with
// only invalid shares drop them too, but not because of a policy.
func (t *table) nowhere() map[string]int {
	pools := map[string]map[uint32]bool{"internal": {}, "external": {}}
	for k, to := range t.state.Frontends() {
		if to.Class.Base() != rules.DropClass || !t.isLocal(k) {
			continue
		}
		policy := "external"
		if t.state.IsClusterIP(k.Addr) {
			policy = "internal"
		}
		pools[policy][to.Pool] = true
	}
	return map[string]int{"internal": len(pools["internal"]), "external": len(pools["external"])}
}

// isLocal reports whether the pool of a frontend has policy Local.
func (t *table) isLocal(k nftables.Key) bool {
	to, of, _ := t.state.Frontend(k)
	for key, id := range t.state.Pools(of) {
		if id == to.Pool {
			return key.Policy == model.Local
		}
	}
	return false
}

// collectServices adds up the connections of the ports of each Service.
func (t *table) collectServices(out chan<- prometheus.Metric) {
	if t.outdated {
		return
	}

	pools, err := t.connections()
	if err != nil {
		out <- prometheus.NewInvalidMetric(servicesDesc, err)
		return
	}

	sum := map[model.ServiceName]ConnectionCounts{}
	for _, p := range pools {
		c := sum[p.Service]
		sum[p.Service] = ConnectionCounts{c.Forwarded + p.Forwarded, c.Refused + p.Refused, c.Dropped + p.Dropped}
	}

	for s, c := range sum {
		for verdict, n := range map[string]uint64{"forwarded": c.Forwarded, "refused": c.Refused, "dropped": c.Dropped} {
			if n > 0 {
				out <- prometheus.MustNewConstMetric(servicesDesc, prometheus.CounterValue, float64(n),
					t.ID.MetricLabel(), s.Namespace,
					s.Name, verdict)
			}
		}
	}
}
