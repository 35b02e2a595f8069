package failednames

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/model/observed"
)

// Report returns the entries that are failures, sorted by Service and client. incomplete is true if a limit has
// rejected entries, or has postponed the search for similar Services.
func (t *Table) Report(snapshot *model.Snapshot, now time.Time) (names []observed.FailedName, incomplete bool) {
	if !snapshot.Complete {
		return nil, false // any Service may still exist
	}

	entries, hasRejected := t.copyEntries(snapshot, now)
	entries = slices.DeleteFunc(entries, func(e entry) bool {
		mayFail := e.judge() == fails || (e.judge() == unknown && e.isSuspect(now))
		return !mayFail || isPodHostname(snapshot, e.service)
	})
	similarByName, isPostponed := t.suggestions.find(snapshot, entries, now)

	for _, e := range entries {
		// The same name in another namespace is no sign of a failure, because a pod can have that namespace in its search
		// path.
		similar := similarByName[e.service]
		if e.judge() == unknown && similar.Namespace != e.service.Namespace {
			continue
		}

		// A query may have arrived after the caller read the clock.
		tally := observed.Tally{Count: e.lookups(), FirstAge: max(0, now.Sub(e.firstAt)), LastAge: max(0, now.Sub(e.lastAt))}
		names = append(names, observed.FailedName{Client: e.client, Service: e.service, Similar: similar, Tally: tally})
	}

	slices.SortFunc(names, func(a, b observed.FailedName) int {
		return cmp.Or(a.Service.Compare(b.Service), a.Client.Compare(b.Client))
	})
	return names, hasRejected || isPostponed
}

// copyEntries removes the entries that have expired or whose Service exists, and returns copies of the others.
func (t *Table) copyEntries(snapshot *model.Snapshot, now time.Time) (entries []entry, hasRejected bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.removeEntries(func(e *entry) bool { return e.isExpired(now) || snapshot.Service(e.service) != nil })

	entries = make([]entry, 0, t.entryCount)
	for _, clientEntries := range t.entriesByClient {
		for _, e := range clientEntries {
			entries = append(entries, *e)
		}
	}
	return entries, t.hasRejected(now)
}

// isPodHostname reports whether a name such as redis-0.redis means a StatefulSet's pod that is not ready. It looks like
// the name of a Service if the StatefulSet's Service is named after its namespace.
func isPodHostname(snapshot *model.Snapshot, name model.ServiceName) bool {
	hasOrdinal := strings.HasSuffix(strings.TrimRight(name.Name, "0123456789"), "-")
	return hasOrdinal && snapshot.Service(model.ServiceName{Namespace: name.Namespace, Name: name.Namespace}) != nil
}

const (
	// maxComparisons limits how many Services and namespaces one report compares with the missing names. The search that
	// reaches the limit is finished, and the remaining names wait for the next report.
	maxComparisons = 10_000
	// suggestionLifetime is how long the result of a search is used before the search is repeated.
	suggestionLifetime = 15 * time.Second
)

// suggestions remembers the similar Service of each missing one, because the search visits a whole namespace.
type suggestions struct {
	mu     sync.Mutex
	byName map[model.ServiceName]suggestion
}

type suggestion struct {
	similar    model.ServiceName // zero if there is none
	searchedAt time.Time         // zero if there was no search yet
}

// find returns the similar Service for the missing Service of each entry. isPostponed is true if it has not searched
// for all of them yet.
func (s *suggestions) find(
	snapshot *model.Snapshot, entries []entry, now time.Time,
) (similarByName map[model.ServiceName]model.ServiceName, isPostponed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Keep only the results that are still needed and valid.
	previous := s.byName
	s.byName = map[model.ServiceName]suggestion{}
	for _, e := range entries {
		result := previous[e.service]
		if result.similar.Name != "" && snapshot.Service(result.similar) == nil {
			result = suggestion{}
		}
		s.byName[e.service] = result
	}

	// Start with the oldest results, so that every name gets its turn.
	names := slices.SortedFunc(maps.Keys(s.byName), func(a, b model.ServiceName) int {
		return s.byName[a].searchedAt.Compare(s.byName[b].searchedAt)
	})

	similarByName = make(map[model.ServiceName]model.ServiceName, len(names))
	budget := maxComparisons
	for _, name := range names {
		result := s.byName[name]
		if budget > 0 && now.Sub(result.searchedAt) >= suggestionLifetime {
			similar, compared := dns.FindSimilarService(snapshot, name)
			budget -= compared
			result = suggestion{similar: similar, searchedAt: now}
			s.byName[name] = result
		}

		similarByName[name] = result.similar
		isPostponed = isPostponed || result.searchedAt.IsZero()
	}
	return similarByName, isPostponed
}
