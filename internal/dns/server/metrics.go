package server

import (
	"sync/atomic"
	"time"

	mdns "github.com/miekg/dns"
)

// countedTypes are the types of questions with a counter of their own. The last one is for all others, as in CoreDNS
// (plugin/metrics/vars).
var countedTypes = [...]uint16{
	mdns.TypeA, mdns.TypeAAAA, mdns.TypeSRV, mdns.TypePTR, mdns.TypeTXT, mdns.TypeCNAME, mdns.TypeNS, mdns.TypeSOA,
	mdns.TypeMX,
	mdns.TypeHTTPS, mdns.TypeSVCB, mdns.TypeDNSKEY, mdns.TypeDS, mdns.TypeNSEC, mdns.TypeNSEC3, mdns.TypeRRSIG,
	mdns.TypeANY, 0,
}

const clusterZone, externalZone = 0, 1

// socketCounters are the counters of one socket, so that threads do not compete for them. They may be read at any time.
type socketCounters struct {
	proto, family string
	zones         [2]zoneCounters // our own, others
}

type zoneCounters struct {
	types         [len(countedTypes)]atomic.Uint64
	rcodes        [17]atomic.Uint64 // by response code; the last is BADVERS
	dnssecQueries atomic.Uint64
	querySizes    histogram // bytes of questions
	replySizes    histogram // bytes of replies
	duration      histogram // nanoseconds
}

func (c *socketCounters) countQuery(zone int, q *query) {
	z := &c.zones[zone]
	if q.dnssecOK {
		z.dnssecQueries.Add(1)
	}
	z.querySizes.observe(int64(q.length), sizeBuckets)
	last := len(countedTypes) - 1
	for i, t := range countedTypes[:last] {
		if t == q.qtype {
			z.types[i].Add(1)
			return
		}
	}
	z.types[last].Add(1)
}

func (c *socketCounters) countRcode(zone, rcode int) {
	c.zones[zone].rcodes[min(rcode, rcodeBadVersion)].Add(1)
}

// observeReply counts a reply, with its size and the time since the question came.
func (c *socketCounters) observeReply(zone, size int, elapsed time.Duration) {
	c.zones[zone].replySizes.observe(int64(size), sizeBuckets)
	c.zones[zone].duration.observe(int64(elapsed), durationBuckets)
}

// Buckets are CoreDNS's: plugin/metrics/vars and plugin.TimeBuckets.
var (
	sizeBuckets     = []int64{0, 100, 200, 300, 400, 511, 1023, 2047, 4095, 8291, 16e3, 32e3, 48e3, 64e3}
	durationBuckets = func() (b []int64) {
		for d := 250 * time.Microsecond; len(b) < 16; d *= 2 {
			b = append(b, int64(d))
		}
		return b
	}()
)

// histogram counts values in at most 17 buckets, of which the last has no upper end. It allocates nothing.
type histogram struct {
	counts [17]atomic.Uint64
	sum    atomic.Int64
}

func (h *histogram) observe(v int64, buckets []int64) {
	i := 0
	for i < len(buckets) && v > buckets[i] {
		i++
	}
	h.counts[i].Add(1)
	h.sum.Add(v)
}

// histogramSum is a sum of histograms in the form that Prometheus needs.
type histogramSum struct {
	count, sum float64
	buckets    map[float64]uint64 // cumulative
}

// addHistogram adds a histogram; unit turns its values into those of the metric.
func (s *histogramSum) addHistogram(h *histogram, buckets []int64, unit float64) {
	if s.buckets == nil {
		s.buckets = make(map[float64]uint64, len(buckets))
	}
	total := uint64(0)
	for i := range h.counts {
		total += h.counts[i].Load()
		if i < len(buckets) {
			s.buckets[float64(buckets[i])*unit] += total
		}
	}
	s.count += float64(total)
	s.sum += float64(h.sum.Load()) * unit
}

// newCounters adds the counters of one more socket.
func (s *Server) newCounters(proto string, ipv6 bool) *socketCounters {
	c := &socketCounters{proto: proto, family: "1"}
	if ipv6 {
		c.family = "2"
	}
	s.countersMu.Lock()
	defer s.countersMu.Unlock()
	s.counters = append(s.counters, c)
	return c
}

// RequestCount counts the queries over UDP and the connections over TCP. It stops growing when the nodes' proxies no
// longer send clients to this server.
func (s *Server) RequestCount() uint64 {
	s.countersMu.Lock()
	defer s.countersMu.Unlock()

	n := s.acceptedConns.Load()
	for _, c := range s.counters {
		if c.proto != "udp" {
			continue
		}
		for z := range c.zones {
			for t := range c.zones[z].types {
				n += c.zones[z].types[t].Load()
			}
		}
	}
	return n
}
