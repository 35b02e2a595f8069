package proxy

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// listenerAuth returns the filters of a listener, with one ExternalAuth for each "SERVICE, SETTINGS".
func listenerAuth(filters ...string) string {
	text := ", filters: {requests: ["
	for _, filter := range filters {
		service, settings, _ := strings.Cut(filter, ", ")
		text += "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: " + service + ", port: 80}, " +
			settings + "}},"
	}
	return text + "]}"
}

const oauth2Filter = "oauth2, http: {allowedHeaders: [Accept, Cookie], " +
	"allowedResponseHeaders: [X-Auth-Request-User, X-Auth-Request-Email, X-Auth-Request-Groups]}"

// mockOAuth2Proxy answers as oauth2-proxy does with the flags in docs/reference/gateway.md.
func mockOAuth2Proxy(w http.ResponseWriter, r *http.Request) {
	_, err := r.Cookie("_oauth2_proxy")
	loggedIn := err == nil
	switch path := r.URL.EscapedPath(); {
	case path == "/robots.txt", path == "/ping", path == "/ready", strings.HasPrefix(path, "/oauth2/static/"),
		path == "/oauth2/userinfo" && loggedIn:
		fmt.Fprint(w, "a page of oauth2-proxy")
	case path == "/oauth2/callback":
		http.SetCookie(w, &http.Cookie{Name: "_oauth2_proxy", Value: "session", Path: "/"})
		http.Redirect(w, r, r.URL.Query().Get("state"), http.StatusFound)
	case loggedIn:
		w.Header().Set("X-Auth-Request-User", "ada")
	case r.URL.Path == "/webhook": // --skip-auth-route=^/webhook$
		fmt.Fprint(w, "Authenticated")
	default:
		// The identity provider would send the client on to this address.
		http.Redirect(w, r, "http://x/oauth2/callback?code=1&state="+r.URL.EscapedPath(), http.StatusFound)
	}
}

func TestOAuth2ProxyProtectsAWholeListener(t *testing.T) {
	checkOAuth2Listener(t, backend(t, mockOAuth2Proxy), func(callback string) string { return callback })
}

// checkOAuth2Listener protects a listener with the oauth2-proxy at server. logIn follows a redirect to the identity
// provider, and returns the URL of the callback.
func checkOAuth2Listener(t *testing.T, server string, logIn func(location string) string) {
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "app %s %q %q", r.RequestURI, r.Header["X-Auth-Request-User"], r.Header["X-Auth-Request-Groups"])
	})
	s, target := startSite(t, nil), freeTarget(t)
	s.open(target, serviceAt("app", app), serviceAt("oauth2", server), routeTo("g", "HTTPRoute", "r", to("app")),
		gatewayAt("g", 80, target, plainListener+listenerAuth(oauth2Filter)))
	get := func(path, headers string) (status, head, body string) {
		head, body, _ = strings.Cut(s.raw("GET "+path+" HTTP/1.0\r\nHost: x\r\n"+headers+"\r\n"), "\r\n\r\n")
		return strings.Fields(head)[1], head, body
	}

	const forged = "X-Auth-Request-User: root\r\nX-Auth-Request-Groups: admins\r\n"
	for want, paths := range map[string]string{
		"403": "/webhook",
		"302": "/robots.txt /robots.txt?a /ping /ready /oauth2/static/css/all.min.css //robots.txt /a/../robots.txt " +
			"/a/%2e%2e/ping /./ping /oauth2/../robots.txt " +
			"/ /admin /oauth2/ /oauth2 /oauth2/start /robots.txt/../admin /ping/%2E%2E/admin /oauth2/../admin " +
			"/oauth2/static/../../admin /ping%2Fadmin /%2Fping /oauth2%2Fstatic/css/all.min.css /ping;a",
		"400": "/oauth2/..%2Fadmin /oauth2/static/%2e%2e%2f%2e%2e%2fadmin /admin%2F..%2Fping /ping/..;/admin /../ping",
	} {
		for path := range strings.FieldsSeq(paths) {
			if status, _, body := get(path, forged); status != want || strings.HasPrefix(body, "app") {
				t.Errorf("%s without a login: got %s %q, want %s", path, status, body, want)
			}
		}
	}

	// Log in as a browser would.
	var cookies string
	visit := func(url string) (location string) {
		status, head, _ := get(strings.TrimPrefix(url, "http://x"), cookies)
		for line := range strings.SplitSeq(head, "\r\n") {
			switch name, value, _ := strings.Cut(line, ": "); name {
			case "Location":
				location = value
			case "Set-Cookie":
				cookie, _, _ := strings.Cut(value, ";")
				cookies = "Cookie: " + cookie + "\r\n"
			}
		}
		begins(t, url, status, "302")
		return location
	}
	begins(t, "after the callback", visit(logIn(visit("/admin"))), "/admin")

	for path, want := range map[string]string{
		"/admin":         `200 app /admin ["ada"] []`,
		"/ping/../admin": `200 app /admin ["ada"] []`,
		"/robots.txt":    `200 app /robots.txt ["ada"] []`,
	} {
		status, _, body := get(path, cookies+forged+"Connection: X-Auth-Request-User\r\n")
		begins(t, path+" with a login", status+" "+body, want)
	}
}

func TestTheExternalAuthOfAListenerCombinesWithTheRules(t *testing.T) {
	// An auth server allows a request if its name is in the query, and names the user in a header of its own.
	server := func(name string) string {
		return serviceAt(name, backend(t, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			w.Header().Set("X-"+name, cmp.Or(string(body), "ada"))
			w.Header().Set("X-Unlisted", "a")
			w.Header().Set("Set-Cookie", name+"=1")
			switch {
			case r.URL.Query().Has("fail"):
				w.WriteHeader(http.StatusBadGateway)
			case !r.URL.Query().Has(name):
				http.Error(w, "denied by "+name, http.StatusUnauthorized)
			}
		}))
	}
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		h := r.Header
		fmt.Fprintf(w, "%s %s %s %s %s", h["X-A"], h["X-B"], h["X-Unlisted"], h["X_a"], body)
	})
	services := server("a") + server("b") + serviceAt("down") + serviceAt("app", app) +
		"---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: far}, data: {allowlist-source-range: 192.0.2.0/24}}\n" +
		"---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: small}, data: {proxy-body-size: '3'}}\n"

	const (
		a, b     = "a, http: {allowedResponseHeaders: [X-A]}", "b, http: {allowedResponseHeaders: [X-B]}"
		withBody = ", forwardBody: {maxSize: 4}"
	)
	ruleAuth := func(settings string) string {
		return "filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: b, port: 80}, " +
			"http: {allowedResponseHeaders: [X-B]}" + settings + "}}], "
	}
	protection := func(name string) string {
		return "filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: " + name + "}}], "
	}
	matchUser := func(name string) string { return "matches: [{headers: [{name: X-A, value: " + name + "}]}], " }

	s, target := startSite(t, nil), freeTarget(t)
	for _, c := range []struct{ name, listener, rule, query, want string }{
		{"allowed", listenerAuth(a), "", "a", "200 [a=1] [ada] [] [] [] text"},
		{"denied", listenerAuth(a), "", "b", "401 [a=1] denied by a"},
		{"denied without a route", listenerAuth(a), matchUser("nobody"), "", "401"},
		{"a route matches on the server's header", listenerAuth(a), matchUser("ada"), "a", "200"},
		{"but never on the client's", listenerAuth(a), matchUser("forged"), "a", "404 [a=1]"},
		{"two filters allow", listenerAuth(a, b), "", "a&b", "200 [a=1 b=1] [ada] [ada]"},
		{"the first denies", listenerAuth(a, b), "", "b", "401 [a=1] denied by a"},
		{"the second denies", listenerAuth(a, b), "", "a", "401 [b=1 a=1] denied by b"},
		{"listener and rule allow", listenerAuth(a), ruleAuth(""), "a&b", "200 [a=1 b=1] [ada] [ada]"},
		{"the listener denies", listenerAuth(a), ruleAuth(""), "b", "401 [a=1] denied by a"},
		{"the rule denies", listenerAuth(a), ruleAuth(""), "a", "401 [b=1 a=1] denied by b"},
		{"the rule's allowlist denies", listenerAuth(a), protection("far"), "a", "403"},
		{"a redirect", listenerAuth(a), "filters: [{type: RequestRedirect, requestRedirect: {}}], ", "", "401"},
		{"both get the body", listenerAuth(a + withBody), ruleAuth(withBody), "a&b", "200 [a=1 b=1] [text] [text] [] [] text"},
		{"only the listener gets it", listenerAuth(a + withBody), ruleAuth(""), "a&b", "200 [a=1 b=1] [text] [ada] [] [] text"},
		{"too large for the listener", listenerAuth(a + ", forwardBody: {maxSize: 3}"), "", "a", "413"},
		{"too large for the rule's server", listenerAuth(a + withBody), ruleAuth(", forwardBody: {maxSize: 3}"), "a&b", "413"},
		{"too large for the rule", listenerAuth(a + withBody), protection("small"), "a", "413"},
		{"the server lacks the first header", listenerAuth("a, http: {allowedResponseHeaders: [X-B, X-A]}"), "", "a", "403"},
		{"the server fails", listenerAuth(a), "", "a&fail", "500"},
		{"it has no endpoint", listenerAuth("down" + a[1:]), "", "a", "500"},
		{"it does not exist", listenerAuth("missing" + a[1:]), "", "a", "500"},
		{"an invalid filter, beside an open listener", listenerAuth("a, http: {}"), "", "a", "404"},
		{"the filter is removed", "", "", "", "200 [] [forged] [] [] [forged] text"},
	} {
		s.open(target, services, routeTo("g", "HTTPRoute", "r", "{"+c.rule+refs("app")+"}"),
			gatewayAt("g", 80, target, plainListener, plainListener+", hostname: x"+c.listener))

		// The body has no declared length, so that its limits apply to the bytes that were read.
		req, _ := http.NewRequest(http.MethodPost, "http://x/?"+c.query, io.MultiReader(strings.NewReader("text")))
		req.Header = http.Header{"X-A": {"forged"}, "X_a": {"forged"}}
		res, err := s.client(false, nil).Transport.RoundTrip(req)
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		body, _ := io.ReadAll(res.Body)
		res.Body.Close()
		begins(t, c.name, fmt.Sprintf("%d %s %s", res.StatusCode, res.Header["Set-Cookie"], body), c.want)
	}
}

func TestAListenerIsProtectedThroughoutAnUpdate(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	others := serviceAt("app", saying(t, "app")) + serviceAt("oauth2", backend(t, mockOAuth2Proxy)) +
		routeTo("g", "HTTPRoute", "r", to("app"))
	open := gatewayAt("g", 80, target, plainListener)
	protected := gatewayAt("g", 80, target, plainListener+listenerAuth(oauth2Filter))
	withdraw := func(gateway string) {
		if err := s.Withdraw(t.Context(), s.load(others, gateway)); err != nil {
			t.Fatal(err)
		}
	}

	s.open(target, others, open)
	withdraw(protected)
	begins(t, "before the filter is published", s.get("http://x/ping"), "500")
	s.apply(others, protected)
	withdraw(open)
	begins(t, "before its removal is published", s.get("http://x/webhook"), "403")
	s.apply(others, open)
	begins(t, "afterwards", s.get("http://x/ping"), "200 app")
}
