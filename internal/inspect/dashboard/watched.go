package dashboard

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"minato/internal/model/observed"
	"minato/internal/text/plural"
)

// Coverage says what the list of problems is based on, so that an empty list promises no more than was seen.
type Coverage struct {
	Watched   []string `json:"watched"`
	Unwatched []string `json:"unwatched"`
	// Counted has the rates of the requests and connections that were turned away, although nothing is wrong.
	Counted   []string `json:"counted"`
	IsLoading bool     `json:"loading,omitempty"` // a source has not answered for the first time yet
}

// describeCoverage fills in out.Coverage. It needs the other fields of out.
func (s *server) describeCoverage(out *State, in inputs, f filter) {
	c := Coverage{Watched: []string{}, Unwatched: []string{}, Counted: countRefusals(in, f)}
	c.IsLoading = s.findings.last.Load() == nil || (s.Flows != nil && s.traffic.last.Load() == nil) ||
		(s.Observe != nil && s.activity.last.Load() == nil)

	if out.HasCheckResult {
		c.Watched = append(c.Watched, "the configuration of "+plural.Count(out.TotalServices, "Service")+
			", with their routes and pods")
	}
	if len(out.Nodes) > 0 {
		c.Watched = append(c.Watched, "the state of "+plural.Count(len(out.Nodes), "node"))
	}

	sources := []struct {
		isWatched       bool
		what, otherwise string
	}{
		{in.traffic.hasListedFlows, "connections to Services", "no agent of minato reports them"},
		{in.activity.watchesHTTP, "requests through minato's Ingresses and Gateways", "no proxy of minato reports them"},
		{in.activity.watchesDNS, "lookups of missing Services", "no DNS server of minato reports them"},
	}
	for _, source := range sources {
		if source.isWatched {
			c.Watched = append(c.Watched, source.what)
		} else if !c.IsLoading {
			c.Unwatched = append(c.Unwatched, source.what+": "+source.otherwise)
		}
	}

	if reason := in.traffic.incompleteReason; reason != "" {
		c.Unwatched = append(c.Unwatched, "some connections: "+reason)
	}
	if in.traffic.hasListedFlows {
		c.Unwatched = append(c.Unwatched, "refused connections, and those to headless Services")
	}

	c.Unwatched = append(c.Unwatched, plural.Truncate(in.activity.unwatched, maxFindings)...)
	out.Coverage = c
}

// countRefusals describes the requests and connections that were turned away on purpose, the most frequent first.
func countRefusals(in inputs, f filter) []string {
	rates := map[string]int{}
	for key, h := range in.activity.refusals {
		if f.includesNamespace(key.namespace) {
			rates[observed.Diagnose(key.cause).Cause] += h.perMinute()
		}
	}
	for _, l := range in.traffic.links {
		if l.isOutsideDenial && f.includesNamespace(l.to.Namespace) {
			rates["packets from outside that NetworkPolicies deny"] += l.failuresPerMinute()
		}
	}

	lines := []string{}
	mostFirst := func(a, b string) int { return cmp.Or(cmp.Compare(rates[b], rates[a]), cmp.Compare(a, b)) }
	for _, what := range slices.SortedFunc(maps.Keys(rates), mostFirst) {
		if rates[what] > 0 {
			lines = append(lines, fmt.Sprintf("%d/min: %s", rates[what], what))
		}
	}
	return lines
}
