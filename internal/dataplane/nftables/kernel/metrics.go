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
	startedAt           time.Time
	syncDuration        *prometheus.HistogramVec
	fullSyncDuration    *prometheus.HistogramVec // runs that planned all Services
	partialSyncDuration *prometheus.HistogramVec // all other runs
	lastSyncTimestamp   *prometheus.GaugeVec
	programmingDuration *prometheus.HistogramVec
	serviceChanges      prometheus.Counter
	endpointChanges     prometheus.Counter
	syncFailures        *prometheus.CounterVec
	cleanupFailures     prometheus.Counter
	repairs             prometheus.Counter
}

const familyLabel = "ip_family"

var (
	elementsDesc = prometheus.NewDesc("minato_nftables_elements", "Elements of the node's maps.",
		[]string{familyLabel, "map"}, nil)
	connectionsDesc = prometheus.NewDesc("minato_connections_total",
		"New connections that the rules have decided, including those to unused ports. Each try of a client counts.",
		[]string{familyLabel, "verdict"}, nil)
	serviceConnectionsDesc = prometheus.NewDesc("minato_service_connections_total",
		"New connections to a Service. A Service without connections has no time series.",
		[]string{familyLabel, "namespace", "service", "verdict"}, nil)
	pendingChangesDesc = prometheus.NewDesc("kubeproxy_sync_proxy_rules_service_changes_pending",
		"Services whose latest change, or that of their endpoints, is not in the kernel yet.", nil, nil)
	noLocalEndpointsDesc = prometheus.NewDesc("kubeproxy_sync_proxy_rules_no_local_endpoints_total",
		"Service ports with a traffic policy Local whose connections are dropped, because no endpoint is on the node.",
		[]string{familyLabel, "traffic_policy"}, nil)
)

func newMetrics() metrics {
	registry := prometheus.NewRegistry()
	factory := promauto.With(registry)
	byFamily := []string{familyLabel}
	histogram := func(name, help string, buckets []float64) *prometheus.HistogramVec {
		return factory.NewHistogramVec(prometheus.HistogramOpts{Name: "kubeproxy_" + name, Help: help, Buckets: buckets},
			byFamily)
	}

	counter := func(name, help string) prometheus.Counter {
		return factory.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}

	syncBuckets := prometheus.ExponentialBuckets(0.0001, 2, 18) // kube-proxy's begin at 1 ms; most runs take less
	programmingBuckets := append(prometheus.ExponentialBuckets(0.001, 2, 8), 0.25, 0.5)
	for s := 1.0; s <= 60; s++ {
		programmingBuckets = append(programmingBuckets, s)
	}

	return metrics{
		Registry:     registry,
		startedAt:    time.Now(),
		syncDuration: histogram("sync_proxy_rules_duration_seconds", "Duration of programming changes.", syncBuckets),
		fullSyncDuration: histogram("sync_full_proxy_rules_duration_seconds",
			"Duration of programming all Services: at the start, and after errors.", syncBuckets),
		partialSyncDuration: histogram("sync_partial_proxy_rules_duration_seconds",
			"Duration of programming only the Services that changed.", syncBuckets),
		lastSyncTimestamp: factory.NewGaugeVec(prometheus.GaugeOpts{
			Name: "kubeproxy_sync_proxy_rules_last_timestamp_seconds",
			Help: "Last time at which the kernel had all changes.",
		}, byFamily),
		programmingDuration: histogram("network_programming_duration_seconds",
			"Time from the trigger of an endpoint change, as noted in the API, until the kernel has it.", programmingBuckets),
		serviceChanges:  counter("kubeproxy_sync_proxy_rules_service_changes_total", "Changes of Services."),
		endpointChanges: counter("kubeproxy_sync_proxy_rules_endpoint_changes_total", "Changes of EndpointSlices of Services."),
		syncFailures: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "kubeproxy_sync_proxy_rules_nftables_sync_failures_total",
			Help: "Transactions that failed.",
		}, byFamily),
		cleanupFailures: counter("kubeproxy_sync_proxy_rules_nftables_cleanup_failures_total",
			"Failures to delete what is no longer needed."),
		repairs: counter("minato_nftables_repairs_total",
			"How often the tables were repaired after another process had changed them."),
	}
}

// recordServiceChange records a change of a Service. It returns the causes of the new endpoints that appeared since this process
// started.
func (m *metrics) recordServiceChange(change model.ServiceChange) (triggers []changeTrigger) {
	m.serviceChanges.Inc()
	oldSlices := map[*model.BackendSlice]bool{}
	if change.Old != nil {
		for _, s := range change.Old.Slices {
			oldSlices[s] = true
		}
	}

	if change.New == nil {
		return nil
	}

	for _, s := range change.New.Slices {
		if oldSlices[s] {
			continue
		}
		m.endpointChanges.Inc()
		if s.TriggeredAt.After(m.startedAt) {
			triggers = append(triggers, changeTrigger{s.TriggeredAt, s.IPv6})
		}
	}
	return triggers
}

// changeTrigger is the time at which the cause of a change happened.
type changeTrigger struct {
	triggeredAt time.Time
	ipv6        bool
}

// programStats describes a call of Program.
type programStats struct {
	startedAt  time.Time
	hadChanges bool            // there was something to do
	isFullSync bool            // all Services were planned
	triggers   []changeTrigger // of the changes
}

// recordProgram records a call of Program.
func (m *metrics) recordProgram(c programStats, tables []*table, failed bool) {
	now := time.Now()
	kind := m.partialSyncDuration
	if c.isFullSync {
		kind = m.fullSyncDuration
	}

	for _, t := range tables {
		label := t.ID.MetricLabel()
		if c.hadChanges {
			m.syncDuration.WithLabelValues(label).Observe(now.Sub(c.startedAt).Seconds())
			kind.WithLabelValues(label).Observe(now.Sub(c.startedAt).Seconds())
		}
		if failed {
			continue
		}

		m.lastSyncTimestamp.WithLabelValues(label).Set(float64(now.UnixNano()) / 1e9)
		for _, cause := range c.triggers {
			if cause.ipv6 == t.Is6 {
				m.programmingDuration.WithLabelValues(label).Observe(now.Sub(cause.triggeredAt).Seconds())
			}
		}
	}
}

// Describe implements prometheus.Collector.
func (a *Applier) Describe(out chan<- *prometheus.Desc) {
	a.flows.Describe(out)
	a.metrics.Describe(out)
	for _, d := range []*prometheus.Desc{elementsDesc, connectionsDesc, serviceConnectionsDesc, pendingChangesDesc, noLocalEndpointsDesc, affinityClientsDesc,
		affinityLimitDesc, affinityOverflowsDesc} {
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

	out <- prometheus.MustNewConstMetric(pendingChangesDesc, prometheus.GaugeValue, float64(len(a.dirty)))
	for _, t := range a.tables {
		for policy, n := range t.countPoolsWithoutLocalEndpoints() {
			out <- prometheus.MustNewConstMetric(noLocalEndpointsDesc, prometheus.GaugeValue, float64(n), t.ID.MetricLabel(), policy)
		}

		for _, set := range []rules.SetName{rules.SetService, rules.SetEndpoint, rules.SetClass, rules.SetMasquerade} {
			out <- prometheus.MustNewConstMetric(elementsDesc, prometheus.GaugeValue,
				float64(t.state.Len(set)), t.ID.MetricLabel(),
				set)
		}

		listed, err := t.listRules()
		if err != nil {
			out <- prometheus.NewInvalidMetric(connectionsDesc, err)
			continue
		}

		for v, n := range rules.CountConnections(listed) {
			out <- prometheus.MustNewConstMetric(connectionsDesc, prometheus.CounterValue, float64(n), t.ID.MetricLabel(), v)
		}

		t.collectAffinityMetrics(out, listed)
		t.collectServiceMetrics(out)
	}
}

// countPoolsWithoutLocalEndpoints counts the pools that drop all their connections, by the traffic policy that causes it. UDP ports with
// only invalid shares drop them too, but not because of a policy.
func (t *table) countPoolsWithoutLocalEndpoints() map[string]int {
	pools := map[string]map[uint32]bool{"internal": {}, "external": {}}
	for k, to := range t.state.Frontends() {
		if to.Class.Base() != rules.DropClass || !t.hasLocalPolicy(k) {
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

// hasLocalPolicy reports whether the pool of a frontend has policy Local.
func (t *table) hasLocalPolicy(k nftables.Key) bool {
	frontend, owner, _ := t.state.Frontend(k)
	for key, id := range t.state.Pools(owner) {
		if id == frontend.Pool {
			return key.Policy == model.Local
		}
	}
	return false
}

// collectServiceMetrics adds up the connections of the ports of each Service.
func (t *table) collectServiceMetrics(out chan<- prometheus.Metric) {
	if t.outdated {
		return
	}

	pools, err := t.readAllCounts()
	if err != nil {
		out <- prometheus.NewInvalidMetric(serviceConnectionsDesc, err)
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
				out <- prometheus.MustNewConstMetric(serviceConnectionsDesc, prometheus.CounterValue, float64(n),
					t.ID.MetricLabel(), s.Namespace,
					s.Name, verdict)
			}
		}
	}
}
