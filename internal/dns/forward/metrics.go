package forward

import (
	"time"

	"github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics are those of CoreDNS 1.15, so that dashboards and alerts for it go on working. Those that begin with
// coredns_forward_ are from its older versions, because common dashboards still use them.
type metrics struct {
	registry *prometheus.Registry

	cacheRequests, cacheMisses, prefetches, servedStale, rejected prometheus.Counter
	cacheHits                                                     [2]prometheus.Counter // by Answer.kindIndex

	upstreamRequests, upstreamResponses, upstreamFailures *prometheus.CounterVec
	proxyDuration, forwardDuration                        *prometheus.HistogramVec
}

// answerKinds are the values of Answer.kindIndex in metrics.
var answerKinds = [2]string{"success", "denial"}

// kindIndex is 0 for an answer with records, 1 for one without.
func (a *Answer) kindIndex() int {
	if a.Answers > 0 {
		return 0
	}
	return 1
}

func newMetrics(server string, c *cache) *metrics {
	m := &metrics{registry: prometheus.NewRegistry()}
	auto := promauto.With(m.registry)
	labels := prometheus.Labels{"server": server, "zones": ".", "view": ""}
	cacheCounter := func(name, help string) prometheus.Counter {
		return auto.NewCounter(prometheus.CounterOpts{Name: "coredns_" + name, Help: help, ConstLabels: labels})
	}

	m.cacheRequests = cacheCounter("cache_requests_total", "Questions for which the cache of other zones was looked at.")
	m.cacheMisses = cacheCounter("cache_misses_total",
		"Questions that went to an upstream, or waited for one that had gone.")
	m.prefetches = cacheCounter("cache_prefetch_total", "Answers that were renewed before their time was over.")
	m.servedStale = cacheCounter("cache_served_stale_total", "Replies with an answer whose time was over.")
	hits := auto.NewCounterVec(prometheus.CounterOpts{
		Name:        "coredns_cache_hits_total",
		Help:        "Questions that the cache answered.",
		ConstLabels: labels,
	}, []string{"type"})

	for i, kind := range answerKinds {
		m.cacheHits[i] = hits.WithLabelValues(kind)
		auto.NewGaugeFunc(prometheus.GaugeOpts{
			Name:        "coredns_cache_entries",
			Help:        "Answers of upstreams that are kept.",
			ConstLabels: prometheus.Labels{"server": server, "zones": ".", "view": "", "type": kind},
		},
			func() float64 { return float64(c.countOfKind(i)) })
	}

	m.rejected = auto.NewCounter(prometheus.CounterOpts{
		Name: "coredns_forward_max_concurrent_rejects_total",
		Help: "Questions for which there was no room.",
	})

	counterVec := func(name, help string, labels ...string) *prometheus.CounterVec {
		return auto.NewCounterVec(prometheus.CounterOpts{Name: "coredns_" + name, Help: help}, labels)
	}

	m.upstreamRequests = counterVec("forward_requests_total", "Questions to upstreams.", "to")
	m.upstreamResponses = counterVec("forward_responses_total", "Answers of upstreams, by response code.", "to", "rcode")
	m.upstreamFailures = counterVec("proxy_healthcheck_failures_total", "Questions that an upstream did not answer.", "to",
		"proxy_name")
	durationHistogram := func(name string, labels ...string) *prometheus.HistogramVec {
		return auto.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "coredns_" + name,
			Help:    "Time that upstreams need.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 16),
		}, labels)
	}

	m.proxyDuration = durationHistogram("proxy_request_duration_seconds", "to", "rcode", "proxy_name")
	m.forwardDuration = durationHistogram("forward_request_duration_seconds", "to", "rcode")
	return m
}

// recordAttempt counts an attempt to get an answer; a is nil if there was none.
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

// recordFailedHealthCheck counts a health check without an answer.
func (m *metrics) recordFailedHealthCheck(u *upstream) {
	m.upstreamFailures.WithLabelValues(u.addr.String(), "forward").Inc()
}

// Collect sends all metrics, for prometheus.Collector.
func (f *Forwarder) Collect(out chan<- prometheus.Metric) { f.metrics.registry.Collect(out) }
