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

// other stands for the values of a label that are not kept apart.
const other = "other"

// methods get a label of their own. A client can invent any number of others.
var methods = strings.Fields("GET POST HEAD PUT DELETE PATCH OPTIONS CONNECT TRACE PROPFIND PROPPATCH MKCOL COPY " +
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

// histograms are those that each combination of labels has. A negative value is not counted.
var histograms = [...]struct {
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

func timeBounds(o *model.ControllerMetrics) []float64 {
	return or(o.TimeBuckets, prometheus.DefBuckets)
}

func lengthBounds(o *model.ControllerMetrics) []float64 {
	return or(o.LengthBuckets, prometheus.LinearBuckets(10, 10, 10))
}

func sizeBounds(o *model.ControllerMetrics) []float64 {
	return or(o.SizeBuckets, prometheus.ExponentialBuckets(10, 10, 7))
}

func or(given, otherwise []float64) []float64 {
	if len(given) > 0 {
		return given
	}
	return otherwise
}

// ClassRegistry has the metrics of the classes that ask for the names of ingress-nginx.
type ClassRegistry struct {
	exists func(model.ObjectRef) bool
	byName sync.Map // of *Class
}

// Get returns the metrics of a class. Their options come from flags, so they never change.
func (all *ClassRegistry) Get(of *model.ProxyConfig) *ClassMetrics {
	c, known := all.byName.Load(of.Class)
	if !known {
		c, _ = all.byName.LoadOrStore(of.Class, newClass(of.Flags.Metrics, all.exists))
	}
	return c.(*ClassMetrics)
}

func (all *ClassRegistry) forget(name model.IngressName) {
	for _, c := range all.byName.Range {
		c.(*ClassMetrics).forget(name)
	}
}

// ClassMetrics has the series of the requests and connections of one class.
type ClassMetrics struct {
	Accepted, Closed atomic.Uint64 // connections
	Requests         atomic.Uint64 // also for hosts that have no series

	options    model.ControllerMetrics
	exists     func(model.ObjectRef) bool
	requests   *prometheus.Desc // nil if it is excluded, like each of histograms
	histograms [len(histograms)]*prometheus.Desc
	bounds     [len(histograms)][]float64

	mu        sync.RWMutex
	ingresses map[model.IngressName]*labelSets
}

// labelSets has the series of one Ingress.
type labelSets struct {
	mu  sync.Mutex
	all map[labelSet]*counts
}

type labelSet struct {
	status                              int
	method, host, path, service, canary string
}

type counts struct {
	requests uint64
	sums     [len(histograms)]float64
	buckets  [len(histograms)][]uint64 // the last one is above all bounds
}

func newClass(options model.ControllerMetrics, exists func(model.ObjectRef) bool) *ClassMetrics {
	c := &ClassMetrics{options: options, exists: exists, ingresses: map[model.IngressName]*labelSets{}}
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

	c.requests = describe("requests", "Requests that have ended.")
	for n, h := range histograms {
		c.histograms[n] = describe(h.name, h.help)
		if c.histograms[n] != nil {
			c.bounds[n] = h.bounds(&options)
		}
	}
	return c
}

// Observe counts a request that has ended.
func (c *ClassMetrics) Observe(s *Sample) {
	c.Requests.Add(1)
	key := labelSet{min(s.Status, otherCodes), s.Method, s.Host, s.Path, s.Service, s.Canary}
	if c.options.NoHosts {
		key.host = ""
	} else if !s.DefinedHost && !c.options.UndefinedHosts {
		return
	}

	if c.options.StatusClasses {
		key.status -= key.status % 100
	}
	if !slices.Contains(methods, key.method) {
		key.method = other
	}

	sets := c.setsOf(s.Source)
	sets.mu.Lock()
	defer sets.mu.Unlock()

	to := c.countsOf(sets, key)
	to.requests++
	for n := range histograms {
		if value := histograms[n].value(s); value >= 0 {
			bucket, _ := slices.BinarySearch(c.bounds[n], value)
			to.buckets[n][bucket]++
			to.sums[n] += value
		}
	}
}

func (c *ClassMetrics) setsOf(source model.ObjectRef) *labelSets {
	c.mu.RLock()
	sets := c.ingresses[source.ObjectName]
	c.mu.RUnlock()
	if sets != nil {
		return sets
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	sets = c.ingresses[source.ObjectName]
	if sets == nil {
		sets = &labelSets{all: map[labelSet]*counts{}}
		if source.Name == "" || c.exists(source) { // a request can outlive its source
			c.ingresses[source.ObjectName] = sets
		}
	}
	return sets
}

// countsOf needs the mutex of sets.
func (c *ClassMetrics) countsOf(sets *labelSets, key labelSet) *counts {
	const longestHost = 253
	found := sets.all[key]
	if found == nil && (len(sets.all) >= maxLabelSets || len(key.host) > longestHost) {
		key = labelSet{key.status, other, other, other, other, ""}
		found = sets.all[key]
	}

	if found == nil {
		found = new(counts)
		for n := range found.buckets {
			found.buckets[n] = make([]uint64, len(c.bounds[n])+1)
		}
		key.method = strings.Clone(key.method)
		key.host = strings.Clone(key.host)
		sets.all[key] = found
	}
	return found
}

func (c *ClassMetrics) forget(name model.IngressName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.ingresses, name)
}

// Collect sends the series of requests. It holds no lock while it sends.
func (c *ClassMetrics) Collect(out chan<- prometheus.Metric) {
	c.mu.RLock()
	all := maps.Clone(c.ingresses)
	c.mu.RUnlock()
	for name, sets := range all {
		for key, counted := range sets.clone() {
			c.collect(out, name, key, &counted)
		}
	}
}

func (sets *labelSets) clone() map[labelSet]counts {
	sets.mu.Lock()
	defer sets.mu.Unlock()
	all := make(map[labelSet]counts, len(sets.all))
	for key, original := range sets.all {
		copied := *original
		for n := range copied.buckets {
			copied.buckets[n] = slices.Clone(copied.buckets[n])
		}
		all[key] = copied
	}
	return all
}

func (c *ClassMetrics) collect(out chan<- prometheus.Metric, name model.IngressName, key labelSet, counted *counts) {
	status := strconv.Itoa(key.status)
	if key.status == otherCodes {
		status = other
	} else if c.options.StatusClasses {
		status = status[:1] + "xx"
	}

	labels := []string{name.Namespace, name.Name, status, key.method, key.path, key.service, key.canary}
	if !c.options.NoHosts {
		labels = append(labels, strings.ToValidUTF8(cmp.Or(key.host, "_"), "?"))
	}
	if c.requests != nil {
		out <- prometheus.MustNewConstMetric(c.requests, prometheus.CounterValue, float64(counted.requests), labels...)
	}

	for n, desc := range c.histograms {
		var total uint64
		buckets := map[float64]uint64{}
		for i, count := range counted.buckets[n] {
			total += count
			if i < len(c.bounds[n]) {
				buckets[c.bounds[n][i]] = total
			}
		}
		if desc != nil && total > 0 {
			out <- prometheus.MustNewConstHistogram(desc, total, counted.sums[n], buckets, labels...)
		}
	}
}
