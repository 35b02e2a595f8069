package printer

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// fewLines is the longest list of unhealthy parts in a folded explanation.
const fewLines = 4

// folder prints the steps for a terminal: a healthy step as one line, and any other with its details.
type folder struct {
	printer
	r    explain.Result
	said head
}

func (f folder) steps() {
	r := f.r
	f.AddFirstFit("from", r.From.String(), r.From.ShortString())
	f.name()
	f.service()
	f.routers()
	if r.Policy == model.Local.String() && !(proxied(r) && len(r.Backends) > 0) {
		f.policy(r)
	}

	f.direct(r)
	backends := r.Backends
	left := r.Excluded
	if proxied(r) {
		if slices.ContainsFunc(backends, answers) && !r.UsesDSR() {
			left = nil // the proxies of other nodes
		}
		f.endpoints("proxies", backends, left)
		backends, left = nil, nil
	}

	f.route()
	if q := r.HTTP; q != nil {
		backends = q.Backends
		left = q.Excluded
	}

	f.endpoints("backends", backends, left)
	if !failing(r) && oneSource(backends) {
		why := "source IP " + backends[0].SourceReason
		source := "the backend sees " + backends[0].Source
		f.AddFirstFit("client", why+": "+source, source)
	}

	f.policies()
	f.lines("kernel", r.KernelDifferences)
	f.attempt()
}

// name prints only the answer of a lookup that has one. Otherwise it lists the queries; the head has the reason.
func (f folder) name() {
	switch l := f.r.Lookup; {
	case l == nil:
	case len(l.Steps) > 0 && len(l.Addrs) > 0:
		short := func(addrs string) string {
			return l.Name + model.PrefixIfNotEmpty(", an alias of ", l.CNAME) + ": " + addrs + model.PrefixIfNotEmpty(", by ",
				l.AnsweredBy)
		}
		f.AddFirstFit("name", l.String(), short(explain.SummarizeAddrs(l.Addrs)),
			short(plural.List(model.Strings(l.Addrs), 1)))
	case len(l.Steps) > 0:
		for i, s := range l.Steps {
			answer, _ := firstClause(s.Answer)
			f.Add(first(i, "asked"), s.Name+": "+answer)
		}
	default:
		f.Add("name", l.Name)
	}
}

func (f folder) service() {
	r := f.r
	to := ""
	if r.Addr.Port() != 0 {
		to = fmt.Sprintf("%s/%s", r.Addr, r.Protocol)
	}
	if r.Service == "" {
		f.optional("to", to)
		return
	}
	at := model.PrefixIfNotEmpty(" at ", to)
	f.AddFirstFit("service", r.Service+model.PrefixIfNotEmpty(", its ", r.Kind)+at, r.Service+at)
}

// routers folds the nodes that advertise the address, if no session is down.
func (f folder) routers() {
	b := f.r.BGP
	if b == nil {
		return
	}
	troubled := func(e explain.EntryNode) bool { return e.Draining || e.HasSession(explain.SessionDown) }
	if len(b.Entries) == 0 || slices.ContainsFunc(b.Entries, troubled) {
		f.routing(&f.r)
	} else if len(b.Entries) == 1 && !b.OnLAN {
		f.Add("bgp", entryText(b.Entries[0]))
	} else {
		f.line("bgp", "advertised by %s; the lines below are for %s", plural.Count(len(b.Entries), "node"), f.r.Node)
	}
}

// route prints the way through a Gateway or an Ingress.
func (f folder) route() {
	g := f.r.Gateway
	q := f.r.HTTP
	if g != nil && g.Name != "" {
		f.AddFirstFit("gateway", g.Name+model.PrefixIfNotEmpty(", listener ", g.ListenerText),
			g.Name+model.PrefixIfNotEmpty(", listener ", g.Listener))
	}

	if q != nil {
		f.optional("tls", q.Certificate)
		f.optional("route", q.Route)
	} else if g != nil && !g.Proxied {
		f.optional("route", g.Route)
	}

	if g != nil {
		rest := *g
		rest.NotAttached = slices.DeleteFunc(slices.Clone(g.NotAttached), func(n explain.UnattachedRoute) bool {
			return f.said.says(n.Reason)
		})
		rest.ReportedConditions = slices.DeleteFunc(slices.Clone(g.ReportedConditions), func(text string) bool {
			return !failing(f.r) || f.said.says(text)
		})
		f.rule(&rest)
	}

	if q != nil && q.Route == "" && f.said.fix == "" {
		f.lines("not used", plural.Truncate(q.UnusedRules, fewLines))
	}
}

func answers(c explain.Backend) bool { return c.Verdict == explain.Delivered }

// endpoints prints one line for all endpoints with the same outcome, and then those that are not used.
func (f folder) endpoints(label string, all []explain.Backend, left []explain.ExcludedBackend) {
	var outcomes []string
	groups := map[string][]explain.Backend{}
	for _, c := range all {
		outcome := f.outcome(c)
		groups[outcome] = append(groups[outcome], c)
		if len(groups[outcome]) == 1 {
			outcomes = append(outcomes, outcome)
		}
	}

	for i, outcome := range outcomes[:min(len(outcomes), fewLines)] {
		texts := summaries(groups[outcome], outcome)
		f.AddFirstFit(first(i, label), texts[0], texts[1:]...)
	}

	if len(outcomes) > fewLines {
		f.Add("", "and "+plural.Count(len(outcomes)-fewLines, "other outcome"))
	}

	var unused []string
	for _, l := range left {
		unused = append(unused, leftOutText(l, false))
	}

	if len(left) > fewLines || (len(left) > 1 && slices.ContainsFunc(all, answers)) {
		unused = listed(summed(left, func(l explain.ExcludedBackend) (_, _ string, _ float64) { return "", l.Reason, 0 }),
			func(g group) string { return plural.Count(g.endpoints, "endpoint") + ": " + g.rest })
	}
	f.lines("left out", plural.Truncate(unused, fewLines))
}

// outcome returns the end of the line of an endpoint. It is empty if the endpoint simply answers.
func (f folder) outcome(c explain.Backend) string {
	switch {
	case answers(c):
		return model.PrefixIfNotEmpty(": ", c.OnwardPath)
	case f.said.says(c.OnwardPath):
		return ": " + string(c.Verdict)
	}
	return ": " + string(c.Verdict) + ": " + c.OnwardPath
}

// summaries describes endpoints and their outcome in one line, each time more briefly.
func summaries(all []explain.Backend, outcome string) []string {
	c := all[0]
	if len(all) == 1 && outcome != "" { // the name of a failing pod is worth a second line
		return []string{explain.FormatAddrPort(c.Addr) + place(c.Pod, c.Node) + outcome}
	} else if len(all) == 1 {
		return []string{explain.FormatAddrPort(c.Addr) + place(c.Pod, c.Node),
			explain.FormatAddrPort(c.Addr) + place("", c.Node)}
	}

	var placed, names, nodes []string
	noun := "pod"
	port := all[0].Addr.Port()
	for _, c := range all {
		name := explain.ParseObjectName(c.Pod).Name
		if c.Pod == "" {
			noun = "endpoint"
			name = c.Addr.Addr().String()
		}
		if c.Addr.Port() != port {
			port = 0
		}
		placed = append(placed, name+place("", c.Node))
		names = append(names, name)
		nodes = append(nodes, c.Node)
	}

	count := plural.Count(len(all), noun)
	if port != 0 {
		count += fmt.Sprintf(" at port %d", port)
	}
	if outcome != "" {
		return []string{count + " (" + strings.Join(names, ", ") + ")" + outcome,
			count + " (" + plural.List(names, 1) + ")" + outcome}
	}

	texts := []string{count + ": " + strings.Join(placed, ", "), count + ": " + strings.Join(names, ", ")}
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)
	if nodes[0] != "" {
		texts = append(texts, count+", on "+strings.Join(nodes, ", "), count+", on "+plural.Count(len(nodes), "node"))
	}
	return append(texts, count)
}

// policies prints one line for all that NetworkPolicies allow, and then what they may deny.
func (f folder) policies() {
	n := f.r.NetworkPolicies
	if n == nil {
		return
	}

	var allowing []string
	var rest explain.PolicyReport
	for _, d := range n.Decisions {
		if d.Verdict != explain.PolicyAllowed {
			rest.Decisions = append(rest.Decisions, d)
		} else if d.Step != explain.StepDNS {
			allowing = append(allowing, d.Direction+" allowed by "+explain.JoinFirst(d.Policies, ", "))
		}
	}

	label := "netpol"
	slices.Sort(allowing)
	if len(allowing) > 0 {
		allowing = slices.Compact(allowing)
		f.AddFirstFit(label, strings.Join(allowing, "; "), plural.List(allowing, 1))
		label = ""
	}
	f.lines(label, decisions(&rest))
}

// attempt prints a probe. Steps of one kind with the same outcome share a line, and all do if nothing has failed.
func (f folder) attempt() {
	probe := f.r.Probe
	if probe == nil || probe.Error != "" {
		return
	}

	var lines, outcomes []string
	for rest := probe.Steps; len(rest) > 0; {
		s := rest[0]
		n := slices.IndexFunc(rest, func(o explain.ProbeStep) bool {
			return o.Step != s.Step || outcomeText(o) != outcomeText(s)
		})
		if n < 0 {
			n = len(rest)
		}

		line := stepText(s)
		what := s.Step
		if n > 1 {
			what = plural.Count(n, strings.Replace(s.Step, "http", "HTTP request", 1))
			line = what + ": " + outcomeText(s)
		}

		outcome := what + " " + s.Outcome
		if s.Status == 0 {
			outcomes = append(outcomes, outcome)
		} else {
			outcomes = append(outcomes, fmt.Sprintf("%s %d", outcome, s.Status))
		}

		lines = append(lines, line)
		rest = rest[n:]
	}

	differs := func(s explain.ProbeStep) bool { return s.Differs }
	if failing(f.r) || len(lines) == 0 || slices.ContainsFunc(probe.Steps, differs) {
		f.lines("probe", append([]string{"from " + probe.From}, lines...))
	} else {
		f.Add("probe", strings.Join(outcomes, ", "))
	}
	f.calculated(probe)
}
