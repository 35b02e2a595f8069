package server

import (
	"net"
	"sync/atomic"
	"time"

	mdns "github.com/miekg/dns"
)

// countedTypes lists the query types that have their own counter, as in CoreDNS (plugin/metrics/vars). The final 0
// collects all other types.
var countedTypes = [...]uint16{
	mdns.TypeA, mdns.TypeAAAA, mdns.TypeSRV, mdns.TypePTR, mdns.TypeTXT, mdns.TypeCNAME, mdns.TypeNS, mdns.TypeSOA,
	mdns.TypeMX, mdns.TypeHTTPS, mdns.TypeSVCB, mdns.TypeDNSKEY, mdns.TypeDS, mdns.TypeNSEC, mdns.TypeNSEC3,
	mdns.TypeRRSIG, mdns.TypeANY, 0,
}

// Metrics distinguish two kinds of zones. These constants index socketCounters.zones.
const (
	clusterZone  = 0 // names in the cluster's zones
	externalZone = 1 // all other names
)

// socketCounters holds the metrics of one socket. Each socket has its own, so that threads do not contend for them.
// They may be read at any time.
type socketCounters struct {
	proto, family string
	zones         [2]zoneCounters // indexed by clusterZone and externalZone
}

// zoneCounters holds the metrics of one socket for one kind of zone.
type zoneCounters struct {
	queriesByType  [len(countedTypes)]atomic.Uint64
	repliesByRcode [17]atomic.Uint64 // indexed by response code, up to BADVERS
	dnssecQueries  atomic.Uint64
	querySizes     histogram // in bytes
	replySizes     histogram // in bytes
	duration       histogram // in nanoseconds
}

// countQuery records the type, size and DO bit of a query.
func (c *socketCounters) countQuery(zone int, q *query) {
	counters := &c.zones[zone]
	if q.dnssecOK {
		counters.dnssecQueries.Add(1)
	}
	counters.querySizes.observe(int64(q.length), sizeBuckets)

	otherTypes := len(countedTypes) - 1
	for i, qtype := range countedTypes[:otherTypes] {
		if qtype == q.qtype {
			counters.queriesByType[i].Add(1)
			return
		}
	}
	counters.queriesByType[otherTypes].Add(1)
}

func (c *socketCounters) countRcode(zone, rcode int) {
	c.zones[zone].repliesByRcode[min(rcode, rcodeBadVersion)].Add(1)
}

// observeReply records the size of a reply, and the time since its query was received.
func (c *socketCounters) observeReply(zone, size int, elapsed time.Duration) {
	c.zones[zone].replySizes.observe(int64(size), sizeBuckets)
	c.zones[zone].duration.observe(int64(elapsed), durationBuckets)
}

// The histogram buckets are the same as in CoreDNS (plugin/metrics/vars and plugin.TimeBuckets).
var (
	sizeBuckets     = []int64{0, 100, 200, 300, 400, 511, 1023, 2047, 4095, 8291, 16e3, 32e3, 48e3, 64e3}
	durationBuckets = func() (buckets []int64) {
		for bound := 250 * time.Microsecond; len(buckets) < 16; bound *= 2 {
			buckets = append(buckets, int64(bound))
		}
		return buckets
	}()
)

// histogram counts values in up to 17 buckets without allocating. The last bucket has no upper bound.
type histogram struct {
	counts [17]atomic.Uint64
	sum    atomic.Int64
}

// observe adds a value. buckets lists the upper bounds, and must be the same in every call.
func (h *histogram) observe(value int64, buckets []int64) {
	i := 0
	for i < len(buckets) && value > buckets[i] {
		i++
	}
	h.counts[i].Add(1)
	h.sum.Add(value)
}

// histogramSum is the total of several histograms, in the form that Prometheus needs.
type histogramSum struct {
	count, sum float64
	buckets    map[float64]uint64 // cumulative count by upper bound
}

// addHistogram adds h to the total. Its values and bucket bounds are multiplied by unit.
func (s *histogramSum) addHistogram(h *histogram, buckets []int64, unit float64) {
	if s.buckets == nil {
		s.buckets = make(map[float64]uint64, len(buckets))
	}

	var cumulative uint64
	for i := range h.counts {
		cumulative += h.counts[i].Load()
		if i < len(buckets) {
			s.buckets[float64(buckets[i])*unit] += cumulative
		}
	}

	s.count += float64(cumulative)
	s.sum += float64(h.sum.Load()) * unit
}

// newCounters creates and registers the counters of a socket that is bound to ip.
func (s *Server) newCounters(proto string, ip net.IP) *socketCounters {
	counters := &socketCounters{proto: proto, family: "1"} // CoreDNS labels IPv4 as 1, and IPv6 as 2
	if ip.To4() == nil {
		counters.family = "2"
	}

	s.countersMu.Lock()
	defer s.countersMu.Unlock()
	s.counters = append(s.counters, counters)
	return counters
}

// RequestCount returns the total number of UDP queries and TCP connections so far. When it stops growing, the nodes
// have stopped sending traffic to this server.
func (s *Server) RequestCount() uint64 {
	s.countersMu.Lock()
	defer s.countersMu.Unlock()

	total := s.acceptedConns.Load()
	for _, socket := range s.counters {
		if socket.proto != "udp" {
			continue
		}
		for zone := range socket.zones {
			for i := range socket.zones[zone].queriesByType {
				total += socket.zones[zone].queriesByType[i].Load()
			}
		}
	}
	return total
}
