package record

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
)

const (
	// maxTalliesPerRoute limits the combinations of backend and cause for one Ingress or route. Only failures may use the
	// second half, so that successful requests never hide one.
	maxTalliesPerRoute = 4096
	// maxReportedTallies limits the size of a report, which the dashboard fetches every few seconds.
	maxReportedTallies = 10_000
	// sweepInterval is how often new entries may trigger a search for expired ones.
	sweepInterval = 10 * time.Second
)

// tallies counts the recent requests of one Ingress or route, by backend and cause. Its times are relative to
// Metrics.epoch, so that they fit into an atomic integer. The zero value is empty.
type tallies struct {
	mu              sync.RWMutex // counting in a live entry needs only the read lock
	byKey           map[tallyKey]*tally
	nextSweep       time.Duration
	incompleteUntil time.Duration // one Retention after the last request that did not fit
}

type tallyKey struct {
	service model.ServiceName
	cause   model.ResponseCause
	port    uint16
}

type tally struct {
	first time.Duration
	last  atomic.Int64
	count atomic.Uint64
}

func (t *tally) idleTime(now time.Duration) time.Duration { return now - time.Duration(t.last.Load()) }

func (t *tally) isLive(now time.Duration) bool {
	return t != nil && t.idleTime(now) < observed.Retention
}

func (t *tally) inc(now time.Duration) {
	t.count.Add(1)
	t.last.Store(int64(now))
}

// add counts a request that has ended at the time now.
func (t *tallies) add(r *Request, now time.Duration) {
	key := tallyKey{service: r.Service, cause: r.Cause, port: r.ServicePort}

	t.mu.RLock()
	if entry := t.byKey[key]; entry.isLive(now) {
		entry.inc(now)
		t.mu.RUnlock()
		return
	}
	t.mu.RUnlock()

	t.addFirst(key, now)
}

// addFirst starts an entry with one request, if there is room for it.
func (t *tallies) addFirst(key tallyKey, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if entry := t.byKey[key]; entry.isLive(now) { // another request was faster
		entry.inc(now)
		return
	}

	delete(t.byKey, key)
	if now >= t.nextSweep {
		maps.DeleteFunc(t.byKey, func(_ tallyKey, entry *tally) bool { return !entry.isLive(now) })
		t.nextSweep = now + sweepInterval
	}

	limit := maxTalliesPerRoute
	if !key.cause.IsFailure() {
		limit /= 2
	}
	if len(t.byKey) >= limit {
		t.incompleteUntil = now + observed.Retention
		return
	}

	if t.byKey == nil {
		t.byKey = map[tallyKey]*tally{}
	}
	entry := &tally{first: now}
	entry.inc(now)
	t.byKey[key] = entry
}

// list returns the live entries, and whether requests were left out.
func (t *tallies) list(route model.ObjectRef, now time.Duration) (requests []observed.Requests, incomplete bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	for key, entry := range t.byKey {
		if !entry.isLive(now) {
			continue
		}
		requests = append(requests, observed.Requests{
			Route:   route,
			Service: key.service,
			Port:    key.port,
			Cause:   key.cause,
			// An age is negative if a request has ended since the caller read the clock.
			Tally: observed.Tally{
				Count:    entry.count.Load(),
				FirstAge: max(0, now-entry.first),
				LastAge:  max(0, entry.idleTime(now)),
			},
		})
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
