package statuswriter

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/util/flowcontrol"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

const (
	settleTime = 2 * time.Second // how long a problem must last before there is an Event about it
	retryAfter = time.Second     // how soon an error is tried again
)

// EventRecorder records Events about problems of Services: fields that cannot be used, addresses that belong to an
// older Service, and what the nodes report with Warn. Each problem is recorded once, until it is gone. One process of
// the cluster uses Run. Others, which know only problems of their own node, use RunForNode.
type EventRecorder struct {
	api     API
	settle  time.Duration
	forNode bool
	limit   flowcontrol.RateLimiter
	last    *model.Snapshot
	aside   []model.SetAside // already recorded
	warned  wake.Signal

	mu       sync.Mutex
	problems problems[serviceProblem]
}

type serviceProblem struct {
	service      model.ServiceName
	reason, text string
	node         string // that reported it; empty: it is in the snapshots
}

// NewEventRecorder makes an EventRecorder. settle is how long a problem must last; 0 means 2 s.
func NewEventRecorder(api API, settle time.Duration) *EventRecorder {
	return &EventRecorder{api: api, settle: cmp.Or(settle, settleTime), warned: wake.New(),
		limit:    flowcontrol.NewTokenBucketRateLimiter(writesPerSecond, writesBurst),
		problems: problems[serviceProblem]{}}
}

// Warn records an Event about a Service at once, but only one as long as the Service exists. It does not block.
func (r *EventRecorder) Warn(node string, service model.ServiceName, reason, text string) {
	r.add(serviceProblem{service, reason, text, node}, time.Now().Add(-r.settle))
	r.warned.Notify()
}

func (r *EventRecorder) add(p serviceProblem, since time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.problems.add(p, since)
}

func (r *EventRecorder) removeIf(gone func(serviceProblem) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.problems.removeIf(gone)
}

// Run records until ctx ends, and then returns nil.
func (r *EventRecorder) Run(ctx context.Context) error {
	return r.api.Follow(ctx, r.warned, func(s *model.Snapshot, _ bool) time.Duration {
		r.recordSetAside(ctx, s.SetAside)
		r.read(s)
		return r.record(ctx)
	})
}

// RunForNode is like Run, but records only what was reported with Warn, and the objects that are set aside.
func (r *EventRecorder) RunForNode(ctx context.Context) error {
	r.forNode = true
	return r.Run(ctx)
}

// read finds the problems in a snapshot. It looks only at the Services that have changed, and at the conflicts, which
// are few.
func (r *EventRecorder) read(s *model.Snapshot) {
	now := time.Now()
	for _, c := range model.Diff(r.last, s).Services {
		if c.New == nil {
			r.removeIf(func(p serviceProblem) bool { return p.service == c.Name })
			continue
		}
		if r.forNode || c.Old != nil && slices.Equal(c.Old.Findings, c.New.Findings) {
			continue
		}
		r.removeIf(func(p serviceProblem) bool {
			return p.service == c.Name && p.reason == notAsWritten && !slices.Contains(c.New.Findings.Texts(), p.text)
		})
		for _, text := range c.New.Findings.Texts() {
			r.add(serviceProblem{service: c.Name, reason: notAsWritten, text: text}, now)
		}
	}
	if !r.forNode && (r.last == nil || !slices.Equal(r.last.Conflicts(), s.Conflicts())) {
		r.readConflicts(s.Conflicts(), now)
	}
	r.last = s
}

// The reasons of Events about problems in the snapshots.
const (
	notAsWritten = "NotAsWritten"
	addressTaken = "AddressTaken"
)

func (r *EventRecorder) readConflicts(conflicts []model.Conflict, now time.Time) {
	lasts := map[serviceProblem]bool{}
	for _, c := range conflicts {
		p := serviceProblem{service: c.Loser, reason: addressTaken, text: c.String() +
			", so this Service receives no traffic there; choose another address or port"}
		lasts[p] = true
		r.add(p, now)
	}
	r.removeIf(func(p serviceProblem) bool { return p.reason == addressTaken && !lasts[p] })
}

// record sends the Events that are due, and returns the time until the next one; 0: none is waiting.
func (r *EventRecorder) record(ctx context.Context) (again time.Duration) {
	r.mu.Lock()
	due, again := r.problems.lasting(r.settle)
	r.mu.Unlock()
	for _, p := range due {
		if err := r.send(ctx, p); err != nil {
			if ctx.Err() == nil {
				r.api.Log.Warn("cannot send an Event about a Service; trying again", "service", p.service, "error", err)
			}
			return retryAfter
		}
		r.mu.Lock()
		r.problems.reported(p)
		r.mu.Unlock()
	}
	return again
}

func (r *EventRecorder) send(ctx context.Context, p serviceProblem) error {
	if err := r.limit.Wait(ctx); err != nil {
		return fmt.Errorf("wait for the API's rate limit: %w", err)
	}
	api, err := r.api.service(ctx, p.service)
	if api != nil {
		r.api.Events.Event(api, corev1.EventTypeWarning, p.reason, p.text)
	}
	return err
}
