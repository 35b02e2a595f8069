package printer

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// printAllSteps prints every step of the connection's path in full.
func (p printer) printAllSteps(r explain.Result) {
	p.addf("from", "%s", r.From)
	if r.Lookup != nil {
		p.printLookup(r.Lookup)
	}
	if r.Addr.Port() != 0 {
		p.addf("to", "%s/%s", r.Addr, r.Protocol)
	}
	if r.Service != "" {
		p.addf("service", "%s", formatService(r))
	}

	p.printBGPRouting(&r)
	p.printTrafficPolicy(r)
	p.printDSR(r)
	if isProxied(r) {
		p.printBackends("proxies", r.Backends, r.Excluded)
		if r.UsesDSR() && len(r.Backends) > 1 {
			p.addf("proxy", "the lines below are for the one on %s", r.Backends[0].Node)
		}
	}

	p.printGateway(r.Gateway)
	// Print the route and the final backends. A proxied connection that is not an HTTP request shows only its rule.
	switch g := r.Gateway; {
	case r.HTTP != nil:
		p.printRequest(r.HTTP, g)
	case isProxied(r):
		p.printGatewayRule(g)
	default:
		if g != nil && g.Route != "" {
			p.addf("route", "%s", g.Route)
		}
		p.printGatewayRule(g)
		p.printBackends("backends", r.Backends, r.Excluded)
	}

	p.addLines("netpol", formatPolicyDecisions(r.NetworkPolicies))
	if c := r.Counters; c != nil {
		by := "kernel of " + r.Node
		if r.UsesDSR() {
			by = "nodes with a share"
		}
		var remark string
		if r.NetworkPolicies != nil {
			remark = ", before NetworkPolicies"
		}
		p.addf("counted", "by the %s, to this port so far: %d forwarded, %d refused, %d dropped%s", by,
			c.Forwarded, c.Refused, c.Dropped, remark)
	}

	p.addLines("kernel", r.KernelDifferences)
	p.printProbe(r.Probe)
}

// isProxied reports whether r.Backends are Ingress or Gateway proxies rather than the final backends.
func isProxied(r explain.Result) bool {
	return r.HTTP != nil || (r.Gateway != nil && r.Gateway.Proxied)
}

func (p printer) printTrafficPolicy(r explain.Result) {
	if r.TrafficPolicy == "" {
		return
	}

	verb := "enters at"
	if r.Scope == model.Inside.String() {
		verb = "starts on"
	}
	p.addf("policy", "%s (connection %s %s)", r.TrafficPolicy, verb, r.Node)
}

// printDSR prints the nodes that share the connections with direct server return, or why DSR is not used.
func (p printer) printDSR(r explain.Result) {
	if r.UsesDSR() {
		p.addf("direct", "%s spreads the connections over %s; each node replies directly", r.Node,
			plural.List(model.Strings(r.DSR.Shares), explain.MaxLines))
	} else if r.DSR != nil {
		p.addf("direct", "%s serves it as plain Local, without direct server return: %s", r.Node, r.DSR.FallbackReason)
	}
}

// printProbe prints the steps of a live probe, and the calculated verdict if the probe overruled it.
func (p printer) printProbe(probe *explain.Probe) {
	if probe == nil || probe.Error != "" {
		return
	}
	p.addf("probe", "from %s", probe.From)
	for _, s := range probe.Steps {
		p.Add("", formatProbeStep(s))
	}
	p.printCalculatedVerdict(probe)
}

func formatProbeStep(s explain.ProbeStep) string {
	return s.Step + " " + s.Target + formatPodAndNode(s.Pod, s.Node) + ": " + formatProbeOutcome(s)
}

func formatProbeOutcome(s explain.ProbeStep) string {
	text := s.Outcome + model.PrefixIfNotEmpty(", ", s.Detail)
	if s.ContradictsPrediction {
		text += " (differs from the calculation)"
	}
	return text
}

func (p printer) printCalculatedVerdict(probe *explain.Probe) {
	if probe.CalculatedVerdict != "" {
		p.addf("calculated", "%s", strings.TrimSuffix(string(probe.CalculatedVerdict)+": "+probe.CalculatedReason, ": "))
	}
}

// printBGPRouting prints the nodes that advertise the address with their BGP peers, and why the other nodes do not.
func (p printer) printBGPRouting(r *explain.Result) {
	if r.BGP == nil {
		return
	}

	var lines, excluded []string
	switch n := len(r.BGP.UsableEntries()); {
	case r.BGP.OnLAN && n > 0:
		lines = []string{"clients on the LAN get to " + r.Node + ", as shown below; for others, the router chooses among:"}
	case n > 1:
		lines = []string{fmt.Sprintf("the router chooses among %d nodes; the lines below are for %s", n, r.Node)}
	}

	for _, e := range r.BGP.EntryNodes {
		lines = append(lines, formatEntryNode(e))
	}

	for _, n := range r.BGP.Excluded {
		excluded = append(excluded, n.Node+": "+n.Reason)
	}

	p.addLines("bgp", truncateLines(lines))
	p.addLines("no route", truncateLines(excluded))
}

// truncateLines cuts a list to explain.MaxLines lines and a count of the rest, unless that would hide just one line.
func truncateLines(lines []string) []string {
	if more := len(lines) - explain.MaxLines; more > 1 {
		return append(lines[:explain.MaxLines], fmt.Sprintf("and %d more (-o json lists all)", more))
	}
	return lines
}

func formatEntryNode(e explain.EntryNode) string {
	var peers []string
	for _, s := range e.Sessions {
		text := s.Peer + " (" + s.Address
		if s.State != explain.SessionUnknown {
			text += strings.TrimSuffix(", session "+string(s.State)+": "+s.Reason, ": ")
		}
		peers = append(peers, text+")")
	}
	text := e.Node + " to " + strings.Join(peers, ", ")
	if e.Draining {
		text += "; it will soon withdraw the route"
	}
	return text
}

// printGateway prints the Gateway and the listener that receive the connection.
func (p printer) printGateway(g *explain.GatewayPath) {
	if g != nil && g.Name != "" {
		p.addf("gateway", "%s%s%s", g.Name, model.PrefixIfNotEmpty(", class ", g.Class),
			model.PrefixIfNotEmpty(" of ", g.Controller))
	}
	if g != nil && g.Listener != "" {
		p.addf("listener", "%s", g.ListenerText)
	}
}

// printGatewayRule prints the filters and weights of the matching Gateway API rule, the reported conditions, and the
// routes that are not attached.
func (p printer) printGatewayRule(g *explain.GatewayPath) {
	if g == nil {
		return
	}

	p.addLines("filters", g.Filters)
	if len(g.Shares) > 1 {
		for i, s := range g.Shares {
			p.addf(labelIfFirst(i, "weights"), "%5.1f%%  %s%s", 100*s.Probability, s.Backend,
				model.PrefixIfNotEmpty(": ", s.Problem))
		}
	}

	p.addLines("reported", g.ReportedConditions)
	for i, n := range g.NotAttached[:min(len(g.NotAttached), explain.MaxLines)] {
		p.addf(labelIfFirst(i, "not attached"), "%s: %s", n.Route, n.Reason)
	}

	if more := len(g.NotAttached) - explain.MaxLines; more > 0 {
		p.addf("", "and %d more (-o json lists all)", more)
	}
}

// formatPolicyDecisions returns one line for each NetworkPolicy decision. It omits the decisions about DNS, except
// those that may block DNS over UDP. If there are many decisions, it also omits all that allow the traffic.
func formatPolicyDecisions(r *explain.PolicyReport) (lines []string) {
	if r == nil {
		return nil
	}

	const maxDecisions = 8
	shown := slices.DeleteFunc(slices.Clone(r.Decisions), func(d explain.PolicyDecision) bool {
		isDNS := d.Step == explain.StepDNS
		if isDNS && d.Protocol != "udp" {
			return true
		}
		return d.Verdict == explain.PolicyAllowed && (isDNS || len(r.Decisions) > maxDecisions)
	})

	for i, d := range shown {
		if i == maxDecisions {
			return append(lines, fmt.Sprintf("and %d more (-o json lists all)", len(shown)-i))
		}
		lines = append(lines, d.String())
	}
	return lines
}

// printLookup prints the DNS lookup. It lists the individual queries unless the first one succeeded.
func (p printer) printLookup(l *explain.Lookup) {
	if len(l.Steps) == 0 {
		p.addf("name", "%s", l.Name)
		return
	}
	if len(l.Addrs) > 0 && len(l.Steps) == 1 {
		p.addf("name", "%s", l)
		return
	}

	p.addf("name", "%s, %s", l.Name, l.Resolver)
	for i, s := range l.Steps {
		p.addf(labelIfFirst(i, "asked"), "%s: %s", s.Name, s.Answer)
	}
}

func (p printer) printRequest(req *explain.Request, g *explain.GatewayPath) {
	if req.Certificate != "" {
		p.addf("tls", "%s", req.Certificate)
	}
	if req.Route != "" {
		p.addf("route", "%s", req.Route)
	}
	p.printGatewayRule(g)

	unused := req.UnusedRules
	if more := len(unused) - explain.MaxLines; g != nil && more > 0 { // thousands of routes may share a host
		unused = append(unused[:explain.MaxLines:explain.MaxLines], fmt.Sprintf("and %d more (-o json lists all)", more))
	}
	p.addLines("not used", unused)
	p.printBackends("backends", req.Backends, req.Excluded)
}

func formatService(r explain.Result) string {
	if r.FrontendKind == "" {
		return r.Service
	}
	return r.Service + ", its " + r.FrontendKind + model.PrefixIfNotEmpty(", port ", r.PortName)
}
