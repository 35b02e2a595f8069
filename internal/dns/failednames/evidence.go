package failednames

import (
	"net/netip"
	"time"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/text/tld"
)

const (
	// evidenceLifetime is how long a reply says something about the client's later lookups. It is long, because a server
	// with replicas misses most replies.
	evidenceLifetime = time.Minute

	// A server that has seen no end of a search waits for this many lookups and this much time. The success may have gone
	// to another replica, or may still be waiting for an upstream.
	minUnprovenLookups = 3
	minUnprovenAge     = 5 * time.Second
)

// entry holds one client's queries for one missing Service, and the evidence about how its lookups ended.
type entry struct {
	client  netip.Addr
	service model.ServiceName

	aQueries, aaaaQueries uint64
	firstAt, lastAt       time.Time

	isShortName bool // the client has searched for NAME, without the namespace
	isFullName  bool // the client has searched for NAME.NAMESPACE.svc, which can only mean a Service

	searchFailedAt      time.Time // the last query of a search has failed: "NAME." or "NAME.NAMESPACE."
	upstreamFailedAt    time.Time // a query got an error, so the name may exist in a search domain
	resolvedAt          time.Time // NAME.ANYTHING has resolved; it may be an unrelated name, such as api.example.com
	qualifiedResolvedAt time.Time // NAME.NAMESPACE has resolved, as it is or in a search domain
}

func (e *entry) isExpired(now time.Time) bool { return now.Sub(e.lastAt) >= observed.Retention }

// countQuery counts a query for the Service. An entry that has expired starts again.
func (e *entry) countQuery(qtype uint16, now time.Time) {
	if e.isExpired(now) {
		*e = entry{client: e.client, service: e.service, firstAt: now}
	}

	e.lastAt = now
	if qtype != dns.TypeA {
		e.aaaaQueries++
		return
	}

	if e.aQueries == 0 { // an earlier search was for AAAA, and proves nothing about this one
		e.searchFailedAt = time.Time{}
	}
	e.aQueries++
}

// lookups estimates the number of lookups. Each one sends an A query, an AAAA query, or both.
func (e *entry) lookups() uint64 { return max(e.aQueries, e.aaaaQueries) }

// recordReply adds the reply for a name outside the cluster, whose first label is the name of the Service.
func (e *entry) recordReply(q *directive.Query, rcode int, hasAnswers bool, now time.Time) {
	isQualified := q.Name.HasLabel(1, e.service.Namespace)
	if rcode == dns.RcodeSuccess && hasAnswers {
		e.resolvedAt = now
		if isQualified {
			e.qualifiedResolvedAt = now
		}
		return
	}

	// Some resolvers search for each type separately. Their search for AAAA fails for every name without IPv6.
	if q.Type == dns.TypeAAAA && e.aQueries > 0 {
		return
	}

	// A name without dots needs no NXDOMAIN, because upstreams such as systemd-resolved reject it with an error.
	labels := q.Name.LabelCount()
	endsSearch := labels == 1 || (labels == 2 && isQualified && rcode == dns.RcodeNXDomain)
	switch {
	case endsSearch && now.Sub(e.upstreamFailedAt) >= evidenceLifetime:
		e.searchFailedAt = now
	case !endsSearch && rcode != dns.RcodeSuccess && rcode != dns.RcodeNXDomain:
		e.upstreamFailedAt = now
	}
}

// verdict says how the lookups of an entry end.
type verdict uint8

const (
	unknown  verdict = iota // the server has seen no end of a search
	resolves                // the name resolves outside the cluster
	fails
)

func (e *entry) judge() verdict {
	isCurrent := func(at time.Time) bool { return e.lastAt.Sub(at) < evidenceLifetime }

	switch {
	case isCurrent(e.qualifiedResolvedAt):
		return resolves
	case e.isFullName, isCurrent(e.searchFailedAt), e.searchFailedAt.After(e.resolvedAt):
		return fails
	case !e.resolvedAt.IsZero():
		return resolves
	}
	return unknown
}

// isSuspect reports whether an entry with an unknown verdict counts as a failure, if its namespace has a similar
// Service.
func (e *entry) isSuspect(now time.Time) bool {
	mayBeInternetName := !e.isShortName && tld.IsKnown(e.service.Namespace) // such as go.dev
	return !mayBeInternetName && e.lookups() >= minUnprovenLookups && now.Sub(e.firstAt) >= minUnprovenAge
}
