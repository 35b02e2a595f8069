package cause

import (
	"net/url"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
)

// DiagnoseSignInLoop reports a rule that redirects clients to a sign-in page which in turn redirects to itself. The
// failure is not certain, because the auth-url server may allow everybody to see that page.
func DiagnoseSignInLoop(plan *route.Plan, rule *table.Rule, requestURL *url.URL) (finding model.Finding) {
	page := signInPage(rule, requestURL)
	if page == nil {
		return finding
	}

	// There is no loop if the proxy answers the sign-in URL without a backend, or does not serve that URL's host.
	match := plan.Explain(page.Hostname(), page.EscapedPath(), explain.UsesTLS(page))
	if match.DirectResponse || (match.Host == "" && page.Hostname() != requestURL.Hostname()) {
		return finding
	}

	if next := signInPage(match.Rule, page); next != nil && next.Host == page.Host && next.Path == page.Path {
		finding = model.RedirectLoop.Findingf(
			"auth-signin leads to %s, which auth-url of %s protects too, so the proxy redirects "+
				"that page to itself", explain.ShortenURL(page.String()), match.Rule.Source)
		finding.Fix = "serve the sign-in page by an Ingress of its own, without auth-url and auth-signin"
	}
	return finding
}

// signInPage returns the auth-signin URL of a rule, without its query. It returns nil if the rule is nil or has none,
// or if the URL uses variables other than the host and the scheme.
func signInPage(rule *table.Rule, requestURL *url.URL) *url.URL {
	if rule == nil || rule.Policy == nil || rule.Policy.Access == nil || rule.Policy.Access.External == nil {
		return nil
	}

	values := strings.NewReplacer("${host}", requestURL.Hostname(), "${http_host}",
		requestURL.Host, "${best_http_host}", requestURL.Host,
		"${scheme}", requestURL.Scheme, "${pass_access_scheme}", requestURL.Scheme)
	page, _, _ := strings.Cut(values.Replace(rule.Policy.Access.External.SignInURL.String()), "?")
	if strings.Contains(page, "${") {
		return nil
	}
	return explain.ResolveRedirect(requestURL, page)
}
