package server

import (
	"net/netip"
	"sync/atomic"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/forward"
)

const errorLogInterval = 5 * time.Second

// logSampler picks one event in errorLogInterval for the log. It is safe for concurrent use.
type logSampler struct {
	nextLogAt atomic.Int64 // unix nanoseconds from which a line may be written
	unlogged  atomic.Int64
}

// recordEvent returns the number of events that a line stands for, or 0 if no line is due.
func (s *logSampler) recordEvent() int64 {
	n := s.unlogged.Add(1)
	now := time.Now().UnixNano()
	next := s.nextLogAt.Load()
	if now < next || !s.nextLogAt.CompareAndSwap(next, now+int64(errorLogInterval)) {
		return 0
	}
	s.unlogged.Add(-n)
	return n
}

// logFailure logs a query that a limit has rejected, and one without an answer if the Corefile wants that.
func (s *Server) logFailure(q *query, client netip.Addr, answer *forward.Answer) {
	switch {
	case answer.ExceededLimit != "":
		if n := s.rejectionSampler.recordEvent(); n > 0 {
			s.log.Warn("dns: a limit has rejected queries", "limit", answer.ExceededLimit, "client", client, "name", q.name.String(),
				"queries", n)
		}
	case answer.Rcode == mdns.RcodeServerFailure && s.settings.Load().LogErrors:
		if n := s.failureSampler.recordEvent(); n > 0 {
			s.log.Warn("dns: no upstream answered", "name", q.name.String(), "type", mdns.Type(q.qtype).String(),
				"questions", n)
		}
	}
}
