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

// metrics holds the Prometheus metrics of an Applier. Those that kube-proxy also has use its names (pkg/proxy/metrics).
// One call of Program counts for both IP families, because it programs both.
type metrics struct {
	*prometheus.Registry
	startedAt           time.Time
	syncDuration        *prometheus.HistogramVec
	fullSyncDuration    *prometheus.HistogramVec // syncs that planned all Services
	partialSyncDuration *prometheus.HistogramVec // all other syncs
	lastSyncTimestamp   *prometheus.GaugeVec
	programmingDuration *prometheus.HistogramVec
	serviceChanges      prometheus.Counter
	endpointChanges     prometheus.Counter
	syncFailures        *prometheus.CounterVec
	cleanupFailures     prometheus.Counter
	driftRepairs        prometheus.Counter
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
	labels := []string{familyLabel}
	histogram := func(name, help string, buckets []float64) *prometheus.HistogramVec {
		opts := prometheus.HistogramOpts{Name: "kubeproxy_" + name, Help: help, Buckets: buckets}
		return factory.NewHistogramVec(opts, labels)
	}
	counter := func(name, help string) prometheus.Counter {
		return factory.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}

	// kube-proxy's buckets start at 1 ms, but most of our syncs take less.
	syncBuckets := prometheus.ExponentialBuckets(0.0001, 2, 18)
	programmingBuckets := append(prometheus.ExponentialBuckets(0.001, 2, 8), 0.25, 0.5)
	for seconds := 1.0; seconds <= 60; seconds++ {
		programmingBuckets = append(programmingBuckets, seconds)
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
		}, labels),
		programmingDuration: histogram("network_programming_duration_seconds",
			"Time from the trigger of an endpoint change, as noted in the API, until the kernel has it.", programmingBuckets),
		serviceChanges: counter("kubeproxy_sync_proxy_rules_service_changes_total", "Changes of Services."),
		endpointChanges: counter("kubeproxy_sync_proxy_rules_endpoint_changes_total",
			"Changes of EndpointSlices of Services."),
		syncFailures: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "kubeproxy_sync_proxy_rules_nftables_sync_failures_total",
			Help: "Transactions that failed.",
		}, labels),
		cleanupFailures: counter("kubeproxy_sync_proxy_rules_nftables_cleanup_failures_total",
			"Failures to delete what is no longer needed."),
		driftRepairs: counter("minato_nftables_repairs_total",
			"How often the tables were repaired after another process had changed them."),
	}
}

// recordServiceChange counts a change of a Service and of its EndpointSlices. It returns the trigger time of each
// changed slice, for the programming latency metric. Times from before this process started are left out.
func (m *metrics) recordServiceChange(change model.ServiceChange) (triggers []endpointChangeTrigger) {
	m.serviceChanges.Inc()
	if change.New == nil {
		return nil
	}

	// An unchanged slice has the same pointer in both versions of the Service.
	oldSlices := map[*model.BackendSlice]bool{}
	if change.Old != nil {
		for _, slice := range change.Old.Slices {
			oldSlices[slice] = true
		}
	}

	for _, slice := range change.New.Slices {
		if oldSlices[slice] {
			continue
		}
		m.endpointChanges.Inc()
		if slice.TriggeredAt.After(m.startedAt) {
			triggers = append(triggers, endpointChangeTrigger{triggeredAt: slice.TriggeredAt, ipv6: slice.IPv6})
		}
	}
	return triggers
}

// endpointChangeTrigger is the time of the event that caused an EndpointSlice to change. The network programming
// latency is measured from it.
type endpointChangeTrigger struct {
	triggeredAt time.Time
	ipv6        bool
}

// syncStats collects the facts about one call of Program that the metrics need.
type syncStats struct {
	startedAt  time.Time
	hadChanges bool // at least one Service was planned
	isFullSync bool // all Services were planned
	failed     bool // the call failed, or at least one Service did
	triggers   []endpointChangeTrigger
}

// recordSync updates the sync metrics after a call of Program.
func (m *metrics) recordSync(stats syncStats, tables []*table) {
	now := time.Now()
	duration := now.Sub(stats.startedAt).Seconds()
	fullOrPartial := m.partialSyncDuration
	if stats.isFullSync {
		fullOrPartial = m.fullSyncDuration
	}

	for _, t := range tables {
		family := t.ID.MetricLabel()
		if stats.hadChanges {
			m.syncDuration.WithLabelValues(family).Observe(duration)
			fullOrPartial.WithLabelValues(family).Observe(duration)
		}
		if stats.failed {
			continue
		}

		m.lastSyncTimestamp.WithLabelValues(family).Set(float64(now.UnixNano()) / 1e9)
		for _, trigger := range stats.triggers {
			if trigger.ipv6 == t.Is6 {
				m.programmingDuration.WithLabelValues(family).Observe(now.Sub(trigger.triggeredAt).Seconds())
			}
		}
	}
}

// Describe implements prometheus.Collector.
func (a *Applier) Describe(out chan<- *prometheus.Desc) {
	a.flowCleaner.Describe(out)
	a.metrics.Describe(out)

	descs := []*prometheus.Desc{
		elementsDesc, connectionsDesc, serviceConnectionsDesc, pendingChangesDesc, noLocalEndpointsDesc,
		affinityClientsDesc, affinityLimitDesc, affinityOverflowsDesc,
	}
	for _, desc := range descs {
		out <- desc
	}
}

// Collect implements prometheus.Collector. It exports the counters of the rules and of the Services. Endpoint counters
// would add a time series for every endpoint that ever existed, so only ReadConnectionCounts returns them.
func (a *Applier) Collect(out chan<- prometheus.Metric) {
	a.flowCleaner.Collect(out)
	a.metrics.Collect(out)

	a.mu.Lock()
	defer a.mu.Unlock()

	out <- prometheus.MustNewConstMetric(pendingChangesDesc, prometheus.GaugeValue, float64(len(a.dirtyServices)))
	for _, t := range a.tables {
		t.collectMetrics(out)
	}
}

func (t *table) collectMetrics(out chan<- prometheus.Metric) {
	family := t.ID.MetricLabel()
	for policy, n := range t.countPoolsWithoutLocalEndpoints() {
		out <- prometheus.MustNewConstMetric(noLocalEndpointsDesc, prometheus.GaugeValue, float64(n), family, policy)
	}
	for _, set := range []rules.SetName{rules.FrontendMap, rules.EndpointAddrMap,
		rules.ClassChainMap, rules.MasqueradeSet} {
		out <- prometheus.MustNewConstMetric(elementsDesc, prometheus.GaugeValue, float64(t.state.Len(set)), family, set)
	}

	listed, err := t.listRules()
	if err != nil {
		out <- prometheus.NewInvalidMetric(connectionsDesc, err)
		return
	}
	for verdict, n := range rules.CountConnections(listed) {
		out <- prometheus.MustNewConstMetric(connectionsDesc, prometheus.CounterValue, float64(n), family, verdict)
	}

	t.collectAffinityMetrics(out, listed)
	t.collectServiceMetrics(out)
}

// countPoolsWithoutLocalEndpoints counts the pools that drop all connections because their traffic policy is Local and
// the node has no endpoint. The keys of the result are "internal" and "external".
func (t *table) countPoolsWithoutLocalEndpoints() map[string]int {
	internal := map[uint32]bool{}
	external := map[uint32]bool{}
	for key, frontend := range t.state.Frontends() {
		// Traffic policy Local is not the only cause of drops: a UDP port whose weighted backends are all invalid drops too.
		if frontend.Class.WithoutSourceRanges() != rules.DropClass || !t.hasLocalPolicy(key) {
			continue
		}
		if t.state.IsClusterIP(key.Addr) {
			internal[frontend.PoolID] = true
		} else {
			external[frontend.PoolID] = true
		}
	}
	return map[string]int{"internal": len(internal), "external": len(external)}
}

func (t *table) hasLocalPolicy(k nftables.Key) bool {
	frontend, owner, _ := t.state.Frontend(k)
	for key, id := range t.state.Pools(owner) {
		if id == frontend.PoolID {
			return key.Policy == model.Local
		}
	}
	return false
}

// collectServiceMetrics reports the connection counts of each Service, summed over its ports.
func (t *table) collectServiceMetrics(out chan<- prometheus.Metric) {
	if t.isOutdated {
		return
	}

	pools, err := t.readAllCounts()
	if err != nil {
		out <- prometheus.NewInvalidMetric(serviceConnectionsDesc, err)
		return
	}

	totals := map[model.ServiceName]ConnectionCounts{}
	for _, pool := range pools {
		total := totals[pool.Service]
		total.Forwarded += pool.Forwarded
		total.Refused += pool.Refused
		total.Dropped += pool.Dropped
		totals[pool.Service] = total
	}

	family := t.ID.MetricLabel()
	for name, total := range totals {
		byVerdict := map[string]uint64{"forwarded": total.Forwarded, "refused": total.Refused, "dropped": total.Dropped}
		for verdict, n := range byVerdict {
			if n > 0 {
				out <- prometheus.MustNewConstMetric(serviceConnectionsDesc, prometheus.CounterValue, float64(n),
					family, name.Namespace, name.Name, verdict)
			}
		}
	}
}
