package server

import (
	"runtime"

	mdns "github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
)

// Names and labels are those of CoreDNS 1.15, so that dashboards and alerts for it go on working. Package forward has
// those of upstreams and of the cache.
var (
	requestsTotal = newDesc("dns_requests_total", "Questions, by zone, protocol, family and type.", "server", "zone", "view",
		"proto", "family", "type")
	responsesTotal = newDesc("dns_responses_total", "Replies, by zone and response code.", "server", "zone", "view",
		"rcode", "plugin")
	requestSeconds = newDesc("dns_request_duration_seconds", "Time from reading a question to writing the reply.", "server",
		"zone", "view")
	requestBytes  = newDesc("dns_request_size_bytes", "Size of questions.", "server", "zone", "view", "proto")
	responseBytes = newDesc("dns_response_size_bytes", "Size of replies.", "server", "zone", "view", "proto")
	doTotal       = newDesc("dns_do_requests_total", "Questions that ask for DNSSEC.", "server", "zone", "view")

	forwardBroken = newDesc("forward_healthcheck_broken_total", "Whether no upstream is usable now.")

	hostsEntries  = newDesc("hosts_entries", "Names in the list of hosts.")
	pluginEnabled = newDesc("plugin_enabled", "What CoreDNS calls the parts that are in use.", "server", "zone",
		"view", "name")
	buildInfo    = newDesc("build_info", "The program that answers in CoreDNS's place.", "version", "revision", "goversion")
	panicsTotal  = newDesc("panics_total", "Always 0: a panic ends the program.")
	refusedTotal = prometheus.NewDesc("minato_dns_refused_clients_total",
		"Questions of clients outside the cluster.", nil, nil)
)

// Describe is for prometheus.Collector.
func (s *Server) Describe(out chan<- *prometheus.Desc) {
	prometheus.DescribeByCollect(s, out)
}

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("coredns_"+name, help, labels, nil)
}

// Collect sums the counters of all sockets, for prometheus.Collector.
func (s *Server) Collect(out chan<- prometheus.Metric) {
	s.countersMu.Lock()
	all := s.counters
	s.countersMu.Unlock()
	c := metricSender{out: out, server: s.serverLabel()}
	for z, name := range [2]string{s.cfg.Table.Domain(), "."} {
		c.sendZoneMetrics(all, z, name)
		c.sendGauge(pluginEnabled, 1, c.server, name, "", [2]string{"kubernetes", "forward"}[z])
	}

	s.forwarder.Collect(out)
	set := s.settings.Load()
	broken := 0.0
	for r := range set.Routes() {
		if !r.Pool.HasUsableUpstream() {
			broken = 1
		}
	}

	c.sendGauge(forwardBroken, broken)
	entries := 0
	hasHosts := false
	for _, step := range set.Steps {
		if hosts, ok := step.Plugin.(interface{ HostsEntries() int }); ok {
			entries = entries + hosts.HostsEntries()
			hasHosts = true
		}
	}

	if hasHosts {
		c.sendGauge(hostsEntries, float64(entries))
	}

	c.sendGauge(buildInfo, 1, "minato", "", runtime.Version())
	c.sendCounter(panicsTotal, 0)
	c.sendCounter(refusedTotal, s.refusedQueries.Load())
}

// metricSender sends metrics of one server.
type metricSender struct {
	out    chan<- prometheus.Metric
	server string
}

func (c *metricSender) sendCounter(d *prometheus.Desc, n uint64, labels ...string) {
	c.out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), labels...)
}

func (c *metricSender) sendGauge(d *prometheus.Desc, v float64, labels ...string) {
	c.out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (c *metricSender) sendHistogram(d *prometheus.Desc, t *histogramSum, labels ...string) {
	if t.count > 0 {
		c.out <- prometheus.MustNewConstHistogram(d, uint64(t.count), t.sum, t.buckets, labels...)
	}
}

// sendZoneMetrics sends the metrics that are counted by zone.
func (c *metricSender) sendZoneMetrics(all []*socketCounters, z int, name string) {
	types := map[[3]string]uint64{}
	codes := map[string]uint64{}
	var duration histogramSum
	asked := map[string]*histogramSum{"udp": {}, "tcp": {}}
	replied := map[string]*histogramSum{"udp": {}, "tcp": {}}
	do := uint64(0)
	for _, s := range all {
		from := &s.zones[z]
		for i := range countedTypes {
			if n := from.types[i].Load(); n > 0 {
				types[[3]string{s.proto, s.family, typeLabel(countedTypes[i])}] += n
			}
		}

		for code := range from.rcodes {
			if n := from.rcodes[code].Load(); n > 0 {
				codes[mdns.RcodeToString[code]] += n
			}
		}

		do += from.dnssecQueries.Load()
		duration.addHistogram(&from.duration, durationBuckets, 1e-9)
		asked[s.proto].addHistogram(&from.querySizes, sizeBuckets, 1)
		replied[s.proto].addHistogram(&from.replySizes, sizeBuckets, 1)
	}

	for l, n := range types {
		c.sendCounter(requestsTotal, n, c.server, name, "", l[0], l[1], l[2])
	}

	for code, n := range codes {
		c.sendCounter(responsesTotal, n, c.server, name, "", code, [2]string{"kubernetes", "forward"}[z])
	}

	c.sendCounter(doTotal, do, c.server, name, "")
	c.sendHistogram(requestSeconds, &duration, c.server, name, "")
	for _, proto := range []string{"udp", "tcp"} {
		c.sendHistogram(requestBytes, asked[proto], c.server, name, "", proto)
		c.sendHistogram(responseBytes, replied[proto], c.server, name, "", proto)
	}
}

func typeLabel(t uint16) string {
	if t == 0 {
		return "other"
	}
	return mdns.TypeToString[t]
}
