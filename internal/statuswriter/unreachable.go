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

// reasonNoTraffic is the Event reason for a Service whose address is announced by a node that runs none of its pods.
const reasonNoTraffic = "NoTraffic"

// UnreachableRecorder records an Event for each Service with externalTrafficPolicy Local that receives no traffic,
// because its address is announced by a node that runs none of its pods.
type UnreachableRecorder struct {
	api         API
	reportDelay time.Duration
	problems    *events.Recorder

	lastSnapshot    *model.Snapshot
	watchedServices map[model.ServiceName]bool
	plan            *announce.Plan // empty while watchedServices is empty, to save memory
}

// NewUnreachableRecorder returns an UnreachableRecorder that reports a problem once it has lasted for reportDelay (2 s
// if zero). The snapshots from api must include which nodes send heartbeats.
func NewUnreachableRecorder(api API, reportDelay time.Duration) *UnreachableRecorder {
	return &UnreachableRecorder{
		api:             api,
		reportDelay:     cmp.Or(reportDelay, defaultReportDelay),
		problems:        api.newRecorder(nil),
		lastSnapshot:    model.EmptySnapshot(),
		watchedServices: map[model.ServiceName]bool{},
		plan:            &announce.Plan{},
	}
}

// Run records Events until ctx is canceled. It always returns nil.
func (r *UnreachableRecorder) Run(ctx context.Context) error {
	defer r.problems.Start(ctx)()
	return r.api.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		r.recordProblems(s)
		return 0
	})
}

// recordProblems updates the Events of the Services for which mayBeAnnouncedWithoutPods is true. It rechecks a Service
// only if the Service or its announcement has changed.
func (r *UnreachableRecorder) recordProblems(s *model.Snapshot) {
	toCheck := map[model.ServiceName]bool{}
	for _, c := range model.Diff(r.lastSnapshot, s).Services {
		if mayBeAnnouncedWithoutPods(c.New) {
			r.watchedServices[c.Name] = true
			toCheck[c.Name] = true
		} else if r.watchedServices[c.Name] {
			delete(r.watchedServices, c.Name)
			r.problems.Forget(events.ServiceObject(c.Name))
		}
	}

	plan := &announce.Plan{}
	if len(r.watchedServices) > 0 {
		plan = r.plan.Next(s)
		plan.Diff(r.plan, func(_ netip.Addr, _, now *announce.Announcement) {
			if now == nil {
				return
			}
			for _, name := range now.Services {
				toCheck[name] = r.watchedServices[name]
			}
		})
	}

	for name, atRisk := range toCheck {
		if atRisk {
			r.problems.Set(reasonNoTraffic, events.ServiceObject(name), r.reportDelay,
				unreachableWarnings(plan, s.Service(name))...)
		}
	}

	// Update the state last: if the code above panics, the next call must see the same changes again.
	r.lastSnapshot = s
	r.plan = plan
}

// mayBeAnnouncedWithoutPods reports whether a Service's address may be announced by a node that runs none of its pods.
// s may be nil.
func mayBeAnnouncedWithoutPods(s *model.Service) bool {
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
