package trace

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpproxy"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/redact"
)

// checkProxyScheme checks that the URL's scheme fits the Ingress proxy's port: HTTP on 80, TLS on 443. It returns false
// if it has failed the request.
func (t *trace) checkProxyScheme() bool {
	requestedPort := cmp.Or(t.result.Addr.Port(), explain.ParsePort(t.to.Port))
	port := requestedPort
	// The client may have used a NodePort, so look up the port of the proxy's Service.
	if t.reachedProxyService != nil {
		i := slices.IndexFunc(t.reachedProxyService.Ports, func(p model.Port) bool { return p.Name == t.result.PortName })
		if i >= 0 {
			port = t.reachedProxyService.Ports[i].Port
		}
	}

	hop := explain.Hop{Protocol: explain.URLProtocol(t.to.URL)}
	expects := map[uint16]explain.AppProtocol{80: explain.PlainHTTP, 443: explain.TLS}[port]
	if expects == "" || expects == hop.Protocol {
		return true
	}

	finding := hop.MismatchFinding(fmt.Sprintf("port %d of the Ingress proxy", requestedPort), expects, !t.APIOnly, "")
	if t.APIOnly { // a load balancer may terminate TLS
		t.result.AddDoubt(finding)
		return true
	}

	t.result.FailRequest(explain.FaultProtocol, explain.ProtocolReason(finding), finding)
	return false
}

// checkPathsMeantAsPatterns looks for a rule with a path such as "/api/*", which was probably meant to match the
// request but is compared literally. used is the rule that did match, or nil.
func (t *trace) checkPathsMeantAsPatterns(rules []*table.Rule, used *table.Rule) {
	path := t.to.URL.Path
	for _, r := range rules {
		finding, start := cause.DiagnoseLiteralPattern(r.Source, cmp.Or(r.OriginalPath, r.Path), r.Type)
		switch {
		case finding.Text == "" || !strings.HasPrefix(path+"/", start):
		// No rule matches, so this path is the cause of the failure.
		case used == nil:
			t.result.SetDiagnosis(finding)
			t.result.Advice = append([]string{finding.String()}, t.result.Advice...)
			return
		// The request went to this very rule or to a less specific one, which may not be what the user meant.
		case used == r || len(used.Path) < len(strings.TrimSuffix(start, "/")) || used.IsDefault:
			t.result.AddDoubt(finding)
			return
		}
	}
}

// checkHTTPProxyEnv warns if the client's http_proxy variables send the request to a proxy. It leaves the verdict
// alone, because not all programs read these variables.
func (t *trace) checkHTTPProxyEnv() {
	r := t.result
	u := t.to.URL
	pod := t.from.Pod
	if u == nil || r.Verdict != explain.Delivered {
		return
	}

	where := "the pod"
	var proxy *url.URL
	if pod != nil {
		settings := httpproxy.Config{HTTPProxy: pod.HTTPProxy, HTTPSProxy: pod.HTTPSProxy, NoProxy: pod.NoProxy}
		proxy, _ = settings.ProxyFunc()(u) // nil also for a value that is no URL
	} else {
		where = "this shell"
		usesLocalShell := t.from.Name == explain.FromLAN || t.from.Kind == explain.FromNode
		if t.FromManifests || !usesLocalShell || !t.LANClient.UsesHTTPProxy(u) {
			return
		}
	}

	isClusterInternal := r.FrontendKind == model.ClusterIP.String() || (r.FrontendKind == "" && r.HTTP == nil &&
		slices.ContainsFunc(r.Backends, func(c explain.Backend) bool { return c.Pod != "" }))
	switch {
	case proxy != nil && isClusterInternal:
		r.Target.HTTPProxy = &url.URL{Scheme: proxy.Scheme, Host: proxy.Host}
		r.AddDoubt(r.Target.HTTPProxyFinding())
	case proxy != nil || pod == nil:
		r.NotChecked.Add(model.UncheckedDetour.Findingf("whether the client uses http_proxy of %s, which sends its "+
			"request to a proxy: if so, add %s to no_proxy", where, u.Hostname()))
	}
}

// followRedirects follows the proxy's own redirects while they stay in the cluster. It traces each new URL separately,
// and copies the outcome of the last one into the result.
func (t *trace) followRedirects(w explain.World, q explain.Query) {
	r := t.result
	last := t
	if r.Target.RedirectURL == nil {
		return
	}

	// chain holds the URLs visited so far. Normalize the first one, so that a redirect back to it compares as equal.
	chain := []string{cmp.Or(explain.ResolveRedirect(t.to.URL, t.to.URL.String()), t.to.URL).String()}
	for last.result.Verdict == explain.Delivered && last.result.Target.RedirectURL != nil {
		to := last.result.Target.RedirectURL
		previous := last.result.Target
		loops := slices.Contains(chain, to.String())
		chain = append(chain, to.String())
		r.Redirects = redact.Texts(chain[1:])
		if loops || explain.TooManyRedirects(chain) {
			t.failRedirectLoop(chain, last)
			return
		}
		if to.Hostname() != previous.URL.Hostname() && !t.hasRulesForHost(to.Hostname()) {
			r.Uncheckedf("whether %s answers, to which the client is redirected", to)
			return
		}

		q.To = previous.RedirectDestination(to)
		next, err := runStages(w, q)
		if err != nil {
			r.Uncheckedf("the redirect to %s: %v", to, err)
			return
		}

		last = next
		// Finalize a trace that ends the chain. A bad certificate ends it too, because finalize then fails the request.
		if last.result.Target.RedirectURL == nil || last.certificateProblem.Text != "" {
			last.finalize()
		}
	}

	lastResult := last.result
	switch {
	case last == t:
	case lastResult.Fails():
		r.FailAfterRedirect(last.to.URL, *lastResult)
	default:
		r.Notef("after the redirect to %s: %s", last.to.URL, cmp.Or(lastResult.Reason, lastResult.ArrivalText()))
		r.NotChecked.Add(lastResult.NotChecked...)
		if lastResult.Doubt != "" && r.Doubt == "" {
			r.Doubt = lastResult.Doubt
			r.Advice = append(r.Advice, lastResult.Advice...)
			r.SetDiagnosis(lastResult.Diagnosis())
		}
		r.RecordMissingFact(lastResult.MissingFact)
	}
}

// failRedirectLoop fails the request because of a redirect loop. last is the trace that produced the final redirect of
// chain.
func (t *trace) failRedirectLoop(chain []string, last *trace) {
	finding := model.Finding{
		Text: fmt.Sprintf("%s redirects to %s, and also takes the requests for that URL", last.backendHop.Object,
			explain.ShortenURL(chain[len(chain)-1])),
		Fix: "let the redirect lead to a host or a path that another rule serves",
	}

	g := last.result.Gateway
	// The finding above describes a URL that redirects to itself. Two other kinds of loop need a different text.
	switch {
	case chain[len(chain)-1] != chain[len(chain)-2] && !explain.TooManyRedirects(chain):
		finding.Text = fmt.Sprintf("%s redirects back to %s", last.backendHop.Object, explain.ShortenURL(chain[len(chain)-1]))
		finding.Fix = "remove one of the redirects"
	case g != nil && last.to.UsesTLS():
		finding.Text = fmt.Sprintf("the redirect of %s is also attached to listener %s, to which it leads",
			g.Route, g.Listener)
		finding.Fix = "attach the redirect only to the listener for HTTP, with sectionName in its parentRefs"
	}

	t.result.Advice = nil
	t.result.FailRequest(explain.FaultRedirect, explain.RedirectLoopReason(chain), finding)
}

// hasRulesForHost reports whether an Ingress or a Gateway route names a host. Catch-all rules do not count, because a
// host that only they match usually belongs to a server outside the cluster.
func (t *trace) hasRulesForHost(host string) bool {
	_, parent, _ := strings.Cut(host, ".")
	matchesHost := func(r model.IngressRule) bool { return r.Host == host || r.Host == "*."+parent }
	for ing := range t.Snapshot.Ingresses() {
		if slices.ContainsFunc(ing.Rules, matchesHost) {
			return true
		}
	}
	return t.hasGatewayRouteForHost(host)
}

// hasGatewayRouteForHost reports whether any Gateway API route has host among its hostnames.
func (t *trace) hasGatewayRouteForHost(host string) bool {
	for r := range t.Snapshot.GatewayAPI.Routes.Values() {
		if cause.RouteHasHost(r, host) {
			return true
		}
	}
	return false
}

// finalize completes the result. An invalid certificate fails the request only if nothing else does, because other
// failures also affect clients that skip certificate verification.
func (t *trace) finalize() {
	r := t.result
	finding := t.certificateProblem
	switch {
	case finding.Text == "":
	case r.Fails():
		r.Notef("%s", explain.CertificateReason(t.to.Host(), finding))
	default:
		if r.Doubt != "" {
			r.Notef("%s", r.Doubt)
		}
		r.FailRequest(explain.FaultCertificate, explain.CertificateReason(t.to.Host(), finding), finding)
	}
	r.Finalize()
}
