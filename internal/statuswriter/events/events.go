// Package events records one Event for each problem that lasts. Observers say which problems they see now, and a
// Recorder does the rest: it waits, limits the rate, looks up the UID and retries.
//
// A problem that goes away soon gets no Event, as when a file has an Ingress before its Service. A problem that comes
// back gets another one.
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

// NotAsWritten is the reason for the findings of Services and Ingresses, whatever their codes are.
const NotAsWritten = "NotAsWritten"

// FromFindings returns the problems for the findings of an object.
func FromFindings(findings model.Findings) (warnings []Warning) {
	for _, f := range findings {
		warnings = append(warnings, Warning{NotAsWritten, f.Text})
	}
	return warnings
}

// ProblemsByObject has the problems of several objects.
type ProblemsByObject map[model.ConfigObject][]Warning

// Add appends a problem of an object.
func (p ProblemsByObject) Add(about model.ConfigObject, reason, text string) {
	p[about] = append(p[about], Warning{reason, text})
}

// Config is what a Recorder works with. OnDue may be left out.
type Config struct {
	Client kubernetes.Interface
	Events record.EventRecorder
	Log    *slog.Logger
	// OnDue is called once for each problem that has lasted, even if the API is down or the object is zero.
	OnDue func(model.ConfigObject, Warning)
}

// Recorder remembers the problems that observers see. Its methods are safe for concurrent use, and do not block.
type Recorder struct {
	cfg          Config
	queueChanged wake.Signal

	mu                sync.Mutex
	entriesByObserver map[string]map[model.ConfigObject][]*entry // by observer
	queue             []*entry                                   // the unrecorded ones, in the order of due
	pausedAt          time.Time                                  // zero: not paused
}

// entry is one appearance of a problem.
type entry struct {
	Warning
	observer string
	object   model.ConfigObject
	dueAt    time.Time
	retried  bool
}

// New makes a Recorder. It records nothing before Start.
func New(cfg Config) *Recorder {
	return &Recorder{cfg: cfg, queueChanged: wake.New(), entriesByObserver: map[string]map[model.ConfigObject][]*entry{}}
}

// Set replaces what one observer knows about one object. A new problem is recorded once it has lasted for settle.
func (r *Recorder) Set(observer string, about model.ConfigObject, delay time.Duration, warnings ...Warning) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.setLocked(observer, about, delay, warnings)
}

// Replace is Set for all objects. It returns those whose last problem has gone.
func (r *Recorder) Replace(observer string, delay time.Duration, byObject ProblemsByObject) (solved []model.ConfigObject) {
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

// Add records a problem at once, for an observer that never learns when problems end. It lasts until Forget.
func (r *Recorder) Add(observer string, about model.ConfigObject, warning Warning) {
	r.mu.Lock()
	defer r.mu.Unlock()
	warnings := []Warning{warning}
	for _, e := range r.entriesByObserver[observer][about] {
		warnings = append(warnings, e.Warning)
	}
	r.setLocked(observer, about, 0, warnings)
}

// Forget drops what all observers know about an object.
func (r *Recorder) Forget(about model.ConfigObject) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, objects := range r.entriesByObserver {
		delete(objects, about)
	}
}

// SetPaused holds back the Events that become due from now on, or releases them. An observer pauses during slow work,
// because a problem may be solved before the observer can say so.
func (r *Recorder) SetPaused(paused bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pausedAt = (time.Time{})
	if paused {
		r.pausedAt = time.Now()
	}
	r.queueChanged.Notify()
}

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
		entries, seen[warning] = append(entries, e), true
	}
	r.entriesByObserver[observer][about] = entries
}

// enqueueLocked puts an entry behind all that are due no later. The caller holds mu.
func (r *Recorder) enqueueLocked(e *entry, wait time.Duration) {
	e.dueAt = time.Now().Add(wait)
	i, _ := slices.BinarySearchFunc(r.queue, e, func(a, b *entry) int { return cmp.Or(a.dueAt.Compare(b.dueAt), -1) })
	r.queue = slices.Insert(r.queue, i, e)
	r.queueChanged.Notify()
}

// popDue takes the first entry that is due and still lasts. Without one, it returns the time to wait; 0: for ever.
func (r *Recorder) popDue() (e *entry, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.queue) > 0 && (r.pausedAt.IsZero() || !r.queue[0].dueAt.After(r.pausedAt)) {
		wait = time.Until(r.queue[0].dueAt)
		if wait > 0 {
			return nil, wait
		}
		e, r.queue[0], r.queue = r.queue[0], nil, r.queue[1:] // the array would keep it
		if slices.Contains(r.entriesByObserver[e.observer][e.object], e) {
			return e, 0
		}
	}
	return nil, 0
}
