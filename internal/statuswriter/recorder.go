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
	defaultReportDelay = 2 * time.Second // how long a problem must last before an Event is recorded
	retryDelay         = time.Second     // how long to wait before retrying after an error
)

// EventRecorder records Events about problems with Services: unusable fields, addresses that belong to an older
// Service, and problems that nodes report with Warn. Each problem is recorded once for as long as it lasts.
//
// The leader calls Run. Other processes know only the problems of their own node, and call RunForNode.
type EventRecorder struct {
	api                     API
	reportDelay             time.Duration
	recordsNodeProblemsOnly bool
	lastSnapshot            *model.Snapshot
	problems                *events.Recorder
}

// Event reasons for problems found in snapshots. They are also used as observer names in the events.Recorder. Warn uses
// node names for that, which are lower case and so cannot collide with these.
const (
	reasonAddressTaken = "AddressTaken"
	reasonQuarantined  = "SetAside"
)

// NewEventRecorder returns an EventRecorder that reports a problem once it has lasted for reportDelay (2 s if zero).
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

// WarnAboutService records an Event about a Service without delay. It does not repeat the Event as long as the Service
// exists, and it does not block.
func (r *EventRecorder) WarnAboutService(node string, service model.ServiceName, reason, text string) {
	r.problems.Add(node, events.ServiceObject(service), events.Warning{Reason: reason, Text: text})
}

// Run records Events until ctx is canceled. It always returns nil.
func (r *EventRecorder) Run(ctx context.Context) error {
	defer r.problems.Start(ctx)()
	return r.api.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		r.recordProblems(s)
		return 0
	})
}

// RunForNode is like Run, but records only the problems reported with Warn, and quarantined objects.
func (r *EventRecorder) RunForNode(ctx context.Context) error {
	r.recordsNodeProblemsOnly = true
	return r.Run(ctx)
}

// recordProblems passes the problems in a snapshot to the recorder. To stay cheap, it checks only the Services that
// have changed, and the address conflicts, which are few.
func (r *EventRecorder) recordProblems(s *model.Snapshot) {
	for _, c := range model.Diff(r.lastSnapshot, s).Services {
		if c.New == nil {
			r.problems.Forget(events.ServiceObject(c.Name))
		} else if !r.recordsNodeProblemsOnly {
			r.problems.Set(events.ReasonNotAsWritten, events.ServiceObject(c.Name), r.reportDelay,
				events.FromFindings(c.New.Findings)...)
		}
	}

	if !slices.Equal(r.lastSnapshot.Quarantined, s.Quarantined) {
		r.recordQuarantined(s.Quarantined)
	}

	if !r.recordsNodeProblemsOnly && !slices.Equal(r.lastSnapshot.Conflicts(), s.Conflicts()) {
		conflicts := events.ProblemsByObject{}
		for _, c := range s.Conflicts() {
			conflicts.Add(events.ServiceObject(c.Loser), reasonAddressTaken,
				c.String()+", so this Service receives no traffic there; choose another address or port")
		}
		r.problems.Replace(reasonAddressTaken, r.reportDelay, conflicts)
	}

	r.lastSnapshot = s
}

// recordQuarantined records an Event for each object that is ignored because it caused a panic. Every process does
// this, not only the leader, because the panic may occur on one node only.
func (r *EventRecorder) recordQuarantined(objects []model.QuarantinedObject) {
	problems := events.ProblemsByObject{}
	for _, a := range objects {
		problems.Add(a.Object, reasonQuarantined, a.String())
	}
	r.problems.Replace(reasonQuarantined, 0, problems)
}
