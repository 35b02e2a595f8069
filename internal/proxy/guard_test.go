package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"minato/test/kit/poll"
)

const (
	stripPrefix = "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}},"
	onlyOffice  = "allowlist-source-range: 192.0.2.0/24"
)

// ingressWith is an Ingress for a path of the host x, with the backend app. annotations lack their prefix.
func ingressWith(name, path string, annotations ...string) string {
	for i := range annotations {
		annotations[i] = "nginx.ingress.kubernetes.io/" + annotations[i]
	}
	return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s}},
  spec: {ingressClassName: minato, rules: [{host: x, http: {paths: [
    {path: '%s', pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
`, name, strings.Join(annotations, ", "), path)
}

func startIngresses(t *testing.T, documents ...string) *site {
	t.Helper()
	s := startSite(t, nil)
	class := "---\n{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, " +
		"spec: {controller: minato.io/ingress}}\n"
	s.apply(append(documents, class)...)
	poll.Until(t, "listening", s.Listening)
	return s
}

func TestARuleRewritesOnlyTheReadingThatItMatches(t *testing.T) {
	rules := ruleWith("/api", stripPrefix+protectedBy("rate")) + ruleWith("/api/admin", protectedBy("office"))
	others := configMap("rate", "limit-rps: '1000'") + configMap("office", onlyOffice) +
		serviceAt("app", sayingPath(t, ""))

	s := startRoutes(t, rules, others)
	begins(t, "the statuses", s.statuses("/api/admin/users /api%2Fx/admin/users /api%2Fitems%2F7 /api/admin;x%2Fy/users"),
		"403 400 400 403")
	if _, got := s.send(http.MethodGet, "http://x/api/items%2F7"); got != "/items%2F7" {
		t.Errorf("the backend gets %s", got)
	}
	s.stop()

	// A rule that matches the path as it was sent serves it unchanged.
	s = startRoutes(t, rules+to("app"), others)
	if _, got := s.send(http.MethodGet, "http://x/api%2Fx/admin/users"); got != "/api%2Fx/admin/users" {
		t.Errorf("beside a rule for /, the backend gets %s", got)
	}
}

func TestEverySpellingCountsAgainstTheLimitsOfAllItsRules(t *testing.T) {
	app := serviceAt("app", saying(t, "app"))
	const fiveRequests = "limit-rpm: '1', limit-burst-multiplier: '4'"
	for kind, start := range map[string]func() *site{
		"a route": func() *site {
			return startRoutes(t, ruleWith("/login", protectedBy("login"))+ruleWith("/", protectedBy("all")), app,
				configMap("login", twoRequests+", proxy-body-size: '1'"), configMap("all", fiveRequests))
		},
		"an Ingress": func() *site {
			return startIngresses(t, app, ingressWith("all", "/", strings.Split(fiveRequests, ", ")...),
				ingressWith("login", "/login", append(strings.Split(twoRequests, ", "), "proxy-body-size: '1'")...))
		},
	} {
		s := start()
		begins(t, kind+": the size of /login", s.postChunked("/login;x", "12"), "413")

		// The first request above and the next one use up /login, and the first four here use up the rule for /.
		got := s.statuses("/login;jsessionid=1 /login%2F /login /other /other /other")
		if want := "200 429 429 200 200 429"; strings.ReplaceAll(got, "503", "429") != want {
			t.Errorf("%s: got %s, want %s", kind, got, want)
		}
		s.stop()
	}
}

func TestAnExpressionDoesNotOpenTheRuleThatItHides(t *testing.T) {
	app := serviceAt("app", saying(t, "app"))
	expression := func(path string) string {
		return "{matches: [{path: {type: RegularExpression, value: '" + path + "'}}], " + refs("app") + "},"
	}
	const paths = "/api /api/users /api;x/users /api/health /other"

	s := startRoutes(t, expression("/(.*)")+expression("/api/health.*")+ruleWith("/api", protectedBy("office")), app,
		configMap("office", onlyOffice))
	begins(t, "a route", s.statuses(paths), "403 403 403 200 200")
	s.stop()

	s = startIngresses(t, app, ingressWith("all", "/(.*)", "use-regex: 'true'"), ingressWith("health", "/api/health"),
		ingressWith("api", "/api", onlyOffice))
	begins(t, "an Ingress", s.statuses(paths), "403 403 403 200 200")
}

func TestAHiddenRuleWithAMissingServiceStopsNoRequests(t *testing.T) {
	rules := "{matches: [{path: {type: RegularExpression, value: '/.*'}}], " + refs("app") + "}," +
		"{matches: [{path: {value: /broken}}], " + refs("missing") + "}," +
		"{matches: [{path: {value: /blocked}}]}," + ruleWith("/closed", protectedBy("missing"))
	s := startRoutes(t, rules, serviceAt("app", saying(t, "app")))
	begins(t, "the statuses", s.statuses("/broken /blocked /closed"), "200 500 500")
}

func TestTheLoginOfAHiddenRuleReplacesTheClientsHeaders(t *testing.T) {
	auth := backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cookie") != "session=ok" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		w.Header().Set("X-User", "ada")
		w.Header().Set("Set-Cookie", "session=renewed")
	})
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%q %q", r.Header.Values("X-User"), r.Header.Get("Authorization"))
	})
	login := "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}, " +
		"http: {allowedHeaders: [Cookie], allowedResponseHeaders: [X-User]}}},"
	rules := "{matches: [{path: {type: RegularExpression, value: '/.*'}}], " + refs("app") + "}," +
		ruleWith("/api", login+protectedBy("c"))
	s := startRoutes(t, rules, usersSecret, configMap("c", needsPassword), serviceAt("app", app), serviceAt("auth", auth))

	password := basicHeader("ada:secret")
	begins(t, "without a password", s.statuses("/api", "Cookie: session=ok"), "401")
	begins(t, "without a session", s.statuses("/api", password), "401")

	res, got := s.send(http.MethodGet, "http://x/api", password, "Cookie: session=ok", "X-User: root")
	if got != `["ada"] ""` || res.Header.Get("Set-Cookie") != "session=renewed" {
		t.Errorf("the backend gets %s, and the client the cookie %q", got, res.Header.Get("Set-Cookie"))
	}
}

func TestEachRuleAsksItsOwnQuestionAndKeepsItsOwnAnswer(t *testing.T) {
	auth := backend(t, func(w http.ResponseWriter, r *http.Request) {
		question, _, _ := strings.Cut(r.URL.Path[1:], "/")
		w.Header().Set("Set-Cookie", question+"=1")
		switch {
		case r.Header.Get("X-Role") == "admin":
			w.WriteHeader(http.StatusForbidden)
		case question == "who":
			w.Header().Set("X-User", "ada")
		}
	})
	app := backend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Values("X-User")) })
	asking := func(role, path string) string {
		return "{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Role, value: " + role + "}]}}," +
			"{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}, " +
			"http: {path: " + path + ", allowedHeaders: [X-Role]}}},"
	}
	s := startRoutes(t, ruleWith("/", asking("user", "/who"))+ruleWith("/beta", asking("user", "/gate"))+
		ruleWith("/admin", asking("admin", "/who")), serviceAt("app", app), serviceAt("auth", auth))

	begins(t, "another role", s.statuses("/other /admin /admin;x/users /admin%2Fusers"), "200 403 403 403")

	res, got := s.send(http.MethodGet, "http://x/beta;x", "X-User: root")
	if cookies := fmt.Sprint(res.Header.Values("Set-Cookie")); got != "[ada]" || cookies != "[who=1 gate=1]" {
		t.Errorf("the backend gets the user %s, and the client the cookies %s", got, cookies)
	}
}

// echoingQuery starts an auth server that admits everybody, and returns its query's parameters as headers. It
// replaces COUNT with a new number each time.
func echoingQuery(t *testing.T) string {
	var count atomic.Int32
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		for name, values := range r.URL.Query() {
			w.Header().Set(name, strings.ReplaceAll(values[0], "COUNT", fmt.Sprint(count.Add(1))))
		}
	})
}

func TestTheBackendGetsTheHeadersOfEveryLoginOrNoRequest(t *testing.T) {
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header.Values("X-User"), r.Header.Values("Authorization"))
	})
	login := func(answer, more string) []string {
		return []string{"auth-url: 'http://auth.default.svc.cluster.local/?" + answer + "'", more}
	}
	role := func(name string) string {
		return "nginx.ingress.kubernetes.io/configuration-snippet: 'set $role " + name + ";'"
	}
	const (
		listsUser   = "auth-response-headers: X-User"
		snippetUser = "configuration-snippet: 'auth_request_set $u $upstream_http_x_name; proxy_set_header X-User $u;'"
	)

	for name, c := range map[string]struct {
		serving, hidden []string
		want            string
	}{
		"a snippet of the hidden rule": {nil, login("X-Name=ada", snippetUser), "[ada] ["},
		"a snippet beside the same login": {login("X-Name=ada", "enable-cors: 'false'"), login("X-Name=ada", snippetUser),
			"[ada] ["},
		"a token beside a password": {[]string{"auth-type: basic", "auth-secret: users"},
			login("Authorization=token", "auth-response-headers: 'Authorization,X-User'"), "[] [token]"},
		"the same login with a limit": {login("X-User=COUNT", listsUser),
			append(login("X-User=COUNT", listsUser), "limit-rps: '100'"), "[1] ["},
		"a login that the client may skip": {login("X-User=ada", listsUser),
			append(login("a=b", listsUser), "satisfy: any", "allowlist-source-range: 0.0.0.0/0"), "[ada] ["},
		"a question about the Ingress": {login("X-User=$ingress_name", listsUser),
			login("X-User=$ingress_name", listsUser), "400 "},
		"a question with a snippet's variable": {login("X-User=$role", listsUser+", "+role("user")),
			login("X-User=$role", listsUser+", "+role("admin")), "400 "},
		"the same value in both snippets": {login("X-User=${role}COUNT", listsUser+", "+role("user")),
			login("X-User=${role}COUNT", listsUser+", "+role("user")), "[user1] ["},
		"a question about the namespace": {login("X-User=${namespace}COUNT", listsUser),
			login("X-User=${namespace}COUNT", listsUser), "[default1] ["},
		"two logins that agree":    {login("X-User=ada", listsUser), login("X-Name=ada", snippetUser), "[ada] ["},
		"two logins that disagree": {login("X-User=root", listsUser), login("X-User=guest", listsUser), "400 "},
		"one login without a user": {login("X-User=root", listsUser), login("a=b", listsUser), "400 "},
		"the other without a user": {login("a=b", listsUser), login("X-User=guest", listsUser), "400 "},
	} {
		s := startIngresses(t, usersSecret, serviceAt("app", app), serviceAt("auth", echoingQuery(t)),
			ingressWith("all", "/(.*)", append(c.serving, "use-regex: 'true'")...),
			ingressWith("api", "/api", c.hidden...))
		_, got := s.send(http.MethodGet, "http://x/api/x", "X-User: forged", basicHeader("ada:secret"))
		begins(t, name, got, c.want)
		s.stop()
	}
}

func TestASnippetDoesNotMakeARuleItsOwnGuard(t *testing.T) {
	app := backend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Values("X-User")) })
	s := startIngresses(t, serviceAt("app", app), serviceAt("auth", echoingQuery(t)),
		ingressWith("all", "/", "auth-url: 'http://auth.default.svc.cluster.local/?X-User=COUNT&path=$uri'",
			"auth-response-headers: X-User", "configuration-snippet: 'set $role user;'"))
	begins(t, "the statuses", s.statuses("/a /a%2Fb /a;x /a%5Cb"), "200 200 200 200")
}

func TestAClientNamesItselfOnlyIfEveryLoginAllowsThat(t *testing.T) {
	app := backend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Values("Remote-User")) })
	asking := func(path, allowed string) string {
		return "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}, " +
			"http: {path: " + path + ", allowedHeaders: [" + allowed + "]}}},"
	}
	s := startRoutes(t, ruleWith("/", asking("/a", "Remote-User"))+ruleWith("/admin", asking("/b", "Cookie")),
		serviceAt("app", app), serviceAt("auth", echoingQuery(t)))

	for path, want := range map[string]string{"/other": "[root]", "/admin": "[]", "/admin;x": "[]"} {
		if _, got := s.send(http.MethodGet, "http://x"+path, "Remote-User: root"); got != want {
			t.Errorf("%s: the backend gets %s, want %s", path, got, want)
		}
	}
}
