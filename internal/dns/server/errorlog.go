package server

import (
	"net/netip"
	"sync/atomic"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/forward"
)

const errorLogInterval = 5 * time.Second

// logSampler limits a recurring log message to one line per errorLogInterval. It is safe for concurrent use.
type logSampler struct {
	nextLogAt      atomic.Int64 // earliest time of the next line, in Unix nanoseconds
	unloggedEvents atomic.Int64 // number of events since the last line
}

// recordEvent counts an event. If a log line is due, it returns the number of events since the previous line. Otherwise
// it returns 0.
func (s *logSampler) recordEvent() int64 {
	events := s.unloggedEvents.Add(1)

	now := time.Now().UnixNano()
	nextLogAt := s.nextLogAt.Load()
	if now < nextLogAt {
		return 0
	}
	if !s.nextLogAt.CompareAndSwap(nextLogAt, now+int64(errorLogInterval)) {
		return 0 // another goroutine writes the line
	}

	s.unloggedEvents.Add(-events) // subtract instead of resetting, because other goroutines may have added events
	return events
}

// logFailure logs a forwarded query that a limit has rejected. If the Corefile enables error logging, it also logs
// queries that end in SERVFAIL. Both messages are rate-limited.
func (s *Server) logFailure(q *query, client netip.Addr, answer *forward.Answer) {
	switch {
	case answer.ExceededLimit != "":
		if count := s.rejectionLogSampler.recordEvent(); count > 0 {
			s.log.Warn("dns: a limit has rejected queries",
				"limit", answer.ExceededLimit, "client", client, "name", q.name.String(), "queries", count)
		}
	case answer.Rcode == mdns.RcodeServerFailure && s.settings.Load().LogErrors:
		if count := s.failureLogSampler.recordEvent(); count > 0 {
			s.log.Warn("dns: no upstream answered",
				"name", q.name.String(), "type", mdns.Type(q.qtype).String(), "questions", count)
		}
	}
}
