// Package record counts the requests of the proxy as metrics, and writes its access log.
package record

import (
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// KindIngress is the kind of the sources that are no routes.
const KindIngress = "Ingress"

// descriptions are those of the metrics of Ingresses, or of routes. Their labels are empty for requests without a rule.
type descriptions struct {
	requests, responses, seconds, received, sent, retries, active, malformed *prometheus.Desc
}

var (
	ofIngresses = describe([]string{"namespace", "ingress"}, "Attempts at another backend than the first.",
		"minato_ingress_requests_total", "minato_ingress_responses_total", "minato_ingress_request_duration_seconds",
		"minato_ingress_received_bytes_total", "minato_ingress_sent_bytes_total", "minato_ingress_retries_total",
		"minato_ingress_active_requests", "minato_ingress_malformed_requests_total")
	ofRoutes = describe([]string{"namespace", "kind", "route"}, "Attempts after the first.",
		"minato_gateway_requests_total", "minato_gateway_responses_total", "minato_gateway_request_duration_seconds",
		"minato_gateway_received_bytes_total", "minato_gateway_sent_bytes_total", "minato_gateway_retries_total",
		"minato_gateway_active_requests", "minato_gateway_malformed_requests_total")
)

// describe takes whole names, so that a search finds them.
func describe(labels []string, retriesHelp, requests, responses, seconds, received, sent, retries,
	active, malformed string) *descriptions {
	return &descriptions{
		requests: prometheus.NewDesc(requests,
			"Requests that have ended, by class of status, such as 2xx; 0: the client went away.",
			append([]string{"status"}, labels...), nil),
		responses: prometheus.NewDesc(responses,
			"Requests that have ended, by status code, such as 404; 0: the client went away; other: above 599.",
			append([]string{"code"}, labels...), nil),
		seconds: prometheus.NewDesc(seconds, "Time from a request to the end of its response, WebSockets included.",
			labels, nil),
		received: prometheus.NewDesc(received, "Bytes in bodies of requests, without WebSockets.", labels, nil),
		sent:     prometheus.NewDesc(sent, "Bytes in bodies of responses, without WebSockets.", labels, nil),
		retries:  prometheus.NewDesc(retries, retriesHelp, labels, nil),
		active:   prometheus.NewDesc(active, "Requests under way, WebSockets included.", nil, nil),
		malformed: prometheus.NewDesc(malformed, "Requests that the HTTP engine has refused as malformed.",
			[]string{"reason"}, nil),
	}
}

// Metrics has the series of all Ingresses and routes that have had requests. It is a prometheus.Collector.
type Metrics struct {
	Classes   ClassRegistry // are not part of this collector
	exists    func(model.ObjectRef) bool
	ingresses family[model.IngressName]
	routes    family[model.ObjectRef]
}

// NewMetrics returns Metrics that keep series only for the Ingresses and routes that exist.
func NewMetrics(exists func(model.ObjectRef) bool) *Metrics {
	m := &Metrics{exists: exists}
	m.Classes.exists = exists
	m.ingresses.all, m.routes.all = map[model.IngressName]*series{}, map[model.ObjectRef]*series{}
	return m
}

// family has the series of all Ingresses, or of all routes.
type family[K comparable] struct {
	active   atomic.Int64
	refusals message.RejectionCounter
	mu       sync.RWMutex
	all      map[K]*series
}

// series are those of one Ingress or route. They change without a lock, because every request changes them.
type series struct {
	statuses                [6]atomic.Uint64 // by the first digit
	codes                   codeCounts
	durations               [len(durationBounds) + 1]atomic.Uint64
	nanoseconds             atomic.Int64
	received, sent, retries atomic.Uint64
}

// durationBounds are the upper bounds of prometheus.DefBuckets, in seconds.
var durationBounds = [...]float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

// of returns the series of a source, whose key is given too.
func (m *family[K]) of(key K, source *model.ObjectRef, exists func(model.ObjectRef) bool) *series {
	m.mu.RLock()
	f := m.all[key]
	m.mu.RUnlock()
	if f != nil {
		return f
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	f = m.all[key]
	if f == nil {
		f = new(series)
		if source.Name == "" || exists(*source) { // a request can outlive its source
			m.all[key] = f
		}
	}
	return f
}

func (m *family[K]) forget(key K) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.all, key)
}

func (m *family[K]) collect(out chan<- prometheus.Metric, d *descriptions, labels func(K) []string) {
	out <- prometheus.MustNewConstMetric(d.active, prometheus.GaugeValue, float64(m.active.Load()))
	for reason, n := range m.refusals.All() {
		out <- prometheus.MustNewConstMetric(d.malformed, prometheus.CounterValue, float64(n), reason)
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	for key, f := range m.all {
		f.collect(out, d, labels(key))
	}
}

// Forget frees the series of a deleted Ingress or route.
func (m *Metrics) Forget(source model.ObjectRef) {
	if source.Kind == KindIngress {
		m.ingresses.forget(source.ObjectName)
		m.Classes.forget(source.ObjectName)
	} else {
		m.routes.forget(source)
	}
}

// BeginRequest counts a request as active, at the port of a Gateway or at one of Ingresses.
func (m *Metrics) BeginRequest(gateway bool) {
	if gateway {
		m.routes.active.Add(1)
	} else {
		m.ingresses.active.Add(1)
	}
}

// Rejections returns the counters for the ports of Gateways, or for those of Ingresses.
func (m *Metrics) Rejections(gateway bool) *message.RejectionCounter {
	if gateway {
		return &m.routes.refusals
	}
	return &m.ingresses.refusals
}

// ActiveRequests returns the number of requests that have begun and not ended.
func (m *Metrics) ActiveRequests() int64 { return m.ingresses.active.Load() + m.routes.active.Load() }

// EndRequest counts a request that has ended.
func (m *Metrics) EndRequest(r *Request) {
	if r.Gateway.Name != "" {
		m.routes.of(r.Source, &r.Source, m.exists).add(r)
		m.routes.active.Add(-1)
	} else {
		m.ingresses.of(r.Source.ObjectName, &r.Source, m.exists).add(r)
		m.ingresses.active.Add(-1)
	}
}

func (f *series) add(r *Request) {
	f.statuses[min(r.Status/100, len(f.statuses)-1)].Add(1)
	f.codes.add(r.Status)
	bucket := 0
	seconds := r.Duration.Seconds()
	for bucket < len(durationBounds) && seconds > durationBounds[bucket] {
		bucket++
	}
	f.durations[bucket].Add(1)
	f.nanoseconds.Add(int64(r.Duration))
	f.received.Add(uint64(r.BytesReceived))
	f.sent.Add(uint64(r.BytesSent))
	f.retries.Add(uint64(r.Retries))
}

// Describe is for prometheus.Collector.
func (m *Metrics) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*descriptions{ofIngresses, ofRoutes} {
		for _, one := range []*prometheus.Desc{d.requests, d.responses, d.seconds, d.received, d.sent,
			d.retries, d.active, d.malformed} {
			out <- one
		}
	}
}

// Collect is for prometheus.Collector.
func (m *Metrics) Collect(out chan<- prometheus.Metric) {
	m.ingresses.collect(out, ofIngresses, func(n model.IngressName) []string { return []string{n.Namespace, n.Name} })
	m.routes.collect(out, ofRoutes, func(r model.ObjectRef) []string { return []string{r.Namespace, r.Kind, r.Name} })
}

func (f *series) collect(out chan<- prometheus.Metric, d *descriptions, labels []string) {
	for class := range f.statuses {
		// rate() of Prometheus does not count the request with which a series begins, so the usual ones begin with 0.
		if n := f.statuses[class].Load(); n > 0 || class >= 2 {
			status := strconv.Itoa(class) + "xx"
			if class == 0 {
				status = "0"
			}
			out <- prometheus.MustNewConstMetric(d.requests, prometheus.CounterValue, float64(n),
				append([]string{status}, labels...)...)
		}
	}

	f.codes.collect(out, d.responses, labels)
	var count uint64
	buckets := map[float64]uint64{}
	for i := range f.durations {
		count += f.durations[i].Load()
		if i < len(durationBounds) {
			buckets[durationBounds[i]] = count
		}
	}

	out <- prometheus.MustNewConstHistogram(d.seconds, count, time.Duration(f.nanoseconds.Load()).Seconds(), buckets,
		labels...)
	for desc, n := range map[*prometheus.Desc]*atomic.Uint64{
		d.received: &f.received,
		d.sent:     &f.sent,
		d.retries:  &f.retries,
	} {
		out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(n.Load()), labels...)
	}
}

// codeCounts counts responses by their status code. It is a list, because most routes have only two or three codes.
type codeCounts struct{ first atomic.Pointer[codeCount] }

type codeCount struct {
	code  int
	count atomic.Uint64
	rest  codeCounts
}

// otherCodes stands for all codes that HTTP does not define, so that a backend cannot add series for them.
const otherCodes = 600

func (c *codeCounts) add(code int) {
	for code = min(code, otherCodes); ; c = &c.first.Load().rest {
		if c.first.Load() == nil {
			c.first.CompareAndSwap(nil, &codeCount{code: code})
		}
		if entry := c.first.Load(); entry.code == code {
			entry.count.Add(1)
			return
		}
	}
}

func (c *codeCounts) collect(out chan<- prometheus.Metric, desc *prometheus.Desc, labels []string) {
	for entry := c.first.Load(); entry != nil; entry = entry.rest.first.Load() {
		name := strconv.Itoa(entry.code)
		if entry.code == otherCodes {
			name = "other"
		}
		out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(entry.count.Load()),
			append([]string{name}, labels...)...)
	}
}
