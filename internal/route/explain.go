package route

import (
	"cmp"
	"fmt"
	"strings"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// Explanation is where a request goes, and why nowhere else.
type Explanation struct {
	Host             string      // the host in the rules that apply; empty if none apply, or if they have no host
	Rule             *table.Rule // nil: not found
	EffectiveRule    *table.Rule // Rule with the weights that requests get now; see Plan.EffectiveRule
	Pool             *Pool       // nil without a Rule, and if the rule is closed
	TLS              *table.TLS  // of the request's host; nil: the default certificate
	RedirectsToHTTPS bool        // answered by a redirect to HTTPS
	DirectResponse   bool        // the proxy itself gives another answer that the Ingress asks for
	AmbiguousPath    bool        // the path gets error 400
	NotFound         bool        // the host has rules, but none for the path
	Location         string      // of a redirect, if it depends only on the URL; it may be relative
	Outcome          string      // in one sentence
	OtherRules       []string
	Advice           []string
	Unserved         model.Findings // the Ingresses of a host without rules; Advice has them too
}

// Explain follows a request with the same functions as the proxy. path is escaped, as clients send it.
func (p *Plan) Explain(host, path string, https bool) (e Explanation) {
	host = table.NormalizeHost(host)
	port := p.Port(IngressPort(https))
	e = Explanation{TLS: port.HostTLS(host)}
	parsed, err := table.ParsePath(path)
	passed := p.PassthroughRule(port.Number, host) != nil
	probe := table.Request{SNI: host, Host: host, Path: parsed}
	q := &exampleRequest{host: host, path: path, https: https}
	e.AmbiguousPath = !passed && (err != nil || port.Lookup(probe, q.lookupVariable).Rule.HasAmbiguousPath())
	if e.AmbiguousPath {
		e.Outcome = fmt.Sprintf("error 400: proxy and backend could read path %s differently", path)
		return e
	}

	if port.HealthRule != nil && port.Lookup(probe, table.DefaultVariables).Rule == port.HealthRule {
		e.DirectResponse = true
		e.Outcome = "answered by the proxy with status 200, as ingress-nginx answers the probes of load balancers"
		return e
	}

	h := port.Host(host)
	e.OtherRules = explainOtherHosts(p.Hosts(), host, h)
	if h == nil {
		e.Outcome = fmt.Sprintf("error 404: no Ingress has a rule for host %s", host)
		if r := port.Fallback; r != nil {
			e.Outcome = fmt.Sprintf("answered by the default backend %s: no Ingress has a rule for host %s", r.FirstPool(), host)
			if outcome, answered := explainClassSnippets(q, port, parsed); answered {
				e.Outcome = outcome
			}
		}
		e.Unserved = ingress.UnservedFindings(p.snapshot, host)
		e.Advice = e.Unserved.Texts()
		return e
	}

	e.Host = h.Name
	e.OtherRules = append(e.OtherRules, p.ingresses.HostRejections(h)...)
	found := table.Result{Rule: h.Passthrough}
	defer e.addSnippetDetails(q)

	if !passed {
		found = p.table.Lookup(table.Request{Port: port.Number, SNI: host, Host: host, Path: parsed}, q.lookupVariable)
	}

	e.Rule = found.Rule
	for _, r := range h.AllRules() {
		if r != baseRule(e.Rule) {
			e.OtherRules = append(e.OtherRules, fmt.Sprintf("%s: %s", p.EffectiveRule(r), explainUnusedRule(r, e.Rule, parsed.Normalized)))
		}
	}

	if found.Security.RefusesAll(https) {
		e.Rule, e.Outcome = nil, fmt.Sprintf("error 403: host %s needs a client certificate, and none is asked for", host)
		e.Advice = []string{"auth-tls-match-cn needs HTTPS, and another auth-tls-verify-client than off"}
		return e
	}

	e.NotFound = e.Rule == nil
	if e.NotFound {
		e.Outcome = fmt.Sprintf("error 404: host %s has no rule for path %s, and no default backend",
			cmp.Or(h.Name, "(any)"), parsed.Normalized)
		if !https && found.RedirectsToHTTPS() {
			e.Outcome += "; the client is first redirected to HTTPS"
		}
		return e
	}

	e.EffectiveRule = p.EffectiveRule(e.Rule)
	policy := e.Rule.Policy
	failure := "error 503"
	if passed {
		failure = "connection closed"
	}

	if e.Rule.FailsClosed() {
		e.Outcome = fmt.Sprintf("%s by %s", failure, e.Rule)
		e.Advice = []string{e.Rule.FailClosedReason}
		return e
	}
	defer func() { e.Outcome += found.Security.ClientRequirement(https || e.RedirectsToHTTPS) }()

	if policy.AppRoot != "" && parsed.Normalized == "/" {
		e.DirectResponse, e.Outcome = true, fmt.Sprintf("redirected (302) to %s by %s", policy.AppRoot, e.Rule)
		e.Location = policy.AppRoot
		return e
	}

	if policy.StaticResponse != nil {
		e.DirectResponse, e.Outcome = true, fmt.Sprintf("answered by the proxy itself: %s", e.Rule)
		e.Location = q.redirectLocation(policy.StaticResponse)
		return e
	}

	e.Pool = p.Pool(e.EffectiveRule.MainBackend().Pool)
	defer func() { e.addForwardingDetails(parsed) }()

	if instead := p.Pool(e.Rule.ErrorPool.OrZero()); !e.Pool.Ready() && instead != nil && instead.Ready() &&
		e.Rule.Policy.DefaultBackend.Service != "" {
		e.Pool = instead
	}

	e.RedirectsToHTTPS = !https && found.RedirectsToHTTPS()
	switch {
	case e.RedirectsToHTTPS:
		e.Location = "https://" + host + policy.ProxyOptions.URIAfterRedirect(path)
		e.Outcome = fmt.Sprintf("redirected (%d) to %s, there by %s", e.Rule.Controller.RedirectCode(), e.Location,
			e.EffectiveRule)
	case e.Pool.Problem != nil:
		e.Outcome = fmt.Sprintf("%s by %s", failure, e.EffectiveRule)
		e.Advice = []string{e.Pool.Problem.Text}
	case e.Pool.External != ExternalAddr{}:
		e.Outcome = fmt.Sprintf("forwarded by %s, to %s", e.EffectiveRule, e.Pool.External)
	case len(e.Pool.Backends) == 0:
		e.Outcome = fmt.Sprintf("%s by %s: no backend is ready", failure, e.EffectiveRule)
	case len(e.Pool.Backends) == 1:
		e.Outcome = fmt.Sprintf("forwarded by %s, to %s", e.EffectiveRule, e.Pool.Backends[0].Addr)
	default:
		e.Outcome = fmt.Sprintf("forwarded by %s, to one of %d backends", e.EffectiveRule, len(e.Pool.Backends))
	}
	return e
}

// addForwardingDetails adds to the outcome what depends on more than the host and the path, and the path for the backend.
func (e *Explanation) addForwardingDetails(path table.Path) {
	if e.RedirectsToHTTPS {
		return
	}

	policy := e.Rule.Policy
	if to, err := e.Rule.RewritePath(path); err != nil {
		e.Outcome = "error 400: the rewritten path is ambiguous"
	} else if to.Escaped != path.Escaped {
		e.Outcome += ", as " + to.Escaped
	}

	for _, b := range secondaryBackends(e.EffectiveRule) {
		e.Outcome += fmt.Sprintf("; %d of %d requests go to %s", b.Weight, e.Rule.TotalWeight(), b)
	}

	for n, b := range e.Rule.Backends {
		if b.Weight > 0 && e.EffectiveRule.Backends[n].Weight == 0 {
			e.Outcome += fmt.Sprintf("; the canary %s gets no requests, because it has no ready endpoint", b)
		}
	}

	if e.Pool.Name == e.Rule.ErrorPool.OrZero() && policy.DefaultBackend.Service != "" {
		e.Outcome += fmt.Sprintf("; that is the default backend %s, because no other one is ready", e.Pool.Name)
		return
	}

	if len(policy.CustomErrors) > 0 && e.Rule.ErrorPool == nil {
		e.Outcome += fmt.Sprintf("; errors %s become error 404", policy.CustomErrorList())
	} else if len(policy.CustomErrors) > 0 {
		e.Outcome += fmt.Sprintf("; errors %s are answered by %s", policy.CustomErrorList(), e.Rule.ErrorPool)
	}

	for _, m := range policy.Mirrors {
		e.Outcome += fmt.Sprintf("; a copy goes to %s%s", m.Server, m.Path)
	}
}

// explainOtherHosts returns the hosts that the user may have meant, and why their rules do not apply.
func explainOtherHosts(all []*table.Host, name string, used *table.Host) (others []string) {
	label, parent, _ := strings.Cut(name, ".")
	for _, h := range all {
		if h == used || (h.FallThrough && len(h.Rules.All()) == 0) { // it has only a certificate
			continue
		}
		suffix, wildcard := strings.CutPrefix(h.Name, "*")
		switch {
		case h.Name == "":
			others = append(others, fmt.Sprintf("rules without a host: host %s has rules of its own", used.Name))
		case wildcard && used != nil && label != "" && "."+parent == suffix:
			others = append(others, fmt.Sprintf("host %s: the name itself comes before a wildcard", h.Name))
		case wildcard && (strings.HasSuffix(name, suffix) || name == suffix[1:]):
			others = append(others, fmt.Sprintf("host %s: a wildcard stands for exactly one label", h.Name))
		}
	}
	return others
}

func explainUnusedRule(r, used *table.Rule, path string) string {
	matches := r.MatchesPath(path)
	switch {
	case used != nil && used.Passthrough:
		return "the backend ends TLS, so the proxy cannot read the path"
	case r.Passthrough:
		return "only for HTTPS"
	case used == nil && matches, used != nil && used.SnippetResult != nil &&
		(used.SnippetResult.BaseRule == nil || used.SnippetResult.Rewritten):
		return "a snippet decides about this request"
	case r.Default:
		return "a path matches"
	case matches && !r.Matches(path, table.DefaultVariables):
		return "only for requests with this value"
	case r.Type == model.PathExact:
		return "not the whole path"
	case matches && used.Type == model.PathExact:
		return "an exact path comes first"
	case matches:
		return "a longer path matches"
	case r.Type == model.PathPrefix:
		return "the path does not begin with these elements"
	}
	return "the path does not begin so"
}

// String returns the explanation with one fact on each line.
func (e Explanation) String() string {
	var b strings.Builder
	b.WriteString(e.Outcome + "\n")
	for _, o := range e.OtherRules {
		fmt.Fprintf(&b, "  not %s\n", o)
	}
	if e.Pool != nil && !e.RedirectsToHTTPS {
		e.Pool.writeText(&b)
	}
	for _, a := range e.Advice {
		fmt.Fprintf(&b, "advice: %s\n", a)
	}
	return b.String()
}
