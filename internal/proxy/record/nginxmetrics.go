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

// NginxMetricPrefix is the prefix of ingress-nginx's metric names.
const NginxMetricPrefix = "nginx_ingress_controller_"

// maxLabelSets limits the label combinations per Ingress. Further combinations keep only their status label.
const maxLabelSets = 500

// otherLabel replaces label values that are not tracked separately.
const otherLabel = "other"

// knownMethods are the HTTP methods that get their own label value. A client can invent any number of others.
var knownMethods = strings.Fields(
	"GET POST HEAD PUT DELETE PATCH OPTIONS CONNECT TRACE PROPFIND PROPPATCH MKCOL COPY " +
		"MOVE LOCK UNLOCK REPORT SEARCH MKCALENDAR")

// RequestSample describes a finished request of an IngressClass that was taken over from ingress-nginx. Its strings
// need to be valid only during ClassMetrics.Observe.
type RequestSample struct {
	Source                              model.ObjectRef // zero if no rule has matched
	Status                              int
	Method, Host, Path, Service, Canary string
	IsExactHost                         bool // an Ingress names this exact host, not just a wildcard

	Duration                                          time.Duration
	ConnectDuration, HeaderDuration, ResponseDuration time.Duration // backend timings; negative if unknown
	BytesReceived, BytesSent                          int64         // including headers
}

// nginxHistograms defines the histograms kept for each label combination. Negative values are not recorded.
var nginxHistograms = [...]struct {
	name, help string
	bounds     func(*model.ControllerMetrics) []float64
	value      func(*RequestSample) float64
}{
	{
		name:   "request_duration_seconds",
		help:   "Time from a request to the end of its response.",
		bounds: timeBuckets,
		value:  func(s *RequestSample) float64 { return s.Duration.Seconds() },
	},
	{
		name:   "connect_duration_seconds",
		help:   "Time until the backend was connected; 0 on a connection that was kept.",
		bounds: timeBuckets,
		value:  func(s *RequestSample) float64 { return s.ConnectDuration.Seconds() },
	},
	{
		name:   "header_duration_seconds",
		help:   "Time until the backend had sent the header of its response.",
		bounds: timeBuckets,
		value:  func(s *RequestSample) float64 { return s.HeaderDuration.Seconds() },
	},
	{
		name:   "response_duration_seconds",
		help:   "Time until the backend had sent its whole response.",
		bounds: timeBuckets,
		value:  func(s *RequestSample) float64 { return s.ResponseDuration.Seconds() },
	},
	{
		name:   "request_size",
		help:   "Bytes of a request, with its header.",
		bounds: lengthBuckets,
		value:  func(s *RequestSample) float64 { return float64(s.BytesReceived) },
	},
	{
		name:   "response_size",
		help:   "Bytes of a response, with its header.",
		bounds: lengthBuckets,
		value:  func(s *RequestSample) float64 { return float64(s.BytesSent) },
	},
	{
		name:   "bytes_sent",
		help:   "The same as response_size, with other buckets.",
		bounds: bytesSentBuckets,
		value:  func(s *RequestSample) float64 { return float64(s.BytesSent) },
	},
}

func timeBuckets(options *model.ControllerMetrics) []float64 {
	return bucketsOrDefault(options.TimeBuckets, prometheus.DefBuckets)
}

func lengthBuckets(options *model.ControllerMetrics) []float64 {
	return bucketsOrDefault(options.LengthBuckets, prometheus.LinearBuckets(10, 10, 10))
}

func bytesSentBuckets(options *model.ControllerMetrics) []float64 {
	return bucketsOrDefault(options.SizeBuckets, prometheus.ExponentialBuckets(10, 10, 7))
}

func bucketsOrDefault(configured, defaults []float64) []float64 {
	if len(configured) > 0 {
		return configured
	}
	return defaults
}

// ClassRegistry holds the metrics of each IngressClass that exports ingress-nginx's metric names.
type ClassRegistry struct {
	sourceExists func(model.ObjectRef) bool
	byName       sync.Map // class name to *ClassMetrics
}

// Get returns the metrics of a class, creating them on first use. Their options come from flags, and so never change.
func (r *ClassRegistry) Get(cfg *model.ProxyConfig) *ClassMetrics {
	c, known := r.byName.Load(cfg.Class)
	if !known {
		c, _ = r.byName.LoadOrStore(cfg.Class, newClassMetrics(cfg.Flags.Metrics, r.sourceExists))
	}
	return c.(*ClassMetrics)
}

func (r *ClassRegistry) forgetIngress(name model.IngressName) {
	for _, c := range r.byName.Range {
		c.(*ClassMetrics).forgetIngress(name)
	}
}

// ClassMetrics holds the request and connection metrics of one IngressClass.
type ClassMetrics struct {
	AcceptedConns, ClosedConns atomic.Uint64 // connections
	Requests                   atomic.Uint64 // includes requests for hosts that have no series

	options        model.ControllerMetrics
	sourceExists   func(model.ObjectRef) bool
	requestsDesc   *prometheus.Desc // this and each of histogramDescs is nil if excluded
	histogramDescs [len(nginxHistograms)]*prometheus.Desc
	bucketBounds   [len(nginxHistograms)][]float64

	mu        sync.RWMutex
	ingresses map[model.IngressName]*ingressSeries
}

// ingressSeries holds the request counts of one Ingress, by label combination.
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
	buckets  [len(nginxHistograms)][]uint64 // per-bucket counts; the last one is the +Inf bucket
}

func newClassMetrics(options model.ControllerMetrics, exists func(model.ObjectRef) bool) *ClassMetrics {
	c := &ClassMetrics{options: options, sourceExists: exists, ingresses: map[model.IngressName]*ingressSeries{}}
	labels := []string{"namespace", "ingress", "status", "method", "path", "service", "canary"}
	if !options.OmitHostLabel {
		labels = append(labels, "host")
	}

	describe := func(name, help string) *prometheus.Desc {
		if slices.Contains(options.ExcludedMetrics, name) ||
			slices.Contains(options.ExcludedMetrics, NginxMetricPrefix+name) {
			return nil
		}
		return prometheus.NewDesc(NginxMetricPrefix+name, help, labels, nil)
	}

	c.requestsDesc = describe("requests", "Requests that have ended.")
	for n, h := range nginxHistograms {
		c.histogramDescs[n] = describe(h.name, h.help)
		if c.histogramDescs[n] != nil {
			c.bucketBounds[n] = h.bounds(&options)
		}
	}
	return c
}

// Observe counts a request that has ended.
func (c *ClassMetrics) Observe(s *RequestSample) {
	c.Requests.Add(1)

	key := labelSet{
		status:  min(s.Status, otherStatusCode),
		method:  s.Method,
		host:    s.Host,
		path:    s.Path,
		service: s.Service,
		canary:  s.Canary,
	}
	// Limit the number of series. By default, a host that no Ingress names exactly gets none, because clients can make up
	// any number of hosts.
	if c.options.OmitHostLabel {
		key.host = ""
	} else if !s.IsExactHost && !c.options.IncludeUndefinedHosts {
		return
	}

	if c.options.GroupByStatusClass {
		key.status -= key.status % 100 // 404 becomes 400, which is exported as "4xx"
	}
	if !slices.Contains(knownMethods, key.method) {
		key.method = otherLabel
	}

	ingress := c.seriesForIngress(s.Source)
	ingress.mu.Lock()
	defer ingress.mu.Unlock()

	counts := c.countsForLabels(ingress, key)
	counts.requests++
	// Record the sample in each histogram. A negative value means that it is unknown.
	for n := range nginxHistograms {
		if value := nginxHistograms[n].value(s); value >= 0 {
			bucket, _ := slices.BinarySearch(c.bucketBounds[n], value)
			counts.buckets[n][bucket]++
			counts.sums[n] += value
		}
	}
}

// seriesForIngress returns the series of an Ingress, and creates them on first use. If the Ingress has been deleted, it
// returns throwaway series, so that a late request does not bring the metrics back.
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
		if source.Name == "" || c.sourceExists(source) {
			c.ingresses[source.ObjectName] = ingress
		}
	}
	return ingress
}

// countsForLabels returns the counts for a label combination, creating them on first use. If the Ingress has too many
// combinations or the host is too long, only the status label is kept. The caller holds ingress.mu.
func (c *ClassMetrics) countsForLabels(ingress *ingressSeries, key labelSet) *requestCounts {
	const maxHostLength = 253
	counts := ingress.byLabels[key]
	if counts == nil && (len(ingress.byLabels) >= maxLabelSets || len(key.host) > maxHostLength) {
		key = labelSet{status: key.status, method: otherLabel, host: otherLabel, path: otherLabel, service: otherLabel}
		counts = ingress.byLabels[key]
	}

	if counts == nil {
		counts = new(requestCounts)
		for n := range counts.buckets {
			counts.buckets[n] = make([]uint64, len(c.bucketBounds[n])+1)
		}
		// These strings point into the request's buffer, so copy them before storing them.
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

// Collect sends the request metrics to out. It holds no lock while sending.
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

// collectLabelSet sends the request counter and histograms of one label combination to out.
func (c *ClassMetrics) collectLabelSet(
	out chan<- prometheus.Metric, name model.IngressName, key labelSet, counts *requestCounts,
) {
	status := strconv.Itoa(key.status)
	if key.status == otherStatusCode {
		status = otherLabel
	} else if c.options.GroupByStatusClass {
		status = status[:1] + "xx"
	}

	labels := []string{name.Namespace, name.Name, status, key.method, key.path, key.service, key.canary}
	if !c.options.OmitHostLabel {
		labels = append(labels, strings.ToValidUTF8(cmp.Or(key.host, "_"), "?"))
	}
	if c.requestsDesc != nil {
		out <- prometheus.MustNewConstMetric(c.requestsDesc, prometheus.CounterValue, float64(counts.requests), labels...)
	}

	// Prometheus buckets are cumulative. The last count has no upper bound, and adds only to the total.
	for n, desc := range c.histogramDescs {
		var total uint64
		buckets := map[float64]uint64{}
		for i, count := range counts.buckets[n] {
			total += count
			if i < len(c.bucketBounds[n]) {
				buckets[c.bucketBounds[n][i]] = total
			}
		}
		if desc != nil && total > 0 {
			out <- prometheus.MustNewConstHistogram(desc, total, counts.sums[n], buckets, labels...)
		}
	}
}
