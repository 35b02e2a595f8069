//go:build linux

package nginx

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
)

// difference is the first cell of a row on the page of differences.
type difference string

const (
	normalPath         difference = "dots in paths"
	escapedSlash       difference = "escaped slashes"
	preflightLength    difference = "CORS preflight responses"
	vary               difference = "`Vary`"
	accel              difference = "`X-Accel-*`"
	proxyProtocol      difference = "the PROXY protocol"
	trustedHeaders     difference = "headers that backends trust"
	ownPages           difference = "built-in error pages"
	hopByHop           difference = "`Proxy-Authorization`"
	errorPages         difference = "error pages and mirrors"
	oldHTTP            difference = "HTTP/1.0"
	unreadProtection   difference = "invalid access control"
	unsupported        difference = "unsupported settings"
	moreHSTS           difference = "`Strict-Transport-Security`"
	rootHeaders        difference = "the redirect of `app-root`"
	emptyBody          difference = "empty bodies"
	authPath           difference = "`auth-url` without a path"
	sessionCookies     difference = "session cookies"
	beginnings         difference = "protected paths of the type `ImplementationSpecific`"
	sameAge            difference = "Ingresses of the same age"
	oddPath            difference = "backslashes and control characters"
	attemptsAtOne      difference = "retries"
	loggedUpstream     difference = "access log entries for 404"
	defaultCertificate difference = "the self-signed certificate"
	failsThere         difference = "settings that fail in ingress-nginx"
	malformedLines     difference = "malformed lines of a response"
	aliases            difference = "aliases"
	rulePaths          difference = "unusual paths of rules"
	statusPaths        difference = "`/nginx_status` and `/healthz`"
	refusedValue       difference = "values that validation refuses"
	malformedOrigin    difference = "a malformed `cors-allow-origin`"
	plainWithMTLS      difference = "plain HTTP to a host that requires client certificates"
)

var page = sync.OnceValue(func() string {
	return string(must(os.ReadFile("../../../docs/reference/ingress/differences.md")))
})

// undocumented says why users could not know a difference; empty if they can.
func (d difference) undocumented(minato *side, r request) string {
	row := "\n| " + string(d) + " |"
	_, reported, _ := strings.Cut(page(), "\n## Differences that migrate reports")
	switch {
	case !strings.Contains(page(), row):
		return fmt.Sprintf("the page of differences lacks %q", d)
	case strings.Contains(reported, row) && !minato.reportsDifference(r.host()):
		return fmt.Sprintf("no finding names the difference %q", d)
	}
	return ""
}

// reportsDifference reports whether the class, or an Ingress of a host, has a finding that ingress-nginx does not share.
func (s *side) reportsDifference(host string) bool {
	own := func(f model.Finding) bool { return !f.AlsoInReplaced }
	for i := range s.snapshot.Ingresses() {
		if slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool { return r.Host == host }) &&
			slices.ContainsFunc(slices.Concat(s.proxy.Plan().Findings(i.Name), i.TakenOverConfig.Findings), own) {
			return true
		}
	}
	return false
}

// protectsMore returns the difference by which another reading gives a request to another rule; empty if none does.
func (s *side) protectsMore(r request, got outcome) difference {
	_, name, target := r.parts()
	written, _, _ := strings.Cut(target, "?")
	path, h := must(table.ParsePath(written)), s.proxy.Plan().Port(route.IngressPort(false)).Host(name)
	rule := h.Rules.FirstMatch(path.Normalized, table.DefaultVariables)
	if path.HasUnsafeEscapes && got["status"] == "400" &&
		slices.ContainsFunc(path.Alternatives, func(p string) bool {
			return h.Rules.FirstMatch(p, table.DefaultVariables) != rule
		}) {
		return oddPath
	}
	if h.NativeVariant != nil {
		own := h.NativeVariant.Rules.FirstMatch(path.Normalized, table.DefaultVariables)
		if own != nil && (own.RestrictsAccess() || own.Policy.Snippet.MayReject()) && !own.SameLocation(rule) {
			return beginnings
		}
	}
	return ""
}

// everywhere returns the difference that explains a field in any case; empty if none does.
func everywhere(field string, nginx, minato outcome) difference {
	switch a, b := nginx[field], minato[field]; {
	case field == "header Strict-Transport-Security" && a == "" && (nginx["body"] == "" || nginx["pages request"] != ""):
		return moreHSTS
	case strings.HasPrefix(field, "header Access-Control-") && a == "" && nginx["status"] == "302" &&
		strings.HasSuffix(nginx["header Location"], ".test/docs/"):
		return rootHeaders
	case field == "header Content-Length" && nginx["status"] == "204":
		return preflightLength
	case strings.HasSuffix(field, " header Content-Length") && a == "" && b == "0":
		return emptyBody
	case strings.HasPrefix(field, "pages header X-") && a == "" && nginx["pages header X-Code"] != "",
		strings.HasPrefix(field, machineAddr+" header X-") && a == "" && nginx["body"] != machineAddr:
		return errorPages
	case strings.Replace(a, "HTTP/1.0", "HTTP/1.1", 1) == b && slices.Contains([]string{"pages", "theme", machineAddr},
		strings.TrimSuffix(field, " request")):
		return oldHTTP
	case strings.HasPrefix(a, "GET /_external-auth-") && b == "GET / HTTP/1.1":
		return authPath
	case field == "header Set-Cookie" && strings.Contains(a, "=SESSION;") && plainCookie(a) == plainCookie(b):
		return sessionCookies
	}
	return ""
}

// plainCookie writes a cookie in one form. An Expires stands for the only lifetime that the cases use.
func plainCookie(line string) string {
	c, _ := http.ParseSetCookie(strings.Replace(line, "Expires=DATE", "Max-Age=60", 1))
	return c.String()
}

// differences has the causes by the names of fields of an outcome. A name may be a pattern for path.Match.
type differences map[string]difference

// allow returns why a field may differ, and records the patterns that say so.
func (d differences) allow(field string, seen map[string]bool) (cause difference) {
	for _, pattern := range slices.Sorted(maps.Keys(d)) {
		if matches, _ := path.Match(pattern, field); matches {
			seen[pattern], cause = true, d[pattern]
		}
	}
	return cause
}

func (d differences) gone(title string, seen map[string]bool) (problems []string) {
	for _, pattern := range slices.Sorted(maps.Keys(d)) {
		if !seen[pattern] {
			problems = append(problems, fmt.Sprintf("%s: the declared difference in %s is gone", title, pattern))
		}
	}
	return problems
}
