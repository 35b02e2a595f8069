package route

import (
	"cmp"
	"fmt"
	"strings"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
	"minato/internal/text/redact"
)

// Explanation describes where Ingresses route a request, and why other rules do not apply.
type Explanation struct {
	Host              string          // host of the Ingress rules that matched; empty for no match or no host
	Rule              *table.Rule     // nil if no rule matches
	Guards            []*table.Rule   // other rules whose checks the request must pass
	EffectiveRule     *table.Rule     // Rule with the weights that currently apply; see Plan.EffectiveRule
	Pool              *Pool           // nil if there is no Rule, or if it does not forward requests
	TLS               *table.TLSEntry // the TLS entry for the request's host; if nil, the default certificate is used
	RedirectsToHTTPS  bool            // the request is answered with a redirect to HTTPS
	NeedsHTTPS        bool            // the request is refused, because its host requires a client certificate
	DirectResponse    bool            // the proxy itself answers, other than with the redirect to HTTPS
	AmbiguousPath     bool            // the path is rejected with a 400
	NotFound          bool            // the host has rules, but none for the path
	Location          string          // the target of a redirect, if it depends only on the URL; may be relative
	Outcome           string          // what the proxy does, as a sentence without its subject: "forwards to ..."
	OtherRules        []string
	Advice            []string
	UnservedIngresses model.Findings // Ingresses that name the host but are not served; also listed in Advice
}

// Forwards reports whether the request is meant for a backend, even if none is ready.
func (e Explanation) Forwards() bool { return e.Pool != nil && !e.RedirectsToHTTPS }

// Explain traces a request with the same lookups that the proxy uses. path is escaped, as clients send it.
func (p *Plan) Explain(host, path string, https bool) Explanation {
	host = table.NormalizeHost(host)
	port := p.Port(IngressPort(https))
	e := Explanation{TLS: port.HostTLS(host)}

	parsed, err := table.ParsePath(path)
	lookup := table.Request{Port: port.Number, SNI: host, Host: host, Path: parsed}
	req := &exampleRequest{host: host, path: path, https: https}
	passthrough := p.PassthroughRule(port.Number, host) != nil
	// The proxy rejects an ambiguous path first. It cannot see the path of a TLS passthrough connection.
	if !passthrough && (err != nil || port.Lookup(lookup, req.lookupVariable).Rule.HasAmbiguousPath()) {
		e.AmbiguousPath = true
		e.Outcome = fmt.Sprintf("answers with error 400: proxy and backend could read path %s differently", path)
		return e
	}

	if port.HealthRule != nil && port.Lookup(lookup, table.DefaultVariables).Rule == port.HealthRule {
		e.DirectResponse = true
		e.Outcome = "answers with status 200, as ingress-nginx answers the probes of load balancers"
		return e
	}

	matchedHost := port.Host(host)
	e.OtherRules = explainOtherHosts(p.Hosts(), host, matchedHost)
	if matchedHost == nil {
		p.explainUnknownHost(&e, req, port, parsed)
		return e
	}
	e.Host = matchedHost.Name
	e.OtherRules = append(e.OtherRules, p.ingresses.DescribeRejectedIngresses(matchedHost)...)

	// For TLS passthrough, the host's passthrough rule applies. Otherwise look up the path. failure is what the client
	// sees if no backend is usable.
	result := table.Result{Rule: matchedHost.Passthrough}
	failure := "closes the connection"
	if !passthrough {
		result = p.table.Lookup(lookup, req.lookupVariable)
		failure = "answers with error 503"
	}

	e.Rule = result.Rule
	e.Guards = result.Guards
	for _, rule := range matchedHost.AllRules() {
		if rule != ruleBeforeSnippets(e.Rule) {
			reason := explainUnusedRule(rule, e.Rule, parsed.Normalized)
			e.OtherRules = append(e.OtherRules, fmt.Sprintf("%s: %s", p.EffectiveRule(rule), reason))
		}
	}

	p.explainResult(&e, req, result, parsed, failure)
	e.addSnippetDetails(req)
	return e
}

func (p *Plan) explainUnknownHost(e *Explanation, req *exampleRequest, port *table.Port, path table.Path) {
	e.Outcome = fmt.Sprintf("answers with error 404: no Ingress has a rule for host %s", req.host)
	if port.Fallback != nil {
		e.Outcome = fmt.Sprintf("forwards to the default backend %s: no Ingress has a rule for host %s",
			port.Fallback.FirstPool(), req.host)
		if outcome, answered := explainClassSnippets(req, port, path); answered {
			e.Outcome = outcome
		}
	}

	e.UnservedIngresses = ingress.UnservedFindings(p.snapshot, req.host)
	e.Advice = e.UnservedIngresses.Texts()
}

// explainResult sets e.Outcome from the result of the route lookup. failure describes what the client sees if no
// backend is usable.
func (p *Plan) explainResult(
	e *Explanation, req *exampleRequest, result table.Result, path table.Path, failure string,
) {
	if result.TLSSettings.RefusesAllRequests(req.https) {
		e.Rule = nil
		e.Outcome = fmt.Sprintf("answers with error 403: host %s needs a client certificate, but the proxy asks for none",
			req.host)
		e.Advice = []string{"auth-tls-match-cn needs HTTPS, and another auth-tls-verify-client than off"}
		return
	}

	redirectsToHTTPS := !req.https && result.RedirectsToHTTPS()
	rule := cmp.Or(result.Rule, result.NotFoundRule)
	needsHTTPS := !req.https && result.TLSSettings != nil && rule.RefusesPlainHTTP(result.TLSSettings.ClientAuth, path)
	if needsHTTPS && !redirectsToHTTPS && !rule.FailsClosed() {
		if e.Rule != nil {
			e.EffectiveRule = p.EffectiveRule(e.Rule)
		}
		e.NeedsHTTPS = true
		e.Outcome = fmt.Sprintf("answers with error 403: host %s needs a client certificate, and so HTTPS", req.host)
		e.Advice = []string{"use HTTPS; to redirect clients, add the host to spec.tls, and do not turn ssl-redirect off"}
		return
	}

	if e.Rule == nil {
		e.NotFound = true
		e.Outcome = fmt.Sprintf("answers with error 404: host %s has no rule for path %s, and no default backend",
			cmp.Or(e.Host, "(any)"), path.Normalized)
		if redirectsToHTTPS {
			e.Outcome += "; the client is first redirected to HTTPS"
		}
		return
	}

	e.EffectiveRule = p.EffectiveRule(e.Rule)
	if e.Rule.FailsClosed() {
		e.Outcome = fmt.Sprintf("%s, because the rule fails closed (%s)", failure, e.Rule.Origin())
		e.Advice = []string{e.Rule.FailClosedReason}
		return
	}

	policy := e.Rule.Policy
	switch {
	case policy.AppRoot != "" && path.Normalized == "/" && !needsHTTPS:
		e.DirectResponse = true
		e.Outcome = fmt.Sprintf("redirects to %s with status 302 (%s)", policy.AppRoot, e.Rule.Origin())
		e.Location = policy.AppRoot
	case policy.StaticResponse != nil && !needsHTTPS:
		e.DirectResponse = true
		e.Outcome = describeStaticResponse(e.Rule)
		e.Location = req.redirectLocation(policy.StaticResponse)
	case redirectsToHTTPS:
		e.Pool = p.servingPool(e.EffectiveRule)
		e.RedirectsToHTTPS = true
		e.Location = "https://" + req.host + policy.ProxyOptions.URIAfterRedirect(req.path)
		e.Outcome = fmt.Sprintf("redirects to %s with status %d (%s)",
			e.Location, e.Rule.ProxyConfig.RedirectCode(), e.EffectiveRule.Origin())
	default:
		e.Pool = p.servingPool(e.EffectiveRule)
		e.explainForwarding(failure)
		e.addForwardingDetails(path)
	}
	e.Outcome += result.TLSSettings.ClientRequirement(req.https || e.RedirectsToHTTPS)
}

// describeStaticResponse returns the outcome of a rule that the proxy answers itself, without a backend.
func describeStaticResponse(rule *table.Rule) string {
	response := rule.Policy.StaticResponse
	if len(response.Location) == 0 {
		return fmt.Sprintf("answers with status %d (%s)", response.Status, rule.Origin())
	}

	location := redact.URL(response.Location.String())
	return fmt.Sprintf("redirects to %s with status %d (%s)", location, response.Status, rule.Origin())
}

// servingPool returns the pool of a rule's main backend. If that pool is not ready, it returns the pool of the
// default-backend annotation instead, provided that one is ready.
func (p *Plan) servingPool(rule *table.Rule) *Pool {
	pool := p.Pool(rule.MainBackend().Pool)
	if pool.Ready() || rule.Policy.DefaultBackend.Service == "" {
		return pool
	}

	if fallback := p.Pool(rule.ErrorPool.OrZero()); fallback != nil && fallback.Ready() {
		return fallback
	}
	return pool
}

func (e *Explanation) explainForwarding(failure string) {
	backend := e.EffectiveRule.MainBackend()
	switch {
	case e.Pool.Problem != nil:
		e.Outcome = fmt.Sprintf("%s, because it cannot use the backend %s", failure, backend)
		e.Advice = []string{e.Pool.Problem.Text}
	case e.Pool.External != ExternalAddr{}:
		e.Outcome = fmt.Sprintf("forwards to %s", e.Pool.External)
	case len(e.Pool.Backends) == 0:
		e.Outcome = fmt.Sprintf("%s, because %s has no ready backend", failure, backend)
	case len(e.Pool.Backends) == 1:
		e.Outcome = fmt.Sprintf("forwards to %s", e.Pool.Backends[0].Addr)
	default:
		e.Outcome = fmt.Sprintf("forwards to one of %d backends", len(e.Pool.Backends))
	}
	e.Outcome += " (" + e.EffectiveRule.Origin() + ")"
}

// addForwardingDetails appends the rewritten path, canary shares, custom error handling and mirrors to the outcome.
func (e *Explanation) addForwardingDetails(path table.Path) {
	rewritten, err := e.Rule.RewritePath(path)
	if err != nil {
		e.Outcome = "answers with error 400: the rewritten path is ambiguous"
	} else if rewritten.Escaped != path.Escaped {
		e.Outcome += ", with the path " + rewritten.Escaped
	}

	for _, backend := range secondaryBackends(e.EffectiveRule) {
		e.Outcome += fmt.Sprintf("; %d of %d requests go to %s", backend.Weight, e.Rule.TotalWeight(), backend)
	}
	// A backend that has lost its weight in the effective rule is a canary without ready endpoints.
	for i, backend := range e.Rule.Backends {
		if backend.Weight > 0 && e.EffectiveRule.Backends[i].Weight == 0 {
			e.Outcome += fmt.Sprintf("; the canary %s gets no requests, because it has no ready endpoint", backend)
		}
	}

	policy := e.Rule.Policy
	// As in ingress-nginx, a session takes precedence over the weights of an Ingress and its canary.
	for i, backend := range e.Rule.Backends {
		keepsSessions := policy.Affinity != nil && (i == 0 || !policy.Affinity.NoCookieForCanary)
		if keepsSessions && backend.Weight == 0 {
			e.Outcome += fmt.Sprintf("; clients with a session at %s stay there", backend)
		}
	}

	// The default backend serves the request, so skip the notes on custom errors and mirrors.
	if e.Pool.Name == e.Rule.ErrorPool.OrZero() && policy.DefaultBackend.Service != "" {
		e.Outcome += fmt.Sprintf("; that is the default backend %s, because no other one is ready", e.Pool.Name)
		return
	}

	if len(policy.CustomErrors) > 0 {
		if e.Rule.ErrorPool == nil {
			e.Outcome += fmt.Sprintf("; errors %s become error 404", policy.CustomErrorList())
		} else {
			e.Outcome += fmt.Sprintf("; errors %s are answered by %s", policy.CustomErrorList(), e.Rule.ErrorPool)
		}
	}

	for _, mirror := range policy.Mirrors {
		e.Outcome += fmt.Sprintf("; a copy goes to %s%s", mirror.Server, mirror.Path)
	}
}

// explainOtherHosts lists the hosts that the user may have expected to match name, each with the reason why it does not
// apply. matched is the host that does apply, and may be nil.
func explainOtherHosts(hosts []*table.Host, name string, matched *table.Host) []string {
	var reasons []string
	label, parent, _ := strings.Cut(name, ".")
	for _, host := range hosts {
		hasOnlyCertificate := host.FallThrough && len(host.Rules.All()) == 0
		if host == matched || hasOnlyCertificate {
			continue
		}

		suffix, isWildcard := strings.CutPrefix(host.Name, "*")
		switch {
		// A rule without a host matches any name, so it loses only to a more specific host. matched is therefore not nil.
		case host.Name == "":
			reasons = append(reasons, fmt.Sprintf("rules without a host: host %s has rules of its own", matched.Name))
		// The wildcard matches, but an exact host has won.
		case isWildcard && matched != nil && label != "" && "."+parent == suffix:
			reasons = append(reasons, fmt.Sprintf("host %s: the name itself comes before a wildcard", host.Name))
		// A wildcard covers exactly one label: *.example.com matches neither a.b.example.com nor example.com.
		case isWildcard && (strings.HasSuffix(name, suffix) || name == suffix[1:]):
			reasons = append(reasons, fmt.Sprintf("host %s: a wildcard stands for exactly one label", host.Name))
		}
	}
	return reasons
}

// explainUnusedRule returns why an Ingress rule does not get a request. used is the rule that does, and may be nil.
func explainUnusedRule(rule, used *table.Rule, path string) string {
	matches := rule.MatchesPath(path)
	switch {
	case used != nil && used.Passthrough:
		return "the backend terminates TLS, so the proxy cannot read the path"
	case rule.Passthrough:
		return "only for HTTPS"
	// A snippet has answered or rewritten the request. That is also the only way that a matching rule can leave used nil.
	case (used == nil && matches) || isDivertedBySnippet(used):
		return "a snippet decides about this request"
	case rule.IsDefault:
		return "another rule matches the path"
	// The path matches, but a header or cookie condition does not.
	case matches && !rule.Matches(path, table.DefaultVariables):
		return "only for requests with this value"
	case rule.Type == model.PathExact:
		return "the path does not match exactly"
	case matches && used.Type == model.PathExact:
		return "an exact path comes first"
	case matches:
		return "a longer path matches"
	case rule.Type == model.PathPrefix:
		return "the path does not have this prefix"
	}
	return "the path does not start with this text"
}

// String formats the explanation with one fact per line.
func (e Explanation) String() string {
	var b strings.Builder
	b.WriteString(e.Outcome + "\n")
	for _, rule := range e.OtherRules {
		fmt.Fprintf(&b, "  not %s\n", rule)
	}
	if e.Forwards() {
		e.Pool.writeText(&b)
	}
	for _, advice := range e.Advice {
		fmt.Fprintf(&b, "advice: %s\n", advice)
	}
	return b.String()
}
