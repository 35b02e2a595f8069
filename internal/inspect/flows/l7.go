package flows

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
)

// The events of an L7Count.
const (
	EventRequests   = "requests"
	EventFailedName = "failedName"
)

// L7Count counts the HTTP requests, or the DNS lookups of a missing Service, that one proxy or DNS server has seen.
// Its JSON is the output that `minato flows --l7 -o json` adds.
type L7Count struct {
	Event    string `json:"event"`
	Node     string `json:"node"`
	Reporter string `json:"reporter"` // a node of `minato up`, or the namespace/name of a pod

	// These are set only for requests.
	RouteKind string              `json:"routeKind,omitempty"`
	Route     string              `json:"route,omitempty"` // absent if no rule matched
	Port      uint16              `json:"port,omitempty"`
	Cause     model.ResponseCause `json:"cause,omitempty"`

	// These are set only for a failed name.
	ClientIP       netip.Addr `json:"clientIP,omitzero"`
	ClientWorkload string     `json:"clientWorkload,omitempty"`
	Similar        string     `json:"similar,omitempty"` // the Service that the client may have meant

	Service         string `json:"service,omitempty"` // absent if the proxy answered before it chose a backend
	IsFailure       bool   `json:"failure"`
	Count           uint64 `json:"count"`
	FirstAgeSeconds int    `json:"firstSecondsAgo"`
	LastAgeSeconds  int    `json:"lastSecondsAgo"`
	Reason          string `json:"reason,omitempty"`
	Fix             string `json:"fix,omitempty"`
}

// ListL7Counts converts reports into a sorted list. If only is set, the list has just the requests for that Service,
// and the failed names that are, or resemble, its name. workloads comes from WorkloadsByAddr.
func ListL7Counts(reports []observed.Report, only model.ServiceName, workloads map[netip.Addr]string) []L7Count {
	isSelected := func(service model.ServiceName) bool { return only == model.ServiceName{} || only == service }

	var counts []L7Count
	for i := range reports {
		report := &reports[i]
		for _, requests := range report.Requests {
			if isSelected(requests.Service) {
				counts = append(counts, countRequests(report, requests))
			}
		}
		for _, name := range report.FailedNames {
			if isSelected(name.Service) || isSelected(name.Similar) {
				counts = append(counts, countFailedName(report, name, workloads[name.Client]))
			}
		}
	}

	slices.SortFunc(counts, func(a, b L7Count) int {
		return cmp.Or(
			cmp.Compare(a.Reporter, b.Reporter),
			cmp.Compare(a.Event, b.Event),
			cmp.Compare(a.Route, b.Route),
			cmp.Compare(a.RouteKind, b.RouteKind),
			a.ClientIP.Compare(b.ClientIP),
			cmp.Compare(a.Service, b.Service),
			cmp.Compare(a.Port, b.Port),
			cmp.Compare(a.Cause, b.Cause),
		)
	})
	return counts
}

func newL7Count(event string, report *observed.Report, service model.ServiceName, tally observed.Tally) L7Count {
	return L7Count{
		Event:           event,
		Node:            report.Node,
		Reporter:        report.Reporter,
		Service:         nameOrEmpty(service),
		Count:           tally.Count,
		FirstAgeSeconds: int(tally.FirstAge / time.Second),
		LastAgeSeconds:  int(tally.LastAge / time.Second),
	}
}

func countRequests(report *observed.Report, requests observed.Requests) L7Count {
	c := newL7Count(EventRequests, report, requests.Service, requests.Tally)
	c.RouteKind = requests.Route.Kind
	c.Route = nameOrEmpty(requests.Route.ObjectName)
	c.Port = requests.Port
	c.Cause = requests.Cause
	c.IsFailure = requests.Cause.IsFailure()

	diagnosis := observed.Diagnose(requests.Cause)
	c.Reason, c.Fix = diagnosis.Cause, diagnosis.Fix
	return c
}

func countFailedName(report *observed.Report, name observed.FailedName, workload string) L7Count {
	c := newL7Count(EventFailedName, report, name.Service, name.Tally)
	c.ClientIP = name.Client
	c.ClientWorkload = workload
	c.Similar = nameOrEmpty(name.Similar)
	c.IsFailure = true

	diagnosis := observed.DiagnoseName(name.Service, name.Similar)
	c.Reason, c.Fix = diagnosis.Cause, diagnosis.Fix
	return c
}

func nameOrEmpty(name model.ObjectName) string {
	if name.Name == "" {
		return ""
	}
	return name.String()
}

// Observation converts the count for a Summary. The client of a request is its Ingress or route.
func (c L7Count) Observation() Observation {
	o := Observation{
		Destination: cmp.Or(c.Service, "-"),
		Count:       int(c.Count),
		Detail:      c.Reason,
		Age:         time.Duration(c.LastAgeSeconds) * time.Second,
	}
	if c.Fix != "" {
		o.Detail += "; " + c.Fix
	}

	if c.Event == EventFailedName {
		o.Client, o.ClientAddr = c.ClientWorkload, c.ClientIP
		o.Outcome = Outcome{Name: "unknown name", Severity: Failure, Unit: "lookup"}
		return o
	}

	o.Client = "-"
	if c.Route != "" {
		o.Client = fmt.Sprintf("%s (%s)", c.Route, c.RouteKind)
	}
	if c.Service != "" && c.Port != 0 {
		o.Destination = formatDestination(c.Service, c.Port, model.TCP.String())
	}

	o.Outcome = Outcome{Name: strings.ReplaceAll(string(c.Cause), "_", " "), Severity: Warning, Unit: "request"}
	if c.IsFailure {
		o.Outcome.Severity = Failure
	} else if c.Cause == "" {
		o.Outcome.Name, o.Outcome.Severity = "ok", Success
	}
	return o
}
