package forward

import (
	"time"

	"github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics has the same names and labels as CoreDNS 1.15, so that existing dashboards and alerts keep working. The
// coredns_forward_ metrics come from older versions, because popular dashboards still use them.
type metrics struct {
	registry *prometheus.Registry

	cacheRequests   prometheus.Counter
	cacheMisses     prometheus.Counter
	prefetches      prometheus.Counter
	servedStale     prometheus.Counter
	rejectedQueries prometheus.Counter
	cacheHits       [2]prometheus.Counter // indexed by Answer.metricTypeIndex

	upstreamRequests  *prometheus.CounterVec
	upstreamResponses *prometheus.CounterVec
	upstreamFailures  *prometheus.CounterVec
	proxyDuration     *prometheus.HistogramVec
	forwardDuration   *prometheus.HistogramVec
}

// cacheMetricTypes lists the values of the "type" label in cache metrics.
var cacheMetricTypes = [2]string{"success", "denial"}

// metricTypeIndex returns the index in cacheMetricTypes: "success" if there are answer records, and "denial" otherwise.
func (a *Answer) metricTypeIndex() int {
	if a.Answers > 0 {
		return 0
	}
	return 1
}

func newMetrics(server string, c *cache) *metrics {
	m := &metrics{registry: prometheus.NewRegistry()}
	m.registerCacheMetrics(server, c)
	m.registerUpstreamMetrics()
	return m
}

func (m *metrics) registerCacheMetrics(server string, c *cache) {
	factory := promauto.With(m.registry)
	labels := prometheus.Labels{"server": server, "zones": ".", "view": ""}
	newCounter := func(name, help string) prometheus.Counter {
		return factory.NewCounter(prometheus.CounterOpts{Name: "coredns_" + name, Help: help, ConstLabels: labels})
	}

	m.cacheRequests = newCounter("cache_requests_total", "Questions for which the cache of other zones was looked at.")
	m.cacheMisses = newCounter("cache_misses_total",
		"Questions that went to an upstream, or waited for one that had gone.")
	m.prefetches = newCounter("cache_prefetch_total", "Answers that were renewed before their time was over.")
	m.servedStale = newCounter("cache_served_stale_total", "Replies with an answer whose time was over.")

	hits := factory.NewCounterVec(prometheus.CounterOpts{
		Name:        "coredns_cache_hits_total",
		Help:        "Questions that the cache answered.",
		ConstLabels: labels,
	}, []string{"type"})
	for i, kind := range cacheMetricTypes {
		m.cacheHits[i] = hits.WithLabelValues(kind)

		entries := prometheus.GaugeOpts{
			Name:        "coredns_cache_entries",
			Help:        "Answers of upstreams that are kept.",
			ConstLabels: prometheus.Labels{"server": server, "zones": ".", "view": "", "type": kind},
		}
		factory.NewGaugeFunc(entries, func() float64 { return float64(c.countOfKind(i)) })
	}
}

func (m *metrics) registerUpstreamMetrics() {
	factory := promauto.With(m.registry)
	newCounterVec := func(name, help string, labels ...string) *prometheus.CounterVec {
		return factory.NewCounterVec(prometheus.CounterOpts{Name: "coredns_" + name, Help: help}, labels)
	}
	newDurationVec := func(name string, labels ...string) *prometheus.HistogramVec {
		return factory.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "coredns_" + name,
			Help:    "Time that upstreams need.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 16),
		}, labels)
	}

	m.rejectedQueries = factory.NewCounter(prometheus.CounterOpts{
		Name: "coredns_forward_max_concurrent_rejects_total",
		Help: "Questions for which there was no room.",
	})
	m.upstreamRequests = newCounterVec("forward_requests_total", "Questions to upstreams.", "to")
	m.upstreamResponses = newCounterVec("forward_responses_total",
		"Answers of upstreams, by response code.", "to", "rcode")
	m.upstreamFailures = newCounterVec("proxy_healthcheck_failures_total",
		"Questions that an upstream did not answer.", "to", "proxy_name")
	m.proxyDuration = newDurationVec("proxy_request_duration_seconds", "to", "rcode", "proxy_name")
	m.forwardDuration = newDurationVec("forward_request_duration_seconds", "to", "rcode")
}

// recordAttempt counts one query to an upstream. a is nil if the upstream did not answer.
func (m *metrics) recordAttempt(u *upstream, a *Answer, elapsed time.Duration) {
	to := u.addr.String()
	m.upstreamRequests.WithLabelValues(to).Inc()
	if a == nil {
		m.upstreamFailures.WithLabelValues(to, "forward").Inc()
		return
	}

	rcode := dns.RcodeToString[a.Rcode]
	m.upstreamResponses.WithLabelValues(to, rcode).Inc()
	m.proxyDuration.WithLabelValues(to, rcode, "forward").Observe(elapsed.Seconds())
	m.forwardDuration.WithLabelValues(to, rcode).Observe(elapsed.Seconds())
}

// recordFailedHealthCheck counts a health check that got no reply.
func (m *metrics) recordFailedHealthCheck(u *upstream) {
	m.upstreamFailures.WithLabelValues(u.addr.String(), "forward").Inc()
}

// Collect sends all metrics of the Forwarder to out, like prometheus.Collector.Collect.
func (f *Forwarder) Collect(out chan<- prometheus.Metric) { f.metrics.registry.Collect(out) }
