package dashboard

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
)

// activity holds what the proxies and DNS servers have recently seen.
type activity struct {
	watchesHTTP, watchesDNS bool
	unwatched               []string

	requests  []requestLink
	names     []nameLink
	refusals  map[refusalKey]history
	workloads map[string]model.ObjectRef // by "namespace/name" of the pod; nil without failed names
}

// requestKey identifies the requests of one Ingress or route to one backend. Without a service, it stands for all
// requests of the route. Only those that never reached a backend then count as failures.
type requestKey struct {
	route   model.ObjectRef
	service model.ServiceName
	port    uint16
}

type requestLink struct {
	requestKey
	history
}

// nameKey identifies the queries of one workload for one missing Service.
type nameKey struct {
	from    model.ObjectRef
	service model.ServiceName
}

type nameLink struct {
	nameKey
	history
	similar      model.ServiceName
	sampleSource string // one of the clients, as in client.explainFrom
}

// refusalKey identifies requests that were not forwarded, although nothing is wrong.
type refusalKey struct {
	namespace string // of the route; empty if no rule matched
	cause     model.ResponseCause
}

// counterKey identifies one Tally of one Report.
type counterKey struct {
	reporter string
	requestKey
	cause  model.ResponseCause
	client netip.Addr // only for a failed name
}

// activityRecorder turns the growing counters of the reports into histories. Its memory is bounded by that of the
// reports, because it forgets an entry when they do.
type activityRecorder struct {
	Config

	// throttledReader never runs readActivity concurrently, so these fields need no lock.
	clock           readingClock
	counts          map[counterKey]uint64
	previousClients map[netip.Addr]client
	lastReports     map[string]datedReport // by Reporter
	previous        activity
}

type datedReport struct {
	observed.Report
	at time.Time
}

// activityReading holds the changes that one call of readActivity finds.
type activityReading struct {
	now            time.Time
	span           time.Duration
	previousCounts map[counterKey]uint64
	counts         map[counterKey]uint64
}

// change is what has happened on one link since the previous reading.
type change struct {
	attempts int
	failures map[model.ResponseCause]int
	// earlierFailureAge is how long the link had been failing before the dashboard knew it.
	earlierFailureAge time.Duration
}

// readActivity fetches the reports. Like readTraffic, it returns no error, which would be retried every second.
func (r *activityRecorder) readActivity(ctx context.Context) (activity, error) {
	reports, err := r.Observe(ctx)
	if errors.Is(err, errNoAgents) {
		return activity{}, nil
	}
	if ctx.Err() != nil { // throttledReader drops the result, so it must not count as a reading
		return activity{}, ctx.Err()
	}

	result := activity{unwatched: reports.Unwatched}
	if err != nil {
		result.unwatched = append(result.unwatched, "requests and names: "+err.Error())
	}
	for _, report := range reports.Reports {
		result.watchesHTTP = result.watchesHTTP || report.ServesHTTP
		result.watchesDNS = result.watchesDNS || report.ServesDNS
		if report.IsIncomplete {
			result.unwatched = append(result.unwatched, "some requests or names of "+report.Reporter+": there are too many")
		}
	}

	now := time.Now()
	span := r.clock.tick(now)
	if span == 0 {
		r.counts = nil
		r.lastReports = map[string]datedReport{}
		r.previous = activity{}
	}

	reading := &activityReading{now: now, span: span, previousCounts: r.counts, counts: map[counterKey]uint64{}}
	current := r.completeReports(reports.Reports, now)
	r.recordRequests(&result, reading, current)
	r.recordNames(ctx, &result, reading, current)
	r.counts = reading.counts
	r.previous = result
	return result, nil
}

// completeReports adds the last report of each process that has recently stopped answering. An overloaded proxy may
// miss a reading, and its problems must not vanish because of that.
func (r *activityRecorder) completeReports(reports []observed.Report, now time.Time) (all []observed.Report) {
	for _, report := range reports {
		r.lastReports[report.Reporter] = datedReport{report, now}
	}
	maps.DeleteFunc(r.lastReports, func(_ string, last datedReport) bool { return now.Sub(last.at) > rateWindow })

	for _, reporter := range slices.Sorted(maps.Keys(r.lastReports)) {
		all = append(all, r.lastReports[reporter].Report)
	}
	return all
}

// increase returns how much a Tally has grown since the previous reading. That is unknown for an older Tally that the
// previous reading lacked.
func (r *activityReading) increase(key counterKey, t observed.Tally) (n int, known bool) {
	r.counts[key] = t.Count
	previous, seen := r.previousCounts[key]
	switch {
	case seen && t.Count >= previous:
		return int(t.Count - previous), true
	case t.FirstAge <= r.span+pollInterval && r.span > 0:
		return int(t.Count), true
	}
	return 0, false
}

// addFailures adds the increase of a Tally of failures to c. If the increase is unknown, only the last failure counts.
func (c *change) addFailures(cause model.ResponseCause, t observed.Tally, n int, known bool) {
	if !known && t.LastAge < clearAfter {
		n = 1

		// Frequent failures have probably gone on for long enough. Rare ones may be minutes apart.
		age := t.LastAge
		if t.FirstAge/time.Duration(max(t.Count, 1)) < minFailureSpan {
			age = min(t.FirstAge, age+minFailureSpan)
		}
		c.earlierFailureAge = max(c.earlierFailureAge, age)
	}

	if c.failures == nil {
		c.failures = map[model.ResponseCause]int{}
	}
	c.failures[cause] += n
}

// extend returns h with the change recorded.
func (r *activityReading) extend(h history, c change) history {
	s := sample{at: r.now, span: r.span, attempts: c.attempts, cause: mostFrequent(c.failures)}
	for _, n := range c.failures {
		s.failures += n
	}

	if c.earlierFailureAge > 0 && h.firstFailure.IsZero() {
		h.firstFailure = r.now.Add(-c.earlierFailureAge)
	}
	h.record(s)
	return h
}

// recordRequests fills in result.requests and result.refusals.
func (r *activityRecorder) recordRequests(result *activity, reading *activityReading, reports []observed.Report) {
	changes := map[requestKey]change{}
	refusals := map[refusalKey]change{}
	for _, report := range reports {
		for _, entry := range report.Requests {
			key := requestKey{entry.Route, entry.Service, entry.Port}
			n, known := reading.increase(counterKey{reporter: report.Reporter, requestKey: key, cause: entry.Cause}, entry.Tally)

			c := changes[key]
			c.attempts += n
			if entry.Cause.IsFailure() {
				c.addFailures(entry.Cause, entry.Tally, n, known)
			} else if entry.Cause != "" {
				refusal := refusalKey{entry.Route.Namespace, entry.Cause}
				refusals[refusal] = change{attempts: refusals[refusal].attempts + n}
			}
			changes[key] = c

			if wholeRoute := (requestKey{route: entry.Route}); key != wholeRoute {
				total := changes[wholeRoute]
				total.attempts += n
				changes[wholeRoute] = total
			}
		}
	}

	histories := map[requestKey]history{}
	for _, l := range r.previous.requests {
		histories[l.requestKey] = l.history
	}
	for key, c := range changes {
		result.requests = append(result.requests, requestLink{key, reading.extend(histories[key], c)})
	}
	slices.SortFunc(result.requests, func(a, b requestLink) int {
		return cmp.Or(a.route.Compare(b.route), a.service.Compare(b.service), cmp.Compare(a.port, b.port))
	})

	result.refusals = map[refusalKey]history{}
	for key, c := range refusals {
		result.refusals[key] = reading.extend(r.previous.refusals[key], c)
	}
}

// recordNames fills in result.names and result.workloads. It lists the pods only if a name has failed.
func (r *activityRecorder) recordNames(
	ctx context.Context, result *activity, reading *activityReading, reports []observed.Report,
) {
	if !slices.ContainsFunc(reports, func(report observed.Report) bool { return len(report.FailedNames) > 0 }) {
		return
	}

	pods, _ := r.Pods(ctx) // without them, the clients are shown as "other pods"
	index := newClientIndex(r.Source.Current(), pods, r.previousClients)
	r.previousClients = index.lookedUpPods
	result.workloads = index.workloads

	links := map[nameKey]nameLink{}
	changes := map[nameKey]change{}
	for _, report := range reports {
		for _, entry := range report.FailedNames {
			from := index.clientAt(entry.Client, "")
			key := nameKey{from.workload, entry.Service}
			links[key] = nameLink{nameKey: key, similar: entry.Similar, sampleSource: index.sourceByWorkload[from.workload]}

			counter := counterKey{reporter: report.Reporter, client: entry.Client}
			counter.service = entry.Service
			n, known := reading.increase(counter, entry.Tally)
			c := changes[key]
			c.attempts += n
			c.addFailures("", entry.Tally, n, known)
			changes[key] = c
		}
	}

	histories := map[nameKey]history{}
	for _, l := range r.previous.names {
		histories[l.nameKey] = l.history
	}
	result.names = slices.SortedFunc(maps.Values(links), func(a, b nameLink) int {
		return cmp.Or(a.from.Compare(b.from), a.service.Compare(b.service))
	})
	for i, l := range result.names {
		result.names[i].history = reading.extend(histories[l.nameKey], changes[l.nameKey])
	}
}
