// Package record produces the proxy's request metrics, its access log, and the tallies of recent requests.
package record

import (
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// KindIngress is the Kind of a request's source if that is an Ingress rather than a Gateway API route.
const KindIngress = "Ingress"

// metricDescs holds the metric descriptors for either Ingresses or routes. Requests that match no rule have empty
// labels.
type metricDescs struct {
	requests, responses, causes, duration *prometheus.Desc
	bytesReceived, bytesSent, retries     *prometheus.Desc
	activeRequests, malformedRequests     *prometheus.Desc
}

var (
	ingressDescs = newMetricDescs([]string{"namespace", "ingress"}, "Attempts at another backend than the first.",
		"minato_ingress_requests_total", "minato_ingress_responses_total", "minato_ingress_request_duration_seconds",
		"minato_ingress_received_bytes_total", "minato_ingress_sent_bytes_total", "minato_ingress_retries_total",
		"minato_ingress_active_requests", "minato_ingress_malformed_requests_total",
		"minato_ingress_requests_by_cause_total")
	routeDescs = newMetricDescs([]string{"namespace", "kind", "route"}, "Attempts after the first.",
		"minato_gateway_requests_total", "minato_gateway_responses_total", "minato_gateway_request_duration_seconds",
		"minato_gateway_received_bytes_total", "minato_gateway_sent_bytes_total", "minato_gateway_retries_total",
		"minato_gateway_active_requests", "minato_gateway_malformed_requests_total",
		"minato_gateway_requests_by_cause_total")
)

// newMetricDescs builds the descriptors. It takes full metric names, so that a text search for a metric finds it.
func newMetricDescs(labels []string, retriesHelp, requests, responses, duration, received, sent, retries,
	active, malformed, causes string) *metricDescs {
	return &metricDescs{
		requests: prometheus.NewDesc(requests,
			"Requests that have ended, by class of status, such as 2xx; 0: the client went away.",
			append([]string{"status"}, labels...), nil),
		responses: prometheus.NewDesc(responses,
			"Requests that have ended, by status code, such as 404; 0: the client went away; other: above 599.",
			append([]string{"code"}, labels...), nil),
		causes: prometheus.NewDesc(causes,
			"Requests that the proxy answered itself, or a backend with a 5xx status, by cause, such as no_endpoint.",
			append([]string{"cause"}, labels...), nil),
		duration: prometheus.NewDesc(duration, "Time from a request to the end of its response, WebSockets included.",
			labels, nil),
		bytesReceived:  prometheus.NewDesc(received, "Bytes in bodies of requests, without WebSockets.", labels, nil),
		bytesSent:      prometheus.NewDesc(sent, "Bytes in bodies of responses, without WebSockets.", labels, nil),
		retries:        prometheus.NewDesc(retries, retriesHelp, labels, nil),
		activeRequests: prometheus.NewDesc(active, "Requests under way, WebSockets included.", nil, nil),
		malformedRequests: prometheus.NewDesc(malformed, "Requests that the HTTP engine has refused as malformed.",
			[]string{"reason"}, nil),
	}
}

// Metrics holds the series of every Ingress and route that has received requests. It implements prometheus.Collector.
type Metrics struct {
	Classes      ClassRegistry // collected separately
	sourceExists func(model.ObjectRef) bool
	ingresses    seriesGroup[model.IngressName]
	routes       seriesGroup[model.ObjectRef]
	unrouted     tallies   // requests that match no rule, at the ports of Ingresses and Gateways alike
	epoch        time.Time // the origin of the times in tallies
}

// NewMetrics returns Metrics that keep series only for the Ingresses and routes that exist.
func NewMetrics(exists func(model.ObjectRef) bool) *Metrics {
	m := &Metrics{sourceExists: exists, epoch: time.Now()}
	m.Classes.sourceExists = exists
	m.ingresses.bySource = map[model.IngressName]*series{}
	m.routes.bySource = map[model.ObjectRef]*series{}
	return m
}

// seriesGroup holds the series of either all Ingresses or all routes.
type seriesGroup[K comparable] struct {
	activeRequests atomic.Int64
	rejections     message.RejectionCounter
	mu             sync.RWMutex
	bySource       map[K]*series
}

// series holds the counters of one Ingress or route. They are atomic rather than locked, because every request updates
// them.
type series struct {
	byStatusClass                     [6]atomic.Uint64 // indexed by the first digit of the status
	byStatusCode                      sparseCounts[int]
	byCause                           sparseCounts[model.ResponseCause]
	durationBuckets                   [len(durationBounds) + 1]atomic.Uint64
	durationSumNanos                  atomic.Int64
	bytesReceived, bytesSent, retries atomic.Uint64

	source model.ObjectRef
	recent tallies // for the views only; never exported as metrics
}

// durationBounds are the upper bounds of prometheus.DefBuckets, in seconds.
var durationBounds = [...]float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

// seriesFor returns the series stored under key, and creates it on first use. If the Ingress or route has been deleted,
// it returns a throwaway series, so that a late request does not bring the metrics back.
func (g *seriesGroup[K]) seriesFor(key K, source *model.ObjectRef, exists func(model.ObjectRef) bool) *series {
	g.mu.RLock()
	s := g.bySource[key]
	g.mu.RUnlock()
	if s != nil {
		return s
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	s = g.bySource[key]
	if s == nil {
		s = &series{source: *source}
		if source.Name == "" || exists(*source) {
			g.bySource[key] = s
		}
	}
	return s
}

func (g *seriesGroup[K]) allSeries() []*series {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return slices.Collect(maps.Values(g.bySource))
}

func (g *seriesGroup[K]) forget(key K) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.bySource, key)
}

func (g *seriesGroup[K]) collect(out chan<- prometheus.Metric, d *metricDescs, labels func(K) []string) {
	out <- prometheus.MustNewConstMetric(d.activeRequests, prometheus.GaugeValue, float64(g.activeRequests.Load()))
	for reason, n := range g.rejections.All() {
		out <- prometheus.MustNewConstMetric(d.malformedRequests, prometheus.CounterValue, float64(n), reason)
	}

	g.mu.RLock()
	defer g.mu.RUnlock()
	for key, s := range g.bySource {
		s.collect(out, d, labels(key))
	}
}

// Forget frees the series of a deleted Ingress or route.
func (m *Metrics) Forget(source model.ObjectRef) {
	if source.Kind == KindIngress {
		m.ingresses.forget(source.ObjectName)
		m.Classes.forgetIngress(source.ObjectName)
	} else {
		m.routes.forget(source)
	}
}

// BeginRequest counts a request as active. gateway is true for a Gateway port, and false for an Ingress port.
func (m *Metrics) BeginRequest(gateway bool) {
	if gateway {
		m.routes.activeRequests.Add(1)
	} else {
		m.ingresses.activeRequests.Add(1)
	}
}

// Rejections returns the rejection counters for Gateway ports if gateway is true, and otherwise for Ingress ports.
func (m *Metrics) Rejections(gateway bool) *message.RejectionCounter {
	if gateway {
		return &m.routes.rejections
	}
	return &m.ingresses.rejections
}

// ActiveRequests returns the number of requests that have begun and not ended.
func (m *Metrics) ActiveRequests() int64 {
	return m.ingresses.activeRequests.Load() + m.routes.activeRequests.Load()
}

// EndRequest counts a request that has ended.
func (m *Metrics) EndRequest(r *Request) {
	if r.Gateway.Name != "" {
		m.count(r, m.routes.seriesFor(r.Source, &r.Source, m.sourceExists))
		m.routes.activeRequests.Add(-1)
	} else {
		m.count(r, m.ingresses.seriesFor(r.Source.ObjectName, &r.Source, m.sourceExists))
		m.ingresses.activeRequests.Add(-1)
	}
}

// count adds a request to the metrics and tallies of its Ingress or route.
func (m *Metrics) count(r *Request, s *series) {
	s.observe(r)

	recent := &s.recent
	if r.Source.Name == "" {
		recent = &m.unrouted
	}
	recent.add(r, r.StartTime.Sub(m.epoch)+r.Duration)
}

func (s *series) observe(r *Request) {
	s.byStatusClass[min(r.Status/100, len(s.byStatusClass)-1)].Add(1)
	s.byStatusCode.inc(min(r.Status, otherStatusCode))
	if r.Cause != "" {
		s.byCause.inc(r.Cause)
	}

	bucket := 0
	seconds := r.Duration.Seconds()
	for bucket < len(durationBounds) && seconds > durationBounds[bucket] {
		bucket++
	}
	s.durationBuckets[bucket].Add(1)

	s.durationSumNanos.Add(int64(r.Duration))
	s.bytesReceived.Add(uint64(r.BytesReceived))
	s.bytesSent.Add(uint64(r.BytesSent))
	s.retries.Add(uint64(r.Retries))
}

// Describe implements prometheus.Collector.
func (m *Metrics) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*metricDescs{ingressDescs, routeDescs} {
		descs := []*prometheus.Desc{
			d.requests, d.responses, d.causes, d.duration, d.bytesReceived, d.bytesSent, d.retries,
			d.activeRequests, d.malformedRequests,
		}
		for _, desc := range descs {
			out <- desc
		}
	}
}

// Collect implements prometheus.Collector.
func (m *Metrics) Collect(out chan<- prometheus.Metric) {
	ingressLabels := func(n model.IngressName) []string { return []string{n.Namespace, n.Name} }
	m.ingresses.collect(out, ingressDescs, ingressLabels)

	routeLabels := func(r model.ObjectRef) []string { return []string{r.Namespace, r.Kind, r.Name} }
	m.routes.collect(out, routeDescs, routeLabels)
}

// collect sends the metrics of one Ingress or route: requests by status class and by code, durations and totals.
func (s *series) collect(out chan<- prometheus.Metric, d *metricDescs, labels []string) {
	collectCounter := func(desc *prometheus.Desc, firstLabel string, n uint64) {
		out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(n),
			append([]string{firstLabel}, labels...)...)
	}

	for class := range s.byStatusClass {
		// Export 2xx to 5xx even at zero, because Prometheus's rate() misses the request that creates a series.
		if n := s.byStatusClass[class].Load(); n > 0 || class >= 2 {
			status := strconv.Itoa(class) + "xx"
			if class == 0 {
				status = "0"
			}
			collectCounter(d.requests, status, n)
		}
	}

	for code, n := range s.byStatusCode.all {
		name := strconv.Itoa(code)
		if code == otherStatusCode {
			name = "other"
		}
		collectCounter(d.responses, name, n)
	}
	for cause, n := range s.byCause.all {
		collectCounter(d.causes, string(cause), n)
	}

	// Prometheus buckets are cumulative. The last counter has no upper bound, and adds only to the total.
	var count uint64
	buckets := map[float64]uint64{}
	for i := range s.durationBuckets {
		count += s.durationBuckets[i].Load()
		if i < len(durationBounds) {
			buckets[durationBounds[i]] = count
		}
	}
	totalSeconds := time.Duration(s.durationSumNanos.Load()).Seconds()
	out <- prometheus.MustNewConstHistogram(d.duration, count, totalSeconds, buckets, labels...)

	counters := map[*prometheus.Desc]*atomic.Uint64{
		d.bytesReceived: &s.bytesReceived,
		d.bytesSent:     &s.bytesSent,
		d.retries:       &s.retries,
	}
	for desc, n := range counters {
		out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(n.Load()), labels...)
	}
}

// otherStatusCode replaces all status codes above 599, so that a backend cannot create unlimited series.
const otherStatusCode = 600
