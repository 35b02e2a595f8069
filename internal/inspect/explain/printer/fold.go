package printer

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// maxCompactLines limits each list of unhealthy items in the compact output.
const maxCompactLines = 4

// compactPrinter prints the steps of an explanation without -v: one line for a healthy step, and details for any
// other.
type compactPrinter struct {
	printer
	result explain.Result
	header header
}

// printSteps prints the compact form of every step, in the order of the connection's path.
func (cp compactPrinter) printSteps() {
	r := cp.result
	cp.AddFirstFit("from", r.From.String(), r.From.ShortString())
	cp.printLookupSummary()
	cp.printService()
	cp.printBGPSummary()
	reachesProxy := isProxied(r) && len(r.Backends) > 0
	if r.TrafficPolicy == model.Local.String() && !reachesProxy {
		cp.printTrafficPolicy(r)
	}

	cp.printDSR(r)
	backends := r.Backends
	excluded := r.Excluded
	// Behind an Ingress or a Gateway, r.Backends are the proxies. The final backends are in r.HTTP.
	if isProxied(r) {
		if slices.ContainsFunc(backends, isDelivered) && !r.UsesDSR() {
			excluded = nil // the excluded backends are only the proxies on other nodes
		}
		cp.printEndpoints("proxies", backends, excluded)
		backends, excluded = nil, nil
	}

	cp.printRoute()
	if q := r.HTTP; q != nil {
		backends = q.Backends
		excluded = q.Excluded
	}

	cp.printEndpoints("backends", backends, excluded)
	if !mayFail(r) && seeSameSourceIP(backends) {
		why := "source IP " + backends[0].SourceReason
		source := "the backend sees " + backends[0].Source
		cp.AddFirstFit("client", why+": "+source, source)
	}

	cp.printPolicies()
	cp.addLines("kernel", r.KernelDifferences)
	cp.printProbeSummary()
}

// printLookupSummary prints the answer of a successful DNS lookup, or the queries of a failed one.
func (cp compactPrinter) printLookupSummary() {
	switch l := cp.result.Lookup; {
	case l == nil:
	case len(l.Steps) > 0 && len(l.Addrs) > 0:
		short := func(addrs string) string {
			alias := model.PrefixIfNotEmpty(", an alias of ", l.CNAME)
			return l.Name + alias + ": " + addrs + model.PrefixIfNotEmpty(", by ", l.AnsweredBy)
		}
		cp.AddFirstFit("name", l.String(), short(explain.SummarizeAddrs(l.Addrs)),
			short(plural.List(model.Strings(l.Addrs), 1)))
	case len(l.Steps) > 0:
		for i, s := range l.Steps {
			answer, _ := cutFirstClause(s.Answer)
			cp.Add(labelIfFirst(i, "asked"), s.Name+": "+answer)
		}
	default:
		cp.Add("name", l.Name)
	}
}

func (cp compactPrinter) printService() {
	r := cp.result
	to := ""
	if r.Addr.Port() != 0 {
		to = fmt.Sprintf("%s/%s", r.Addr, r.Protocol)
	}

	if r.Service == "" {
		cp.addIfNotEmpty("to", to)
		return
	}

	at := model.PrefixIfNotEmpty(" at ", to)
	cp.AddFirstFit("service", r.Service+model.PrefixIfNotEmpty(", its ", r.FrontendKind)+at, r.Service+at)
}

// printBGPSummary prints the nodes that advertise the address by BGP. One line is enough unless a session is down or a
// node is draining.
func (cp compactPrinter) printBGPSummary() {
	b := cp.result.BGP
	if b == nil {
		return
	}

	isUnhealthy := func(e explain.EntryNode) bool { return e.Draining || e.HasSession(explain.SessionDown) }
	switch {
	case len(b.EntryNodes) == 0 || slices.ContainsFunc(b.EntryNodes, isUnhealthy):
		cp.printBGPRouting(&cp.result)
	case len(b.EntryNodes) == 1 && !b.OnLAN:
		cp.Add("bgp", formatEntryNode(b.EntryNodes[0]))
	default:
		cp.addf("bgp", "advertised by %s; the lines below are for %s", plural.Count(len(b.EntryNodes), "node"),
			cp.result.Node)
	}
}

// printRoute prints the path through a Gateway or an Ingress, without the details that the header already mentions.
func (cp compactPrinter) printRoute() {
	gateway := cp.result.Gateway
	req := cp.result.HTTP
	if gateway != nil && gateway.Name != "" {
		cp.AddFirstFit("gateway", gateway.Name+model.PrefixIfNotEmpty(", listener ", gateway.ListenerText),
			gateway.Name+model.PrefixIfNotEmpty(", listener ", gateway.Listener))
	}

	if req != nil {
		cp.addIfNotEmpty("tls", req.Certificate)
		cp.addIfNotEmpty("route", req.Route)
	} else if gateway != nil && !gateway.Proxied {
		cp.addIfNotEmpty("route", gateway.Route)
	}

	if gateway != nil {
		trimmed := *gateway
		trimmed.NotAttached = slices.DeleteFunc(slices.Clone(gateway.NotAttached), func(n explain.UnattachedRoute) bool {
			return cp.header.mentions(n.Reason)
		})
		trimmed.ReportedConditions = slices.DeleteFunc(slices.Clone(gateway.ReportedConditions), func(text string) bool {
			return !mayFail(cp.result) || cp.header.mentions(text)
		})
		cp.printGatewayRule(&trimmed)
	}

	if req != nil && req.Route == "" && cp.header.fix == "" {
		cp.addLines("not used", plural.Truncate(req.UnusedRules, maxCompactLines))
	}
}

func isDelivered(c explain.Backend) bool { return c.Verdict == explain.Delivered }

// printEndpoints prints one line for each group of backends with the same outcome, followed by the excluded backends.
func (cp compactPrinter) printEndpoints(label string, backends []explain.Backend, excluded []explain.ExcludedBackend) {
	// Group the backends by outcome, and keep the outcomes in the order in which they first appear.
	var outcomes []string
	groups := map[string][]explain.Backend{}
	for _, c := range backends {
		outcome := cp.outcomeSuffix(c)
		groups[outcome] = append(groups[outcome], c)
		if len(groups[outcome]) == 1 {
			outcomes = append(outcomes, outcome)
		}
	}

	for i, outcome := range outcomes[:min(len(outcomes), maxCompactLines)] {
		texts := describeBackendsLongToShort(groups[outcome], outcome)
		cp.AddFirstFit(labelIfFirst(i, label), texts[0], texts[1:]...)
	}

	if len(outcomes) > maxCompactLines {
		cp.Add("", "and "+plural.Count(len(outcomes)-maxCompactLines, "other outcome"))
	}

	var unused []string
	const withSlice = false
	for _, l := range excluded {
		unused = append(unused, formatExcluded(l, withSlice))
	}

	// Print a count per reason instead of single backends if the list is long, or if the connection works anyway.
	if len(excluded) > maxCompactLines || (len(excluded) > 1 && slices.ContainsFunc(backends, isDelivered)) {
		groups := groupEndpoints(excluded, func(l explain.ExcludedBackend) (node, detail string, probability float64) {
			return "", l.Reason, 0
		})
		unused = formatGroups(groups, func(g endpointGroup) string {
			return plural.Count(g.endpointCount, "endpoint") + ": " + g.detail
		})
	}
	cp.addLines("left out", plural.Truncate(unused, maxCompactLines))
}

// outcomeSuffix returns the text that follows a backend on its line. It is empty if the connection simply arrives.
func (cp compactPrinter) outcomeSuffix(c explain.Backend) string {
	switch {
	case isDelivered(c):
		return model.PrefixIfNotEmpty(": ", c.OnwardPath)
	case cp.header.mentions(c.OnwardPath):
		return ": " + string(c.Verdict)
	}
	return ": " + string(c.Verdict) + ": " + c.OnwardPath
}

// describeBackendsLongToShort returns several one-line descriptions of backends that share an outcome, so that the
// caller can pick the longest one that fits the terminal.
func describeBackendsLongToShort(backends []explain.Backend, outcome string) []string {
	c := backends[0]
	if len(backends) == 1 {
		addr := explain.FormatAddrPort(c.Addr)
		if outcome != "" { // always name a failing pod, even if the line wraps
			return []string{addr + formatPodAndNode(c.Pod, c.Node) + outcome}
		}
		return []string{addr + formatPodAndNode(c.Pod, c.Node), addr + formatPodAndNode("", c.Node)}
	}

	var namesWithNodes, names, nodes []string
	noun := "pod"
	// The port that all backends share, or 0 if they differ.
	port := backends[0].Addr.Port()
	for _, c := range backends {
		name := explain.ParseObjectName(c.Pod).Name
		if c.Pod == "" {
			noun = "endpoint"
			name = c.Addr.Addr().String()
		}
		if c.Addr.Port() != port {
			port = 0
		}
		namesWithNodes = append(namesWithNodes, name+formatPodAndNode("", c.Node))
		names = append(names, name)
		nodes = append(nodes, c.Node)
	}

	count := plural.Count(len(backends), noun)
	if port != 0 {
		count += fmt.Sprintf(" at port %d", port)
	}
	if outcome != "" {
		return []string{count + " (" + strings.Join(names, ", ") + ")" + outcome,
			count + " (" + plural.List(names, 1) + ")" + outcome}
	}

	texts := []string{count + ": " + strings.Join(namesWithNodes, ", "), count + ": " + strings.Join(names, ", ")}
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)
	// Mention the nodes only if all are known. An unknown node is "", which sorts first.
	if nodes[0] != "" {
		texts = append(texts, count+", on "+strings.Join(nodes, ", "), count+", on "+plural.Count(len(nodes), "node"))
	}
	return append(texts, count)
}

// printPolicies prints one line for everything that NetworkPolicies allow, and then each decision that may deny the
// connection.
func (cp compactPrinter) printPolicies() {
	report := cp.result.NetworkPolicies
	if report == nil {
		return
	}

	var allowing []string
	var notAllowed explain.PolicyReport
	for _, d := range report.Decisions {
		if d.Verdict != explain.PolicyAllowed {
			notAllowed.Decisions = append(notAllowed.Decisions, d)
		} else if d.Step != explain.StepDNS {
			allowing = append(allowing, d.Direction+" allowed by "+explain.JoinFirstThree(d.Policies, ", "))
		}
	}

	label := "netpol"
	slices.Sort(allowing)
	if len(allowing) > 0 {
		allowing = slices.Compact(allowing)
		cp.AddFirstFit(label, strings.Join(allowing, "; "), plural.List(allowing, 1))
		label = ""
	}
	cp.addLines(label, formatPolicyDecisions(&notAllowed))
}

// printProbeSummary prints the steps of a live probe. Consecutive steps of the same kind and outcome share a line. If
// nothing failed, all steps share one line.
func (cp compactPrinter) printProbeSummary() {
	probe := cp.result.Probe
	if probe == nil || probe.Error != "" {
		return
	}

	var lines, outcomes []string
	for remaining := probe.Steps; len(remaining) > 0; {
		s := remaining[0]
		// Count how many consecutive steps, starting at s, have the same kind and outcome.
		runLength := slices.IndexFunc(remaining, func(o explain.ProbeStep) bool {
			return o.Step != s.Step || formatProbeOutcome(o) != formatProbeOutcome(s)
		})
		if runLength < 0 {
			runLength = len(remaining)
		}

		line := formatProbeStep(s)
		subject := s.Step
		if runLength > 1 {
			subject = plural.Count(runLength, strings.Replace(s.Step, "http", "HTTP request", 1))
			line = subject + ": " + formatProbeOutcome(s)
		}

		outcome := subject + " " + s.Outcome
		if s.Status == 0 {
			outcomes = append(outcomes, outcome)
		} else {
			outcomes = append(outcomes, fmt.Sprintf("%s %d", outcome, s.Status))
		}

		lines = append(lines, line)
		remaining = remaining[runLength:]
	}

	differs := func(s explain.ProbeStep) bool { return s.ContradictsPrediction }
	if mayFail(cp.result) || len(lines) == 0 || slices.ContainsFunc(probe.Steps, differs) {
		cp.addLines("probe", append([]string{"from " + probe.From}, lines...))
	} else {
		cp.Add("probe", strings.Join(outcomes, ", "))
	}
	cp.printCalculatedVerdict(probe)
}
