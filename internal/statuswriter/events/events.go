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
func FromFindings(findings model.Findings) (all []Warning) {
	for _, f := range findings {
		all = append(all, Warning{NotAsWritten, f.Text})
	}
	return all
}

// ProblemsByObject has the problems of several objects.
type ProblemsByObject map[model.ConfigObject][]Warning

// Add appends a problem of an object.
func (all ProblemsByObject) Add(about model.ConfigObject, reason, text string) {
	all[about] = append(all[about], Warning{reason, text})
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
	cfg    Config
	queued wake.Signal

	mu       sync.Mutex
	seen     map[string]map[model.ConfigObject][]*entry // by observer
	queue    []*entry                                   // the unrecorded ones, in the order of due
	pausedAt time.Time                                  // zero: not paused
}

// entry is one appearance of a problem.
type entry struct {
	Warning
	observer string
	about    model.ConfigObject
	due      time.Time
	retried  bool
}

// New makes a Recorder. It records nothing before Start.
func New(cfg Config) *Recorder {
	return &Recorder{cfg: cfg, queued: wake.New(), seen: map[string]map[model.ConfigObject][]*entry{}}
}

// Set replaces what one observer knows about one object. A new problem is recorded once it has lasted for settle.
func (r *Recorder) Set(observer string, about model.ConfigObject, settle time.Duration, all ...Warning) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.set(observer, about, settle, all)
}

// Replace is Set for all objects. It returns those whose last problem has gone.
func (r *Recorder) Replace(observer string, settle time.Duration, all ProblemsByObject) (solved []model.ConfigObject) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for about := range r.seen[observer] {
		if len(all[about]) == 0 {
			delete(r.seen[observer], about)
			solved = append(solved, about)
		}
	}
	for about, problems := range all {
		r.set(observer, about, settle, problems)
	}
	return solved
}

// Add records a problem at once, for an observer that never learns when problems end. It lasts until Forget.
func (r *Recorder) Add(observer string, about model.ConfigObject, p Warning) {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := []Warning{p}
	for _, e := range r.seen[observer][about] {
		all = append(all, e.Warning)
	}
	r.set(observer, about, 0, all)
}

// Forget drops what all observers know about an object.
func (r *Recorder) Forget(about model.ConfigObject) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, objects := range r.seen {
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
	r.queued.Notify()
}

func (r *Recorder) set(observer string, about model.ConfigObject, settle time.Duration, all []Warning) {
	if len(all) == 0 {
		delete(r.seen[observer], about)
		return
	}
	if r.seen[observer] == nil {
		r.seen[observer] = map[model.ConfigObject][]*entry{}
	}

	old := map[Warning]*entry{}
	seen := map[Warning]bool{}
	for _, e := range r.seen[observer][about] {
		old[e.Warning] = e
	}

	var entries []*entry
	for _, p := range all {
		if seen[p] {
			continue
		}
		e := old[p]
		if e == nil {
			e = &entry{Warning: p, observer: observer, about: about}
			r.enqueue(e, settle)
		}
		entries, seen[p] = append(entries, e), true
	}
	r.seen[observer][about] = entries
}

// enqueue puts an entry behind all that are due no later. The caller holds mu.
func (r *Recorder) enqueue(e *entry, wait time.Duration) {
	e.due = time.Now().Add(wait)
	at, _ := slices.BinarySearchFunc(r.queue, e, func(a, b *entry) int { return cmp.Or(a.due.Compare(b.due), -1) })
	r.queue = slices.Insert(r.queue, at, e)
	r.queued.Notify()
}

// next takes the first entry that is due and still lasts. Without one, it returns the time to wait; 0: for ever.
func (r *Recorder) next() (e *entry, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.queue) > 0 && (r.pausedAt.IsZero() || !r.queue[0].due.After(r.pausedAt)) {
		wait = time.Until(r.queue[0].due)
		if wait > 0 {
			return nil, wait
		}
		e, r.queue[0], r.queue = r.queue[0], nil, r.queue[1:] // the array would keep it
		if slices.Contains(r.seen[e.observer][e.about], e) {
			return e, 0
		}
	}
	return nil, 0
}
