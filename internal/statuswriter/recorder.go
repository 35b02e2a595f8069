package statuswriter

import (
	"cmp"
	"context"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/statuswriter/events"
)

const (
	defaultReportDelay = 2 * time.Second // how long a problem must last before there is an Event about it
	retryDelay         = time.Second     // how soon an error is tried again
)

// EventRecorder records Events about problems of Services: fields that cannot be used, addresses that belong to an
// older Service, and what the nodes report with Warn. Each problem is recorded once, until it is gone. One process of
// the cluster uses Run. Others, which know only problems of their own node, use RunForNode.
type EventRecorder struct {
	api          API
	reportDelay  time.Duration
	nodeOnly     bool
	lastSnapshot *model.Snapshot
	problems     *events.Recorder
}

// The reasons of Events about problems in the snapshots. They also name the observers, and no node has such a name.
const (
	reasonAddressTaken = "AddressTaken"
	reasonQuarantined  = "SetAside"
)

// NewEventRecorder makes an EventRecorder. settle is how long a problem must last; 0 means 2 s.
func NewEventRecorder(api API, reportDelay time.Duration) *EventRecorder {
	return &EventRecorder{
		api:          api,
		reportDelay:  cmp.Or(reportDelay, defaultReportDelay),
		lastSnapshot: model.EmptySnapshot(),
		problems: api.newRecorder(func(_ model.ConfigObject, p events.Warning) {
			if p.Reason == reasonQuarantined {
				api.Log.Error("an object is set aside", "error", p.Text)
			}
		}),
	}
}

// Warn records an Event about a Service at once, but only one as long as the Service exists. It does not block.
func (r *EventRecorder) Warn(node string, service model.ServiceName, reason, text string) {
	r.problems.Add(node, events.ServiceObject(service), events.Warning{Reason: reason, Text: text})
}

// Run records until ctx ends, and then returns nil.
func (r *EventRecorder) Run(ctx context.Context) error {
	defer r.problems.Start(ctx)()
	return r.api.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		r.recordProblems(s)
		return 0
	})
}

// RunForNode is like Run, but records only what was reported with Warn, and the objects that are set aside.
func (r *EventRecorder) RunForNode(ctx context.Context) error {
	r.nodeOnly = true
	return r.Run(ctx)
}

// recordProblems finds the problems in a snapshot. It looks only at the Services that have changed, and at the conflicts, which
// are few.
func (r *EventRecorder) recordProblems(s *model.Snapshot) {
	for _, c := range model.Diff(r.lastSnapshot, s).Services {
		if c.New == nil {
			r.problems.Forget(events.ServiceObject(c.Name))
		} else if !r.nodeOnly {
			r.problems.Set(events.NotAsWritten, events.ServiceObject(c.Name), r.reportDelay, events.FromFindings(c.New.Findings)...)
		}
	}

	if !slices.Equal(r.lastSnapshot.Quarantined, s.Quarantined) {
		r.recordQuarantined(s.Quarantined)
	}

	if !r.nodeOnly && !slices.Equal(r.lastSnapshot.Conflicts(), s.Conflicts()) {
		conflicts := events.ProblemsByObject{}
		for _, c := range s.Conflicts() {
			conflicts.Add(events.ServiceObject(c.Loser), reasonAddressTaken,
				c.String()+", so this Service receives no traffic there; choose another address or port")
		}
		r.problems.Replace(reasonAddressTaken, r.reportDelay, conflicts)
	}
	r.lastSnapshot = s
}

// recordQuarantined reports the objects that are set aside. Every process does this, because a plan may panic on one node
// only.
func (r *EventRecorder) recordQuarantined(objects []model.QuarantinedObject) {
	problems := events.ProblemsByObject{}
	for _, a := range objects {
		problems.Add(a.Object, reasonQuarantined, a.String())
	}
	r.problems.Replace(reasonQuarantined, 0, problems)
}
