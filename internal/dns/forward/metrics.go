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
	all *prometheus.Registry

	cacheRequests, cacheMisses, renewed, stale, rejected prometheus.Counter
	cacheHits                                            [2]prometheus.Counter // by Answer.kind

	asked, replies, failures *prometheus.CounterVec
	seconds, forwardSeconds  *prometheus.HistogramVec
}

// kinds are the values of Answer.kind in metrics.
var kinds = [2]string{"success", "denial"}

// kind is 0 for an answer with records, 1 for one without.
func (a *Answer) kind() int {
	if a.Answers > 0 {
		return 0
	}
	return 1
}

func newMetrics(server string, c *cache) *metrics {
	m := &metrics{all: prometheus.NewRegistry()}
	auto := promauto.With(m.all)
	labels := prometheus.Labels{"server": server, "zones": ".", "view": ""}
	counter := func(name, help string) prometheus.Counter {
		return auto.NewCounter(prometheus.CounterOpts{Name: "coredns_" + name, Help: help, ConstLabels: labels})
	}

	m.cacheRequests = counter("cache_requests_total", "Questions for which the cache of other zones was looked at.")
	m.cacheMisses = counter("cache_misses_total",
		"Questions that went to an upstream, or waited for one that had gone.")
	m.renewed = counter("cache_prefetch_total", "Answers that were renewed before their time was over.")
	m.stale = counter("cache_served_stale_total", "Replies with an answer whose time was over.")
	hits := auto.NewCounterVec(prometheus.CounterOpts{
		Name:        "coredns_cache_hits_total",
		Help:        "Questions that the cache answered.",
		ConstLabels: labels,
	}, []string{"type"})

	for i, kind := range kinds {
		m.cacheHits[i] = hits.WithLabelValues(kind)
		auto.NewGaugeFunc(prometheus.GaugeOpts{
			Name:        "coredns_cache_entries",
			Help:        "Answers of upstreams that are kept.",
			ConstLabels: prometheus.Labels{"server": server, "zones": ".", "view": "", "type": kind},
		},
			func() float64 { return float64(c.count(i)) })
	}

	m.rejected = auto.NewCounter(prometheus.CounterOpts{
		Name: "coredns_forward_max_concurrent_rejects_total",
		Help: "Questions for which there was no room.",
	})

	counters := func(name, help string, labels ...string) *prometheus.CounterVec {
		return auto.NewCounterVec(prometheus.CounterOpts{Name: "coredns_" + name, Help: help}, labels)
	}

	m.asked = counters("forward_requests_total", "Questions to upstreams.", "to")
	m.replies = counters("forward_responses_total", "Answers of upstreams, by response code.", "to", "rcode")
	m.failures = counters("proxy_healthcheck_failures_total", "Questions that an upstream did not answer.", "to",
		"proxy_name")
	seconds := func(name string, labels ...string) *prometheus.HistogramVec {
		return auto.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "coredns_" + name,
			Help:    "Time that upstreams need.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 16),
		}, labels)
	}

	m.seconds = seconds("proxy_request_duration_seconds", "to", "rcode", "proxy_name")
	m.forwardSeconds = seconds("forward_request_duration_seconds", "to", "rcode")
	return m
}

// upstream counts an attempt to get an answer; a is nil if there was none.
func (m *metrics) upstream(u *upstream, a *Answer, took time.Duration) {
	to := u.addr.String()
	m.asked.WithLabelValues(to).Inc()
	if a == nil {
		m.failures.WithLabelValues(to, "forward").Inc()
		return
	}
	rcode := dns.RcodeToString[a.Rcode]
	m.replies.WithLabelValues(to, rcode).Inc()
	m.seconds.WithLabelValues(to, rcode, "forward").Observe(took.Seconds())
	m.forwardSeconds.WithLabelValues(to, rcode).Observe(took.Seconds())
}

// failedCheck counts a health check without an answer.
func (m *metrics) failedCheck(u *upstream) {
	m.failures.WithLabelValues(u.addr.String(), "forward").Inc()
}

// Collect sends all metrics, for prometheus.Collector.
func (f *Forwarder) Collect(out chan<- prometheus.Metric) { f.metrics.all.Collect(out) }
