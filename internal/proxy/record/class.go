package record

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
)

// NginxMetricPrefix begins the names of the metrics of ingress-nginx.
const NginxMetricPrefix = "nginx_ingress_controller_"

// maxLabelSets is how many combinations of labels an Ingress may have. Later ones keep only their status.
const maxLabelSets = 500

// otherLabel stands for the values of a label that are not kept apart.
const otherLabel = "other"

// knownMethods get a label of their own. A client can invent any number of others.
var knownMethods = strings.Fields("GET POST HEAD PUT DELETE PATCH OPTIONS CONNECT TRACE PROPFIND PROPPATCH MKCOL COPY " +
	"MOVE LOCK UNLOCK REPORT SEARCH MKCALENDAR")

// Sample is a request of a class that was taken over. Its strings need only be valid during Class.Observe.
type Sample struct {
	Source                              model.ObjectRef // zero if no rule has matched
	Status                              int
	Method, Host, Path, Service, Canary string
	DefinedHost                         bool // an Ingress names this host, and not only its wildcard

	Duration                                          time.Duration
	ConnectDuration, HeaderDuration, ResponseDuration time.Duration // at the backend; negative if they are not known
	BytesReceived, BytesSent                          int64         // bytes, with the headers
}

// nginxHistograms are those that each combination of labels has. A negative value is not counted.
var nginxHistograms = [...]struct {
	name, help string
	bounds     func(*model.ControllerMetrics) []float64
	value      func(*Sample) float64
}{
	{"request_duration_seconds", "Time from a request to the end of its response.", timeBounds,
		func(s *Sample) float64 { return s.Duration.Seconds() }},
	{"connect_duration_seconds", "Time until the backend was connected; 0 on a connection that was kept.", timeBounds,
		func(s *Sample) float64 { return s.ConnectDuration.Seconds() }},
	{"header_duration_seconds", "Time until the backend had sent the header of its response.", timeBounds,
		func(s *Sample) float64 { return s.HeaderDuration.Seconds() }},
	{"response_duration_seconds", "Time until the backend had sent its whole response.", timeBounds,
		func(s *Sample) float64 { return s.ResponseDuration.Seconds() }},
	{"request_size", "Bytes of a request, with its header.", lengthBounds,
		func(s *Sample) float64 { return float64(s.BytesReceived) }},
	{"response_size", "Bytes of a response, with its header.", lengthBounds,
		func(s *Sample) float64 { return float64(s.BytesSent) }},
	{"bytes_sent", "The same as response_size, with other buckets.", sizeBounds,
		func(s *Sample) float64 { return float64(s.BytesSent) }},
}

func timeBounds(options *model.ControllerMetrics) []float64 {
	return bucketsOrDefault(options.TimeBuckets, prometheus.DefBuckets)
}

func lengthBounds(options *model.ControllerMetrics) []float64 {
	return bucketsOrDefault(options.LengthBuckets, prometheus.LinearBuckets(10, 10, 10))
}

func sizeBounds(options *model.ControllerMetrics) []float64 {
	return bucketsOrDefault(options.SizeBuckets, prometheus.ExponentialBuckets(10, 10, 7))
}

func bucketsOrDefault(configured, defaults []float64) []float64 {
	if len(configured) > 0 {
		return configured
	}
	return defaults
}

// ClassRegistry has the metrics of the classes that ask for the names of ingress-nginx.
type ClassRegistry struct {
	exists func(model.ObjectRef) bool
	byName sync.Map // of *Class
}

// Get returns the metrics of a class. Their options come from flags, so they never change.
func (r *ClassRegistry) Get(cfg *model.ProxyConfig) *ClassMetrics {
	c, known := r.byName.Load(cfg.Class)
	if !known {
		c, _ = r.byName.LoadOrStore(cfg.Class, newClassMetrics(cfg.Flags.Metrics, r.exists))
	}
	return c.(*ClassMetrics)
}

func (r *ClassRegistry) forgetIngress(name model.IngressName) {
	for _, c := range r.byName.Range {
		c.(*ClassMetrics).forgetIngress(name)
	}
}

// ClassMetrics has the series of the requests and connections of one class.
type ClassMetrics struct {
	Accepted, Closed atomic.Uint64 // connections
	Requests         atomic.Uint64 // also for hosts that have no series

	options        model.ControllerMetrics
	exists         func(model.ObjectRef) bool
	requestsDesc   *prometheus.Desc // nil if it is excluded, like each of histograms
	histogramDescs [len(nginxHistograms)]*prometheus.Desc
	bounds         [len(nginxHistograms)][]float64

	mu        sync.RWMutex
	ingresses map[model.IngressName]*ingressSeries
}

// ingressSeries has the series of one Ingress.
type ingressSeries struct {
	mu       sync.Mutex
	byLabels map[labelSet]*requestCounts
}

type labelSet struct {
	status                              int
	method, host, path, service, canary string
}

type requestCounts struct {
	requests uint64
	sums     [len(nginxHistograms)]float64
	buckets  [len(nginxHistograms)][]uint64 // the last one is above all bounds
}

func newClassMetrics(options model.ControllerMetrics, exists func(model.ObjectRef) bool) *ClassMetrics {
	c := &ClassMetrics{options: options, exists: exists, ingresses: map[model.IngressName]*ingressSeries{}}
	labels := []string{"namespace", "ingress", "status", "method", "path", "service", "canary"}
	if !options.NoHosts {
		labels = append(labels, "host")
	}

	describe := func(name, help string) *prometheus.Desc {
		if slices.Contains(options.Excluded, name) || slices.Contains(options.Excluded, NginxMetricPrefix+name) {
			return nil
		}
		return prometheus.NewDesc(NginxMetricPrefix+name, help, labels, nil)
	}

	c.requestsDesc = describe("requests", "Requests that have ended.")
	for n, h := range nginxHistograms {
		c.histogramDescs[n] = describe(h.name, h.help)
		if c.histogramDescs[n] != nil {
			c.bounds[n] = h.bounds(&options)
		}
	}
	return c
}

// Observe counts a request that has ended.
func (c *ClassMetrics) Observe(s *Sample) {
	c.Requests.Add(1)
	key := labelSet{min(s.Status, otherStatusCode), s.Method, s.Host, s.Path, s.Service, s.Canary}
	if c.options.NoHosts {
		key.host = ""
	} else if !s.DefinedHost && !c.options.UndefinedHosts {
		return
	}

	if c.options.StatusClasses {
		key.status -= key.status % 100
	}
	if !slices.Contains(knownMethods, key.method) {
		key.method = otherLabel
	}

	ingress := c.seriesForIngress(s.Source)
	ingress.mu.Lock()
	defer ingress.mu.Unlock()

	counts := c.countsForLabels(ingress, key)
	counts.requests++
	for n := range nginxHistograms {
		if value := nginxHistograms[n].value(s); value >= 0 {
			bucket, _ := slices.BinarySearch(c.bounds[n], value)
			counts.buckets[n][bucket]++
			counts.sums[n] += value
		}
	}
}

func (c *ClassMetrics) seriesForIngress(source model.ObjectRef) *ingressSeries {
	c.mu.RLock()
	ingress := c.ingresses[source.ObjectName]
	c.mu.RUnlock()
	if ingress != nil {
		return ingress
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	ingress = c.ingresses[source.ObjectName]
	if ingress == nil {
		ingress = &ingressSeries{byLabels: map[labelSet]*requestCounts{}}
		if source.Name == "" || c.exists(source) { // a request can outlive its source
			c.ingresses[source.ObjectName] = ingress
		}
	}
	return ingress
}

// countsForLabels needs the mutex of sets.
func (c *ClassMetrics) countsForLabels(ingress *ingressSeries, key labelSet) *requestCounts {
	const maxHostLength = 253
	counts := ingress.byLabels[key]
	if counts == nil && (len(ingress.byLabels) >= maxLabelSets || len(key.host) > maxHostLength) {
		key = labelSet{key.status, otherLabel, otherLabel, otherLabel, otherLabel, ""}
		counts = ingress.byLabels[key]
	}

	if counts == nil {
		counts = new(requestCounts)
		for n := range counts.buckets {
			counts.buckets[n] = make([]uint64, len(c.bounds[n])+1)
		}
		key.method = strings.Clone(key.method)
		key.host = strings.Clone(key.host)
		ingress.byLabels[key] = counts
	}
	return counts
}

func (c *ClassMetrics) forgetIngress(name model.IngressName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.ingresses, name)
}

// Collect sends the series of requests. It holds no lock while it sends.
func (c *ClassMetrics) Collect(out chan<- prometheus.Metric) {
	c.mu.RLock()
	ingresses := maps.Clone(c.ingresses)
	c.mu.RUnlock()
	for name, ingress := range ingresses {
		for key, counts := range ingress.snapshot() {
			c.collectLabelSet(out, name, key, &counts)
		}
	}
}

func (s *ingressSeries) snapshot() map[labelSet]requestCounts {
	s.mu.Lock()
	defer s.mu.Unlock()
	result := make(map[labelSet]requestCounts, len(s.byLabels))
	for key, original := range s.byLabels {
		copied := *original
		for n := range copied.buckets {
			copied.buckets[n] = slices.Clone(copied.buckets[n])
		}
		result[key] = copied
	}
	return result
}

func (c *ClassMetrics) collectLabelSet(out chan<- prometheus.Metric, name model.IngressName, key labelSet, counts *requestCounts) {
	status := strconv.Itoa(key.status)
	if key.status == otherStatusCode {
		status = otherLabel
	} else if c.options.StatusClasses {
		status = status[:1] + "xx"
	}

	labels := []string{name.Namespace, name.Name, status, key.method, key.path, key.service, key.canary}
	if !c.options.NoHosts {
		labels = append(labels, strings.ToValidUTF8(cmp.Or(key.host, "_"), "?"))
	}
	if c.requestsDesc != nil {
		out <- prometheus.MustNewConstMetric(c.requestsDesc, prometheus.CounterValue, float64(counts.requests), labels...)
	}

	for n, desc := range c.histogramDescs {
		var total uint64
		buckets := map[float64]uint64{}
		for i, count := range counts.buckets[n] {
			total += count
			if i < len(c.bounds[n]) {
				buckets[c.bounds[n][i]] = total
			}
		}
		if desc != nil && total > 0 {
			out <- prometheus.MustNewConstHistogram(desc, total, counts.sums[n], buckets, labels...)
		}
	}
}
