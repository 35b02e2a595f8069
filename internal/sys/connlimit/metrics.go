package connlimit

import "github.com/prometheus/client_golang/prometheus"

var (
	openConnections = prometheus.NewDesc("minato_listener_connections",
		"Open connections of clients, by group of listeners.", []string{"listener"}, nil)
	maxConnections = prometheus.NewDesc("minato_listener_connections_limit",
		"Connections that a group of listeners may have.", []string{"listener"}, nil)
	refusedTotal = prometheus.NewDesc("minato_listener_refused_total",
		"Connections closed at once, because the group or the client had too many.", []string{"listener"}, nil)
	evictedTotal = prometheus.NewDesc("minato_proxy_evicted_connections_total",
		"Idle connections of clients that were closed to make room for new ones.", nil, nil)
	budgetRefusalsDesc = prometheus.NewDesc("minato_proxy_refused_total",
		"Requests, copies and connections to backends for which the proxies had no room.", []string{"resource"}, nil)
)

// Describe implements prometheus.Collector.
func (l *Limits) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{openConnections, maxConnections, refusedTotal, evictedTotal, budgetRefusalsDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (l *Limits) Collect(out chan<- prometheus.Metric) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, g := range l.groups {
		g.mu.Lock()
		open := g.openConns
		refused := g.refusedConns
		evicted := g.evictedConns
		g.mu.Unlock()
		out <- prometheus.MustNewConstMetric(openConnections, prometheus.GaugeValue, float64(open), g.name)
		out <- prometheus.MustNewConstMetric(maxConnections, prometheus.GaugeValue, float64(g.maxConns), g.name)
		out <- prometheus.MustNewConstMetric(refusedTotal, prometheus.CounterValue, float64(refused), g.name)
		if g.name != proxyGroup {
			continue
		}

		out <- prometheus.MustNewConstMetric(evictedTotal, prometheus.CounterValue, float64(evicted))
		for r, name := range resourceNames {
			out <- prometheus.MustNewConstMetric(budgetRefusalsDesc, prometheus.CounterValue,
				float64(l.Budget.refusalCounts[r].Load()), name)
		}
	}
}
