package printer

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// steps prints all that is known about the way of the connection.
func (p printer) steps(r explain.Result) {
	p.line("from", "%s", r.From)
	if r.Lookup != nil {
		p.lookup(r.Lookup)
	}
	if r.Addr.Port() != 0 {
		p.line("to", "%s/%s", r.Addr, r.Protocol)
	}
	if r.Service != "" {
		p.line("service", "%s", service(r))
	}

	p.routing(&r)
	p.policy(r)
	p.direct(r)
	if proxied(r) {
		p.backends("proxies", r.Backends, r.Excluded)
		if r.UsesDSR() && len(r.Backends) > 1 {
			p.line("proxy", "the lines below are for the one on %s", r.Backends[0].Node)
		}
	}

	p.gateway(r.Gateway)
	switch g := r.Gateway; {
	case r.HTTP != nil:
		p.request(r.HTTP, g)
	case proxied(r):
		p.rule(g)
	default:
		if g != nil && g.Route != "" {
			p.line("route", "%s", g.Route)
		}
		p.rule(g)
		p.backends("backends", r.Backends, r.Excluded)
	}

	p.lines("netpol", decisions(r.NetworkPolicies))
	if c := r.Counters; c != nil {
		by := "kernel of " + r.Node
		if r.UsesDSR() {
			by = "nodes with a share"
		}
		p.line("counted", "by the %s, to this port so far: %d forwarded, %d refused, %d dropped%s", by,
			c.Forwarded, c.Refused, c.Dropped, map[bool]string{true: ", before NetworkPolicies"}[r.NetworkPolicies != nil])
	}

	p.lines("kernel", r.KernelDifferences)
	p.probe(r.Probe)
}

// proxied reports whether r.Backends are proxies.
func proxied(r explain.Result) bool { return r.HTTP != nil || (r.Gateway != nil && r.Gateway.Proxied) }

func (p printer) policy(r explain.Result) {
	if r.Policy != "" {
		p.line("policy", "%s (connection %s %s)", r.Policy,
			map[bool]string{true: "starts on", false: "enters at"}[r.Scope == model.Inside.String()], r.Node)
	}
}

// direct prints the second hop of direct server return, or why there is none.
func (p printer) direct(r explain.Result) {
	if r.UsesDSR() {
		p.line("direct", "%s spreads the connections over %s; each node replies directly", r.Node,
			plural.List(model.Strings(r.DSR.Shares), explain.MaxLines))
	} else if r.DSR != nil {
		p.line("direct", "%s serves it as plain Local, without direct server return: %s", r.Node, r.DSR.FallbackReason)
	}
}

// probe prints the steps of a probe, and the verdict that it has replaced.
func (p printer) probe(probe *explain.Probe) {
	if probe == nil || probe.Error != "" {
		return
	}
	p.line("probe", "from %s", probe.From)
	for _, s := range probe.Steps {
		p.Add("", stepText(s))
	}
	p.calculated(probe)
}

func stepText(s explain.ProbeStep) string {
	return s.Step + " " + s.Target + place(s.Pod, s.Node) + ": " + outcomeText(s)
}

func outcomeText(s explain.ProbeStep) string {
	text := s.Outcome + model.PrefixIfNotEmpty(", ", s.Detail)
	if s.Differs {
		text += " (differs from the calculation)"
	}
	return text
}

func (p printer) calculated(probe *explain.Probe) {
	if probe.CalculatedVerdict != "" {
		p.line("calculated", "%s", strings.TrimSuffix(string(probe.CalculatedVerdict)+": "+probe.CalculatedReason, ": "))
	}
}

// routing prints the entry nodes with their peers, and the reasons of the other nodes.
func (p printer) routing(r *explain.Result) {
	if r.BGP == nil {
		return
	}

	var lines, others []string
	switch n := len(r.BGP.UsableEntries()); {
	case r.BGP.OnLAN && n > 0:
		lines = []string{"clients on the LAN get to " + r.Node + ", as shown below; for others, the router chooses among:"}
	case n > 1:
		lines = []string{fmt.Sprintf("the router chooses among %d nodes; the lines below are for %s", n, r.Node)}
	}

	for _, e := range r.BGP.Entries {
		lines = append(lines, entryText(e))
	}

	for _, n := range r.BGP.Excluded {
		others = append(others, n.Node+": "+n.Reason)
	}

	p.lines("bgp", shortened(lines))
	p.lines("no route", shortened(others))
}

func shortened(lines []string) []string {
	if more := len(lines) - explain.MaxLines; more > 1 {
		return append(lines[:explain.MaxLines], fmt.Sprintf("and %d more (-o json lists all)", more))
	}
	return lines
}

func entryText(e explain.EntryNode) string {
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

// gateway prints the way up to the listener.
func (p printer) gateway(g *explain.GatewayPath) {
	if g != nil && g.Name != "" {
		p.line("gateway", "%s%s%s", g.Name, model.PrefixIfNotEmpty(", class ", g.Class),
			model.PrefixIfNotEmpty(" of ", g.Controller))
	}
	if g != nil && g.Listener != "" {
		p.line("listener", "%s", g.ListenerText)
	}
}

// rule prints what the rule of a Gateway does, and the routes that it lacks.
func (p printer) rule(g *explain.GatewayPath) {
	if g == nil {
		return
	}

	p.lines("filters", g.Filters)
	for i, s := range g.Shares {
		if len(g.Shares) > 1 {
			p.line(first(i, "weights"), "%5.1f%%  %s%s", 100*s.Probability, s.Backend, model.PrefixIfNotEmpty(": ", s.Problem))
		}
	}

	p.lines("reported", g.ReportedConditions)
	for i, n := range g.NotAttached[:min(len(g.NotAttached), explain.MaxLines)] {
		p.line(first(i, "not attached"), "%s: %s", n.Route, n.Reason)
	}

	if more := len(g.NotAttached) - explain.MaxLines; more > 0 {
		p.line("", "and %d more (-o json lists all)", more)
	}
}

// decisions describes the decisions. Those about DNS appear only if a policy may block it, and only for UDP.
func decisions(r *explain.PolicyReport) (lines []string) {
	if r == nil {
		return nil
	}

	const most = 8
	shown := slices.DeleteFunc(slices.Clone(r.Decisions), func(d explain.PolicyDecision) bool {
		return (d.Verdict == explain.PolicyAllowed && (d.Step == explain.StepDNS || len(r.Decisions) > most)) ||
			(d.Step == explain.StepDNS && d.Protocol != "udp")
	})

	for i, d := range shown {
		if i == most {
			return append(lines, fmt.Sprintf("and %d more (-o json lists all)", len(shown)-i))
		}
		lines = append(lines, d.String())
	}
	return lines
}

// lookup prints the steps of the search path if more than one was needed.
func (p printer) lookup(l *explain.Lookup) {
	if len(l.Steps) == 0 {
		p.line("name", "%s", l.Name)
		return
	}
	if last := len(l.Steps) - 1; len(l.Addrs) > 0 && last == 0 {
		p.line("name", "%s", l)
		return
	}
	p.line("name", "%s, %s", l.Name, l.Resolver)
	for i, s := range l.Steps {
		p.line(first(i, "asked"), "%s: %s", s.Name, s.Answer)
	}
}

func (p printer) request(q *explain.Request, g *explain.GatewayPath) {
	if q.Certificate != "" {
		p.line("tls", "%s", q.Certificate)
	}
	if q.Route != "" {
		p.line("route", "%s", q.Route)
	}
	p.rule(g)
	others := q.UnusedRules
	if more := len(others) - explain.MaxLines; g != nil && more > 0 { // thousands of routes may share a host
		others = append(others[:explain.MaxLines:explain.MaxLines], fmt.Sprintf("and %d more (-o json lists all)", more))
	}
	p.lines("not used", others)
	p.backends("backends", q.Backends, q.Excluded)
}

func service(r explain.Result) string {
	if r.Kind == "" {
		return r.Service
	}
	return r.Service + ", its " + r.Kind + model.PrefixIfNotEmpty(", port ", r.Port)
}
