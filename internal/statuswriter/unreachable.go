package statuswriter

import (
	"cmp"
	"context"
	"net/netip"
	"time"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/statuswriter/events"
)

// reasonNoTraffic is the reason of the Event about a Service whose address is announced by a node without its pods.
const reasonNoTraffic = "NoTraffic"

// UnreachableRecorder records an Event for each Service that announce.Announcement.Unreached has a finding about.
type UnreachableRecorder struct {
	api         API
	reportDelay time.Duration
	problems    *events.Recorder

	lastSnapshot *model.Snapshot
	atRisk       map[model.ServiceName]bool
	plan         *announce.Plan // empty while no Service is at risk, so that it takes no memory then
}

// NewUnreachableRecorder makes an UnreachableRecorder. The snapshots of api must say which nodes are heard. settle is
// how long a problem must last; 0 means 2 s.
func NewUnreachableRecorder(api API, reportDelay time.Duration) *UnreachableRecorder {
	return &UnreachableRecorder{
		api:          api,
		reportDelay:  cmp.Or(reportDelay, defaultReportDelay),
		problems:     api.newRecorder(nil),
		lastSnapshot: model.EmptySnapshot(),
		atRisk:       map[model.ServiceName]bool{},
		plan:         &announce.Plan{},
	}
}

// Run records until ctx ends, and then returns nil.
func (r *UnreachableRecorder) Run(ctx context.Context) error {
	defer r.problems.Start(ctx)()
	return r.api.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		r.recordProblems(s)
		return 0
	})
}

func (r *UnreachableRecorder) recordProblems(s *model.Snapshot) {
	toCheck := map[model.ServiceName]bool{}
	for _, c := range model.Diff(r.lastSnapshot, s).Services {
		if isAtRisk(c.New) {
			r.atRisk[c.Name] = true
			toCheck[c.Name] = true
		} else if r.atRisk[c.Name] {
			delete(r.atRisk, c.Name)
			r.problems.Forget(events.ServiceObject(c.Name))
		}
	}

	plan := &announce.Plan{}
	if len(r.atRisk) > 0 {
		plan = r.plan.Next(s)
		plan.Diff(r.plan, func(_ netip.Addr, _, now *announce.Announcement) {
			if now == nil {
				return
			}
			for _, name := range now.Services {
				toCheck[name] = r.atRisk[name]
			}
		})
	}

	for name, atRisk := range toCheck {
		if atRisk {
			r.problems.Set(reasonNoTraffic, events.ServiceObject(name), r.reportDelay, unreachableWarnings(plan, s.Service(name))...)
		}
	}

	// last, so that the next call repeats the work after a panic
	r.lastSnapshot = s
	r.plan = plan
}

// isAtRisk reports whether a node without the pods of a Service may announce its address. s may be nil.
func isAtRisk(s *model.Service) bool {
	return s != nil && s.ExternalTrafficPolicy == model.Local && (s.LoadBalancer.SharingKey != "" || s.DSR)
}

func unreachableWarnings(plan *announce.Plan, svc *model.Service) (warnings []events.Warning) {
	for _, addr := range svc.LoadBalancerAddrs {
		a := plan.Lookup(addr)
		if a == nil {
			continue
		}
		if f := a.UnreachableFinding(svc); f.Text != "" {
			warnings = append(warnings, events.Warning{Reason: reasonNoTraffic, Text: f.String()})
		}
	}
	return warnings
}
