package proxy

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"minato/test/kit/poll"
)

// The tests in this file imitate the HTTPRoutes of Flagger, and of the Gateway API plugin of Argo Rollouts. Neither
// tool runs.

// weighted is a backendRef with all the fields that the tools write, and optional further ones.
func weighted(service string, weight int, more ...string) string {
	return fmt.Sprintf(`{group: "", kind: Service, name: %s, port: 80, weight: %d, %s}`, service, weight,
		strings.Join(more, ", "))
}

// prefixRule is a rule for a path prefix. headers is the content of its list of header matches.
func prefixRule(prefix, headers string, backends ...string) string {
	return fmt.Sprintf("{matches: [{path: {type: PathPrefix, value: %s}, headers: [%s]}], backendRefs: [%s]},", prefix,
		headers, strings.Join(backends, ", "))
}

// namedServices returns Services that answer with their names.
func namedServices(t *testing.T, names ...string) []string {
	var services []string
	for _, name := range names {
		services = append(services, serviceAt(name, saying(t, name)))
	}
	return services
}

// wantOnly checks that all of 20 requests get the same body.
func (s *site) wantOnly(want, url string, headers ...string) {
	s.t.Helper()
	for range 20 {
		if _, got := s.send(http.MethodGet, url, headers...); got != want {
			s.t.Errorf("%s %q: got %q, want %q", url, headers, got, want)
			return
		}
	}
}

func TestTwoRolloutsShareAnHTTPRoute(t *testing.T) {
	// A setHeaderRoute step appends a named rule, whose backend has no weight.
	const headerRoute = `{name: testers, backendRefs: [{group: "", kind: Service, name: web-canary, port: 80}],
  matches: [{path: {type: PathPrefix, value: /}, headers: [{type: RegularExpression, name: X-User, value: 'qa-.*'}]}]}`
	rules := prefixRule("/", "", weighted("web", 100), weighted("web-canary", 0)) +
		prefixRule("/api", "", weighted("api", 0), weighted("api-canary", 100)) + headerRoute
	s := startRoutes(t, rules, namedServices(t, "web", "web-canary", "api", "api-canary")...)

	s.wantOnly("web", "http://shop.test/")
	s.wantOnly("api-canary", "http://shop.test/api")
	s.wantOnly("web-canary", "http://shop.test/", "X-User: qa-7")
	s.wantOnly("api-canary", "http://shop.test/api", "X-User: qa-7")
}

func TestACanaryOfAnHTTPRouteNeedsPodsOnlyIfItHasAWeight(t *testing.T) {
	rules := prefixRule("/idle", "", weighted("web-primary", 100), weighted("web-canary", 0)) +
		prefixRule("/active", "", weighted("web-primary", 0), weighted("web-canary", 100))
	s := startRoutes(t, rules, serviceAt("web-primary", saying(t, "web-primary")), serviceAt("web-canary"))

	s.wantOnly("web-primary", "http://shop.test/idle")
	begins(t, "a canary without pods", s.get("http://shop.test/active"), "503")
}

func TestFlaggerRunsAnABTestOnAnHTTPRoute(t *testing.T) {
	rules := prefixRule("/", "{type: Exact, name: x-insider, value: 'yes'}",
		weighted("web-primary", 0), weighted("web-canary", 100)) + prefixRule("/", "", weighted("web-primary", 100))
	s := startRoutes(t, rules, namedServices(t, "web-primary", "web-canary")...)

	s.wantOnly("web-canary", "http://shop.test/", "X-Insider: yes")
	s.wantOnly("web-primary", "http://shop.test/", "X-Insider: no")
}

func TestFlaggerKeepsASessionAtTheCanary(t *testing.T) {
	const sticky = "release=abcdef; Max-Age=86400"
	setCookie := filterOf("ResponseHeaderModifier", "add: [{name: Set-Cookie, value: '"+sticky+"'}]")
	rules := prefixRule("/", "{type: RegularExpression, name: Cookie, value: '.*release.*abcdef.*'}",
		weighted("web-primary", 0), weighted("web-canary", 100)) +
		prefixRule("/", "", weighted("web-primary", 50), weighted("web-canary", 50, setCookie))
	canary := backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Set-Cookie", "cart=1")
		io.WriteString(w, "web-canary")
	})
	s := startRoutes(t, rules, serviceAt("web-primary", saying(t, "web-primary")), serviceAt("web-canary", canary))

	wantCookies := map[string][]string{"web-primary": nil, "web-canary": {"cart=1", sticky}}
	seen := map[string]bool{}
	for range 50 {
		response, service := s.send(http.MethodGet, "http://shop.test/")
		seen[service] = true
		if got := response.Header["Set-Cookie"]; !slices.Equal(got, wantCookies[service]) {
			t.Fatalf("%s sets the cookies %q, want %q", service, got, wantCookies[service])
		}
	}
	if len(seen) != 2 {
		t.Errorf("the requests are answered by %v, want both versions", seen)
	}
	s.wantOnly("web-canary", "http://shop.test/", "Cookie: cart=1; release=abcdef")
}

func TestFlaggerMirrorsToACanaryWithoutAWeight(t *testing.T) {
	var copies atomic.Int32
	canary := backend(t, func(w http.ResponseWriter, _ *http.Request) {
		copies.Add(1)
		w.WriteHeader(http.StatusInternalServerError)
	})
	mirror := filterOf("RequestMirror", `backendRef: {group: "", kind: Service, name: web-canary, port: 80}`)
	rule := fmt.Sprintf("{%s, backendRefs: [%s, %s]}", mirror, weighted("web-primary", 100), weighted("web-canary", 0))
	s := startRoutes(t, rule, serviceAt("web-primary", saying(t, "web-primary")), serviceAt("web-canary", canary))

	s.wantOnly("web-primary", "http://shop.test/")
	poll.Until(t, "a copy of each request", func() bool { return copies.Load() == 20 })
}
