// Package failednames finds the clients that look up Services which do not exist.
//
// NXDOMAIN for NAME.NAMESPACE.svc is no failure yet, because a resolver tries one search domain after the other. A pod
// in the namespace dev sends these queries, until one succeeds:
//
//	for "go"                   for "go.dev"
//	go.dev.svc.cluster.local   go.dev.dev.svc.cluster.local
//	go.svc.cluster.local       go.dev.svc.cluster.local
//	go.cluster.local           go.dev.cluster.local
//	go.NODE-DOMAIN             go.dev.NODE-DOMAIN
//	go                         go.dev
//
// A query for a missing Service therefore only creates an entry. The client's other queries with the same first label
// add evidence to that entry, and Table.Report judges the evidence. With several DNS servers, each one sees only some
// queries of a search, so a success that was not seen proves nothing.
//
//	table.go     stores the entries, within limits
//	evidence.go  collects and judges the evidence of one entry
//	report.go    builds the report, and searches for similar Services
package failednames

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/model/observed"
)

// A full table rejects new entries, so no client can push out the entries of another.
const (
	maxEntriesPerClient = 16
	maxEntries          = 4096
	// reservedEntries are only for clients that are endpoints of a Service. A flood of made-up source addresses cannot
	// take them.
	reservedEntries = maxEntries / 2
)

// sweepInterval is how often new entries trigger the removal of expired ones.
const sweepInterval = 10 * time.Second

// Table holds the recent queries for missing Services. The zero value is an empty table. It is safe for concurrent use.
type Table struct {
	// entriesByInitial counts the entries by the length and first letter of their name. It lets most queries skip the
	// table without taking the lock.
	entriesByInitial [64][32]atomic.Int32

	mu              sync.Mutex
	entriesByClient map[netip.Addr][]*entry
	entryCount      int
	sweptAt         time.Time
	rejectedAt      time.Time // when a limit last rejected an entry

	suggestions suggestions
}

func (t *Table) counterOf(length, first byte) *atomic.Int32 {
	return &t.entriesByInitial[length%64][first%32]
}

// MayConcern reports whether a query for a name can add evidence to an entry. It takes a few instructions.
func (t *Table) MayConcern(name *dns.Name) bool { return t.counterOf(name.Initial()).Load() > 0 }

// RecordMiss records a query for a cluster name that does not exist in view.
func (t *Table) RecordMiss(view dns.View, q *directive.Query, now time.Time) {
	miss := view.ClassifyMiss(q.Name)
	if miss == dns.MissOther || !isAddrQuery(q) {
		return
	}
	if t.MayConcern(q.Name) && t.updateEntries(miss, q, now) {
		return
	}

	// The search for "example.com" passes example.com.svc.DOMAIN, but there is no namespace "com".
	if miss == dns.MissService && view.HasNamespaceOf(q.Name) {
		t.addEntry(q, view.HasAddr(q.Client), now)
	}
}

// updateEntries adds a miss to the client's entries. It reports whether one of them has counted the query.
func (t *Table) updateEntries(miss dns.Miss, q *directive.Query, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, e := range t.entriesByClient[q.Client] {
		switch {
		case !q.Name.HasLabel(0, e.service.Name):
			continue
		case miss == dns.MissShortName:
			e.isShortName = true
		case !q.Name.HasLabel(1, e.service.Namespace):
			continue
		case miss == dns.MissFullName:
			e.isFullName = true
		default:
			e.countQuery(q.Type, now)
			return true
		}
	}
	return false
}

// addEntry adds an entry for the client's first query for a Service, unless a limit is reached.
func (t *Table) addEntry(q *directive.Query, isEndpoint bool, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// Another socket may have added the entry since updateEntries, because clients send A and AAAA queries in parallel.
	for _, e := range t.entriesByClient[q.Client] {
		if q.Name.HasLabel(0, e.service.Name) && q.Name.HasLabel(1, e.service.Namespace) {
			e.countQuery(q.Type, now)
			return
		}
	}

	// A query may contain any bytes, and the views must not show a client's text as if it were theirs.
	service := q.Name.ServiceName()
	if strings.Trim(service.Name, hostnameCharacters) != "" {
		return
	}
	if !t.makeRoom(q.Client, isEndpoint, now) {
		t.rejectedAt = now
		return
	}

	e := &entry{client: q.Client, service: service}
	e.countQuery(q.Type, now)

	if t.entriesByClient == nil {
		t.entriesByClient = map[netip.Addr][]*entry{}
	}
	t.entriesByClient[q.Client] = append(t.entriesByClient[q.Client], e)
	t.countEntry(e, 1)
}

// hostnameCharacters includes the underscore, which is a common mistake in the name of a Service.
const hostnameCharacters = "abcdefghijklmnopqrstuvwxyz0123456789-_"

// makeRoom removes entries that are no longer needed, and reports whether the client may add one.
func (t *Table) makeRoom(client netip.Addr, isEndpoint bool, now time.Time) bool {
	if now.Sub(t.sweptAt) >= sweepInterval {
		t.sweptAt = now
		t.removeEntries(func(e *entry) bool { return e.isExpired(now) })
	}

	// A client that uses many names of a search domain must still have room for a real failure.
	if len(t.entriesByClient[client]) == maxEntriesPerClient {
		t.removeClientEntries(client, func(e *entry) bool { return e.judge() == resolves })
	}

	limit := maxEntries
	if !isEndpoint {
		limit -= reservedEntries
	}
	return t.entryCount < limit && len(t.entriesByClient[client]) < maxEntriesPerClient
}

func (t *Table) removeEntries(shouldRemove func(*entry) bool) {
	for client := range t.entriesByClient {
		t.removeClientEntries(client, shouldRemove)
	}
}

func (t *Table) removeClientEntries(client netip.Addr, shouldRemove func(*entry) bool) {
	kept := slices.DeleteFunc(t.entriesByClient[client], func(e *entry) bool {
		if !shouldRemove(e) {
			return false
		}
		t.countEntry(e, -1)
		return true
	})

	if len(kept) == 0 {
		delete(t.entriesByClient, client)
	} else {
		t.entriesByClient[client] = kept
	}
}

func (t *Table) countEntry(e *entry, delta int) {
	t.entryCount += delta
	t.counterOf(byte(len(e.service.Name)), e.service.Name[0]).Add(int32(delta))
}

// RecordReply records the reply to a query that an upstream or a plugin has handled. Callers can skip the names for
// which MayConcern is false.
func (t *Table) RecordReply(q *directive.Query, rcode int, hasAnswers bool, now time.Time) {
	if !isAddrQuery(q) {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	for _, e := range t.entriesByClient[q.Client] {
		if q.Name.HasLabel(0, e.service.Name) {
			e.recordReply(q, rcode, hasAnswers, now)
		}
	}
}

// hasRejected reports whether a limit has rejected an entry that would not have expired yet.
func (t *Table) hasRejected(now time.Time) bool { return now.Sub(t.rejectedAt) < observed.Retention }

func isAddrQuery(q *directive.Query) bool { return q.Type == dns.TypeA || q.Type == dns.TypeAAAA }
