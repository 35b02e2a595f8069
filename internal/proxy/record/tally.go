package record

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
)

const (
	// maxBackendsPerRoute limits the backends that are counted for one Ingress or route. Only failures may use the second
	// half, so that successful requests never hide one.
	maxBackendsPerRoute = 4096
	// maxReportedTallies limits the size of a report, which the dashboard fetches every few seconds.
	maxReportedTallies = 10_000
	// sweepInterval is how often new entries may trigger a search for expired ones.
	sweepInterval = 10 * time.Second
)

// tallies counts the recent requests of one Ingress or route, by backend and cause. Its times are relative to
// Metrics.epoch, so that they fit into an atomic integer. The zero value is empty.
type tallies struct {
	mu              sync.RWMutex                    // counting in a live entry needs only the read lock
	byBackend       map[observed.BackendID][]*tally // at most one entry for each cause
	nextSweep       time.Duration
	incompleteUntil time.Duration // one Retention after the last request that did not fit
}

type tally struct {
	cause model.ResponseCause
	first time.Duration
	last  atomic.Int64
	count atomic.Uint64
}

func (t *tally) idleTime(now time.Duration) time.Duration { return now - time.Duration(t.last.Load()) }

func (t *tally) isLive(now time.Duration) bool { return t.idleTime(now) < observed.Retention }

func (t *tally) inc(now time.Duration) {
	t.count.Add(1)
	t.last.Store(int64(now))
}

// add counts a request that has ended at the time now.
func (t *tallies) add(r *Request, now time.Duration) {
	t.mu.RLock()
	isCounted := t.incLive(r, now)
	t.mu.RUnlock()

	if !isCounted {
		t.addFirst(r, now)
	}
}

// incLive counts a request if it has a live entry. The caller holds t.mu.
func (t *tallies) incLive(r *Request, now time.Duration) bool {
	for _, entry := range t.byBackend[r.BackendID] {
		if entry.cause == r.Cause && entry.isLive(now) {
			entry.inc(now)
			return true
		}
	}
	return false
}

// addFirst starts an entry with one request, if there is room for it.
func (t *tallies) addFirst(r *Request, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.incLive(r, now) { // another request was faster
		return
	}

	t.deleteExpired(r.BackendID, now)
	if now >= t.nextSweep {
		for backend := range t.byBackend {
			t.deleteExpired(backend, now)
		}
		t.nextSweep = now + sweepInterval
	}

	limit := maxBackendsPerRoute
	if !r.Cause.IsFailure() {
		limit /= 2
	}
	if t.byBackend[r.BackendID] == nil && len(t.byBackend) >= limit {
		t.incompleteUntil = now + observed.Retention
		return
	}

	if t.byBackend == nil {
		t.byBackend = map[observed.BackendID][]*tally{}
	}
	entry := &tally{cause: r.Cause, first: now}
	entry.inc(now)
	t.byBackend[r.BackendID] = append(t.byBackend[r.BackendID], entry)
}

// deleteExpired frees the expired entries of a backend. The caller holds t.mu for writing.
func (t *tallies) deleteExpired(backend observed.BackendID, now time.Duration) {
	live := slices.DeleteFunc(t.byBackend[backend], func(entry *tally) bool { return !entry.isLive(now) })
	if len(live) == 0 {
		delete(t.byBackend, backend)
	} else {
		t.byBackend[backend] = live
	}
}

// list returns the live entries, and whether requests were left out.
func (t *tallies) list(route model.ObjectRef, now time.Duration) (requests []observed.Requests, incomplete bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	for backend, entries := range t.byBackend {
		service, port := backend.ServicePort()
		for _, entry := range entries {
			if !entry.isLive(now) {
				continue
			}

			// An age is negative if a request has ended since the caller read the clock.
			counted := observed.Tally{
				Count:    entry.count.Load(),
				FirstAge: max(0, now-entry.first),
				LastAge:  max(0, entry.idleTime(now)),
			}
			requests = append(requests,
				observed.Requests{Route: route, Service: service, Port: port, Cause: entry.cause, Tally: counted})
		}
	}
	return requests, now < t.incompleteUntil
}

// RecentRequests returns the tallies that are live at the time now, in no particular order. incomplete is true if some
// were left out to stay within a limit.
func (m *Metrics) RecentRequests(now time.Time) (requests []observed.Requests, incomplete bool) {
	elapsed := now.Sub(m.epoch)
	requests, incomplete = m.unrouted.list(model.ObjectRef{}, elapsed)
	for _, s := range slices.Concat(m.ingresses.allSeries(), m.routes.allSeries()) {
		ofRoute, isPartial := s.recent.list(s.source, elapsed)
		requests = append(requests, ofRoute...)
		incomplete = incomplete || isPartial
	}

	if len(requests) > maxReportedTallies {
		slices.SortFunc(requests, compareImportance)
		return requests[:maxReportedTallies], true
	}
	return requests, incomplete
}

// compareImportance sorts failures first, and then the highest counts.
func compareImportance(a, b observed.Requests) int {
	switch {
	case a.Cause.IsFailure() == b.Cause.IsFailure():
		return cmp.Compare(b.Count, a.Count)
	case a.Cause.IsFailure():
		return -1
	}
	return 1
}
