package server

import (
	"runtime"

	"minato/internal/dns/directive"

	mdns "github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
)

// The metrics have the same names and labels as in CoreDNS 1.15, so that existing dashboards and alerts keep working.
// Package forward defines the metrics for upstreams and the cache.
var (
	requestsTotal = newDesc("dns_requests_total", "Questions, by zone, protocol, family and type.",
		"server", "zone", "view", "proto", "family", "type")
	responsesTotal = newDesc("dns_responses_total", "Replies, by zone and response code.",
		"server", "zone", "view", "rcode", "plugin")
	requestSeconds = newDesc("dns_request_duration_seconds", "Time from reading a question to writing the reply.",
		"server", "zone", "view")
	requestBytes        = newDesc("dns_request_size_bytes", "Size of questions.", "server", "zone", "view", "proto")
	responseBytes       = newDesc("dns_response_size_bytes", "Size of replies.", "server", "zone", "view", "proto")
	dnssecRequestsTotal = newDesc("dns_do_requests_total", "Questions that ask for DNSSEC.", "server", "zone", "view")

	noUsableUpstream = newDesc("forward_healthcheck_broken_total", "Whether no upstream is usable now.")

	hostsEntries  = newDesc("hosts_entries", "Names in the list of hosts.")
	pluginEnabled = newDesc("plugin_enabled", "What CoreDNS calls the parts that are in use.",
		"server", "zone", "view", "name")
	buildInfo = newDesc("build_info", "The program that answers in CoreDNS's place.",
		"version", "revision", "goversion")
	panicsTotal  = newDesc("panics_total", "Always 0: a panic ends the program.")
	refusedTotal = prometheus.NewDesc("minato_dns_refused_clients_total",
		"Questions of clients outside the cluster.", nil, nil)
)

// pluginLabels holds the name of the CoreDNS plugin that would answer for each kind of zone.
var pluginLabels = [2]string{clusterZone: "kubernetes", externalZone: "forward"}

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("coredns_"+name, help, labels, nil)
}

// Describe implements prometheus.Collector.
func (s *Server) Describe(out chan<- *prometheus.Desc) {
	prometheus.DescribeByCollect(s, out)
}

// Collect implements prometheus.Collector. It adds up the counters of all sockets.
func (s *Server) Collect(out chan<- prometheus.Metric) {
	s.countersMu.Lock()
	sockets := s.counters
	s.countersMu.Unlock()

	sender := metricSender{out: out, server: s.serverLabel()}
	zoneLabels := [2]string{clusterZone: s.cfg.Table.Domain(), externalZone: "."}
	for zone, zoneLabel := range zoneLabels {
		sender.sendZoneMetrics(sockets, zone, zoneLabel)
		sender.sendGauge(pluginEnabled, 1, sender.server, zoneLabel, "", pluginLabels[zone])
	}

	s.forwarder.Collect(out)
	sender.sendPluginMetrics(s.settings.Load())

	sender.sendGauge(buildInfo, 1, "minato", "", runtime.Version())
	sender.sendCounter(panicsTotal, 0)
	sender.sendCounter(refusedTotal, s.refusedQueries.Load())
}

// metricSender sends the metrics of one server to Prometheus during a scrape.
type metricSender struct {
	out    chan<- prometheus.Metric
	server string // value of the "server" label
}

func (m *metricSender) sendCounter(desc *prometheus.Desc, count uint64, labels ...string) {
	m.out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(count), labels...)
}

func (m *metricSender) sendGauge(desc *prometheus.Desc, value float64, labels ...string) {
	m.out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
}

// sendHistogram sends a histogram, unless it is empty.
func (m *metricSender) sendHistogram(desc *prometheus.Desc, h *histogramSum, labels ...string) {
	if h.count > 0 {
		m.out <- prometheus.MustNewConstHistogram(desc, uint64(h.count), h.sum, h.buckets, labels...)
	}
}

// sendPluginMetrics sends the gauges of the forward and hosts plugins.
func (m *metricSender) sendPluginMetrics(blocks *directive.Blocks) {
	var broken float64
	for route := range blocks.Routes() {
		if !route.Pool.HasUsableUpstream() {
			broken = 1
		}
	}
	m.sendGauge(noUsableUpstream, broken)

	entries := 0
	hasHosts := false
	for _, step := range blocks.Steps {
		if hosts, ok := step.Plugin.(interface{ HostsEntries() int }); ok {
			entries += hosts.HostsEntries()
			hasHosts = true
		}
	}
	if hasHosts {
		m.sendGauge(hostsEntries, float64(entries))
	}
}

// sendZoneMetrics adds up the counters of all sockets for one zone, which is clusterZone or externalZone, and sends the
// totals.
func (m *metricSender) sendZoneMetrics(sockets []*socketCounters, zone int, zoneLabel string) {
	type requestLabels struct{ proto, family, qtype string }

	requests := map[requestLabels]uint64{}
	responsesByRcode := map[string]uint64{}
	querySizes := map[string]*histogramSum{"udp": {}, "tcp": {}}
	replySizes := map[string]*histogramSum{"udp": {}, "tcp": {}}
	var duration histogramSum
	var dnssecQueries uint64

	for _, socket := range sockets {
		counters := &socket.zones[zone]
		for i, qtype := range countedTypes {
			if n := counters.queriesByType[i].Load(); n > 0 {
				labels := requestLabels{proto: socket.proto, family: socket.family, qtype: typeLabel(qtype)}
				requests[labels] += n
			}
		}
		for rcode := range counters.repliesByRcode {
			if n := counters.repliesByRcode[rcode].Load(); n > 0 {
				responsesByRcode[mdns.RcodeToString[rcode]] += n
			}
		}

		dnssecQueries += counters.dnssecQueries.Load()
		duration.addHistogram(&counters.duration, durationBuckets, 1e-9) // nanoseconds to seconds
		querySizes[socket.proto].addHistogram(&counters.querySizes, sizeBuckets, 1)
		replySizes[socket.proto].addHistogram(&counters.replySizes, sizeBuckets, 1)
	}

	// The empty label value is CoreDNS's "view", which minato does not support.
	for labels, n := range requests {
		m.sendCounter(requestsTotal, n, m.server, zoneLabel, "", labels.proto, labels.family, labels.qtype)
	}
	for rcode, n := range responsesByRcode {
		m.sendCounter(responsesTotal, n, m.server, zoneLabel, "", rcode, pluginLabels[zone])
	}
	m.sendCounter(dnssecRequestsTotal, dnssecQueries, m.server, zoneLabel, "")
	m.sendHistogram(requestSeconds, &duration, m.server, zoneLabel, "")
	for _, proto := range []string{"udp", "tcp"} {
		m.sendHistogram(requestBytes, querySizes[proto], m.server, zoneLabel, "", proto)
		m.sendHistogram(responseBytes, replySizes[proto], m.server, zoneLabel, "", proto)
	}
}

// typeLabel returns the value of the "type" label for an element of countedTypes.
func typeLabel(qtype uint16) string {
	if qtype == 0 {
		return "other"
	}
	return mdns.TypeToString[qtype]
}
