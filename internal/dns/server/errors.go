package server

import (
	"net/netip"
	"sync/atomic"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/forward"
)

const errorLogEvery = 5 * time.Second

// sampler picks one event in errorLogEvery for the log. It is safe for concurrent use.
type sampler struct {
	next atomic.Int64 // unix nanoseconds from which a line may be written
	more atomic.Int64
}

// sample returns the number of events that a line stands for, or 0 if no line is due.
func (s *sampler) sample() int64 {
	n := s.more.Add(1)
	now := time.Now().UnixNano()
	next := s.next.Load()
	if now < next || !s.next.CompareAndSwap(next, now+int64(errorLogEvery)) {
		return 0
	}
	s.more.Add(-n)
	return n
}

// logFailure logs a query that a limit has rejected, and one without an answer if the Corefile wants that.
func (s *Server) logFailure(q *query, client netip.Addr, a *forward.Answer) {
	switch {
	case a.ExceededLimit != "":
		if n := s.rejections.sample(); n > 0 {
			s.log.Warn("dns: a limit has rejected queries", "limit", a.ExceededLimit, "client", client, "name", q.name.String(),
				"queries", n)
		}
	case a.Rcode == mdns.RcodeServerFailure && s.settings.Load().LogErrors:
		if n := s.failures.sample(); n > 0 {
			s.log.Warn("dns: no upstream answered", "name", q.name.String(), "type", mdns.Type(q.qtype).String(),
				"questions", n)
		}
	}
}
