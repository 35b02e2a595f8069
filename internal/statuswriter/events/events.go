// Package events records one Kubernetes Event for each persistent problem. Observers report the problems that they
// currently see, and a Recorder does the rest: it waits, limits the rate, looks up the UID and retries.
//
// A problem that goes away quickly gets no Event, for example when a manifest creates an Ingress before its Service. A
// problem that comes back gets a new Event.
package events

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/record"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

// Warning is the content of an Event of type Warning.
type Warning struct{ Reason, Text string }

// ReasonNotAsWritten is the Event reason for all findings about Services and Ingresses, regardless of their codes.
const ReasonNotAsWritten = "NotAsWritten"

// FromFindings converts the findings of an object to warnings.
func FromFindings(findings model.Findings) (warnings []Warning) {
	for _, f := range findings {
		warnings = append(warnings, Warning{ReasonNotAsWritten, f.Text})
	}
	return warnings
}

// ProblemsByObject maps objects to their warnings.
type ProblemsByObject map[model.ConfigObject][]Warning

// Add appends a warning for an object.
func (p ProblemsByObject) Add(about model.ConfigObject, reason, text string) {
	p[about] = append(p[about], Warning{reason, text})
}

// Config configures a Recorder. OnPersistentProblem is optional.
type Config struct {
	Client kubernetes.Interface
	Events record.EventRecorder
	Log    *slog.Logger
	// OnPersistentProblem is called once for each problem that lasts long enough to get an Event. It is called even if the
	// Event cannot be sent, because the API is down or the problem has no object.
	OnPersistentProblem func(model.ConfigObject, Warning)
}

// Recorder records an Event for each problem that persists. Problems are grouped by observer, which is any name that
// identifies who reports them. The methods are safe for concurrent use, and do not block.
type Recorder struct {
	cfg          Config
	queueChanged wake.Signal

	mu                sync.Mutex
	entriesByObserver map[string]map[model.ConfigObject][]*entry
	queue             []*entry  // entries that are not yet recorded, sorted by dueAt
	pausedAt          time.Time // zero unless paused
}

// entry is one occurrence of a problem.
type entry struct {
	Warning
	observer string
	object   model.ConfigObject
	dueAt    time.Time
	isRetry  bool
}

// New returns a Recorder. It records nothing until Start is called.
func New(cfg Config) *Recorder {
	return &Recorder{cfg: cfg, queueChanged: wake.New(), entriesByObserver: map[string]map[model.ConfigObject][]*entry{}}
}

// Set replaces the warnings that one observer reports for one object. A new warning is recorded once it has persisted
// for delay.
func (r *Recorder) Set(observer string, about model.ConfigObject, delay time.Duration, warnings ...Warning) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.setLocked(observer, about, delay, warnings)
}

// Replace replaces all warnings of one observer, like Set for every object. It returns the objects that had warnings
// and now have none.
func (r *Recorder) Replace(
	observer string, delay time.Duration, byObject ProblemsByObject,
) (solved []model.ConfigObject) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for about := range r.entriesByObserver[observer] {
		if len(byObject[about]) == 0 {
			delete(r.entriesByObserver[observer], about)
			solved = append(solved, about)
		}
	}

	for about, problems := range byObject {
		r.setLocked(observer, about, delay, problems)
	}
	return solved
}

// Add records a warning without delay. Use it for a problem whose end cannot be detected. The same warning gets no
// second Event until Forget is called.
func (r *Recorder) Add(observer string, about model.ConfigObject, warning Warning) {
	r.mu.Lock()
	defer r.mu.Unlock()

	warnings := []Warning{warning}
	for _, e := range r.entriesByObserver[observer][about] {
		warnings = append(warnings, e.Warning)
	}
	r.setLocked(observer, about, 0, warnings)
}

// Forget drops the warnings of all observers for an object.
func (r *Recorder) Forget(about model.ConfigObject) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, objects := range r.entriesByObserver {
		delete(objects, about)
	}
}

// SetPaused stops or resumes the recording of Events. Events that were due before the pause are still recorded. An
// observer pauses during slow work, when it cannot report that a problem has gone away.
func (r *Recorder) SetPaused(paused bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pausedAt = time.Time{}
	if paused {
		r.pausedAt = time.Now()
	}
	r.queueChanged.Notify()
}

// setLocked implements Set. Warnings that are already known keep their due time. The caller holds mu.
func (r *Recorder) setLocked(observer string, about model.ConfigObject, delay time.Duration, warnings []Warning) {
	if len(warnings) == 0 {
		delete(r.entriesByObserver[observer], about)
		return
	}
	if r.entriesByObserver[observer] == nil {
		r.entriesByObserver[observer] = map[model.ConfigObject][]*entry{}
	}

	old := map[Warning]*entry{}
	seen := map[Warning]bool{}
	for _, e := range r.entriesByObserver[observer][about] {
		old[e.Warning] = e
	}

	var entries []*entry
	for _, warning := range warnings {
		if seen[warning] {
			continue
		}
		e := old[warning]
		if e == nil {
			e = &entry{Warning: warning, observer: observer, object: about}
			r.enqueueLocked(e, delay)
		}
		entries = append(entries, e)
		seen[warning] = true
	}
	r.entriesByObserver[observer][about] = entries
}

// enqueueLocked schedules an entry to be recorded after wait. Entries with the same due time keep their order. The
// caller holds mu.
func (r *Recorder) enqueueLocked(e *entry, wait time.Duration) {
	e.dueAt = time.Now().Add(wait)
	// The comparison treats a tie as "less", so the search ends after all entries with the same due time.
	i, _ := slices.BinarySearchFunc(r.queue, e, func(a, b *entry) int { return cmp.Or(a.dueAt.Compare(b.dueAt), -1) })
	r.queue = slices.Insert(r.queue, i, e)
	r.queueChanged.Notify()
}

// popDue removes and returns the first entry that is due and whose problem still exists. If there is none, it returns
// how long to wait; 0 means until the queue changes.
func (r *Recorder) popDue() (e *entry, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	// While the Recorder is paused, only entries that were due before the pause are returned.
	for len(r.queue) > 0 && (r.pausedAt.IsZero() || !r.queue[0].dueAt.After(r.pausedAt)) {
		wait = time.Until(r.queue[0].dueAt)
		if wait > 0 {
			return nil, wait
		}

		e = r.queue[0]
		r.queue[0] = nil // let the entry be garbage collected
		r.queue = r.queue[1:]
		if slices.Contains(r.entriesByObserver[e.observer][e.object], e) {
			return e, 0
		}
	}
	return nil, 0
}
