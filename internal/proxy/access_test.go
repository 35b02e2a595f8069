package proxy

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"minato/internal/model"
)

func TestAccess(t *testing.T) {
	here := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	elsewhere := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	basic := &model.BasicAuth{Realm: "Staff", Passwords: model.HidePasswords(func(_ context.Context, l model.Login) bool {
		return l.User == "ada" && l.Password == "secret"
	})}
	for name, c := range map[string]struct {
		access   model.AccessControl
		password string
		want     int
	}{
		"an allowed address":          {model.AccessControl{Allow: here}, "", 200},
		"another address":             {model.AccessControl{Allow: elsewhere}, "", 403},
		"a denied address":            {model.AccessControl{Allow: here, Deny: here}, "", 403},
		"the password":                {model.AccessControl{Basic: basic}, "secret", 200},
		"a wrong password":            {model.AccessControl{Basic: basic}, "secrets", 401},
		"no password":                 {model.AccessControl{Basic: basic}, "", 401},
		"a Secret that was not read":  {model.AccessControl{Basic: &model.BasicAuth{}}, "secret", 401},
		"both are needed":             {model.AccessControl{Allow: elsewhere, Basic: basic}, "secret", 403},
		"one is enough: the password": {model.AccessControl{Allow: elsewhere, Basic: basic, SatisfyAny: true}, "secret", 200},
		"one is enough: the address":  {model.AccessControl{Allow: here, Basic: basic, SatisfyAny: true}, "", 200},
		"one is enough, but none is":  {model.AccessControl{Allow: elsewhere, Basic: basic, SatisfyAny: true}, "", 401},
	} {
		w := policy(t, model.RoutePolicy{Access: &c.access})
		req := httptest.NewRequest(http.MethodGet, "http://x/", nil)
		if c.password != "" {
			req.SetBasicAuth("ada", c.password)
		}
		res, body := w.send(http.MethodGet, "http://x/", "Authorization: "+req.Header.Get("Authorization"))
		if res.StatusCode != c.want || strings.Contains(body, "Authorization=Basic") && c.access.Basic != nil {
			t.Errorf("%s: %d %s, want %d", name, res.StatusCode, body, c.want)
		}
		asked := res.Header.Get("Www-Authenticate")
		if c.want == 401 && c.access.Basic == basic && asked != `Basic realm="Staff"` {
			t.Errorf("%s: the browser is asked %q", name, asked)
		}
		w.stop()
	}
}

// TestExternalAuth has the server for authentication as another path of the same host, as oauth2-proxy is mostly used.
func TestExternalAuth(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", echo(t))
	var asked atomic.Pointer[http.Request]
	auth := w.serve("auth", backend(t, func(w http.ResponseWriter, r *http.Request) {
		asked.Store(r)
		w.Header().Set("Set-Cookie", "seen=1")
		switch r.Header.Get("Cookie") {
		case "user=ada":
			w.Header().Set("X-Test-User", "ada")
		case "user=eve":
			w.WriteHeader(http.StatusForbidden)
		case "broken=1":
			w.WriteHeader(http.StatusNotFound)
		default:
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	w.change(auth, func(i *model.Ingress) {
		i.Rules = []model.IngressRule{{Host: "x",
			Paths: []model.IngressPath{{Path: "/auth", Backend: i.Rules[0].Paths[0].Backend}}}}
	})
	e := &model.ExternalAuth{Path: literal("/auth/check"), ResponseHeaders: []string{"x-test-user"},
		RequestHeaders: []model.Header{{Name: "X-Forwarded-Host", Value: model.Template{{Variable: "http_host"}}}}}
	i = w.change(i, func(i *model.Ingress) {
		i.EditPolicy().Access = &model.AccessControl{External: e}
		i.EditPolicy().RequestHeaders = []model.Header{{Name: "X-Test-Token",
			Value: model.Template{{Variable: "upstream_http_x_test_user"}}}}
	})
	for cookie, want := range map[string]string{
		"user=ada": "200 /a host=x X-Test-Token=ada X-Test-User=ada", "user=eve": "403", "broken=1": "500", "": "401",
	} {
		res, body := w.send(http.MethodGet, "http://x/a", "Cookie: "+cookie, "X-Test-User: forged",
			"X_Original_Uri: /public", "X-Forwarded-Uri: /public")
		if got := fmt.Sprintf("%d %s", res.StatusCode, body); !strings.HasPrefix(got, want) {
			t.Errorf("%q: %s, want %s", cookie, got, want)
		}
	}
	if r := asked.Load(); r.URL.Path != "/auth/check" || r.Header.Get("X-Original-Url") != "http://x/a" ||
		r.Header.Get("X-Forwarded-Host") != "x" || strings.Contains(fmt.Sprint(r.Header), "/public") {
		t.Errorf("the server was asked %s with %v", r.URL, r.Header)
	}
	w.change(i, func(i *model.Ingress) {
		signIn := *e
		signIn.SignInURL = model.Template{{Literal: "https://login?rd="}, {Variable: "escaped_request_uri"}}
		i.EditPolicy().Access = &model.AccessControl{External: &signIn}
	})
	res, _ := w.send(http.MethodGet, "http://x/a?b=c")
	if to := res.Header.Get("Location"); res.StatusCode != 302 || to != "https://login?rd=%2Fa%3Fb%3Dc" {
		t.Errorf("to sign in: %d %s", res.StatusCode, to)
	}
	for _, always := range []bool{false, true} {
		e := *e
		e.AlwaysSetCookie = always
		w.change(i, func(i *model.Ingress) { i.EditPolicy().Access = &model.AccessControl{External: &e} })
		for cookie, want := range map[string]bool{"user=ada": true, "user=eve": always} {
			res, _ := w.send(http.MethodGet, "http://x/a", "Cookie: "+cookie)
			if got := res.Header.Get("Set-Cookie") == "seen=1"; got != want {
				t.Errorf("%s, always %t: status %d with the cookie of the server: %t", cookie, always, res.StatusCode, got)
			}
		}
	}
}

// TestAuthenticationIsForThePathOfTheBackend: a server that sees "/public/../admin" could let in a request for "/admin".
func TestAuthenticationIsForThePathOfTheBackend(t *testing.T) {
	var asked atomic.Pointer[http.Request]
	server := backend(t, func(_ http.ResponseWriter, r *http.Request) { asked.Store(r) })
	w := start(t, nil)
	w.edit(func(e *model.Editor) { e.SetService(newService("auth", server)) })
	i := w.serve("x", sayingPath(t, ""))
	w.change(i, func(i *model.Ingress) {
		i.EditPolicy().Access = &model.AccessControl{External: &model.ExternalAuth{Host: "auth.default.svc",
			Path: literal("/")}}
	})
	for _, c := range pathsForBackends {
		asked.Store(&http.Request{})
		_, got, _ := strings.Cut(answersTo(t, w.plain, "GET "+strings.ReplaceAll(c.sent, "HOST", "x")+
			" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"), "\r\n\r\n")
		about := asked.Load().Header.Get("X-Original-Uri")
		if about != got && !strings.HasPrefix(got, "400") {
			t.Errorf("%s: the backend gets %s, and the server for authentication is asked for %q", c.sent, got, about)
		}
	}
}

func TestServicesHaveTheDomainOfTheCluster(t *testing.T) {
	const domain = "K8s.example."
	w := start(t, func(c *Config) { c.ClusterDomain = domain })
	w.edit(func(e *model.Editor) { e.SetService(newService("auth", saying(t, ""))) })
	w.change(w.serve("x", saying(t, "app")), func(i *model.Ingress) {
		*i.EditPolicy() = annotated(t, map[string]string{"auth-url": "http://auth.default.svc.k8s.example/"})
	})
	if got := w.get("http://x/"); got != "200 app" {
		t.Error(got)
	}
}

// TestResponsesAreSentAtTheirRate: the first second's bytes and those of ResponseRateAfter are sent at once.
func TestResponsesAreSentAtTheirRate(t *testing.T) {
	body := strings.Repeat("a", 150_000)
	w := start(t, nil)
	i := w.serve("x", saying(t, body))
	for _, c := range []struct {
		rate, after int
		least       time.Duration
	}{{100_000, 0, 500 * time.Millisecond}, {100_000, 30_000, 200 * time.Millisecond}, {1, len(body), 0}} {
		w.change(i, func(i *model.Ingress) {
			policy := i.EditPolicy()
			policy.ResponseRate, policy.ResponseRateAfter = c.rate, c.after
		})
		start := time.Now()
		if got := w.get("http://x/"); got != "200 "+body {
			t.Errorf("%+v: the body is another one, of %d bytes", c, len(got))
		}
		if took := time.Since(start); took < c.least {
			t.Errorf("%+v: it took only %s", c, took)
		}
	}
}

func TestAClientThatSendsTooMuchIsRefused(t *testing.T) {
	w := policy(t, model.RoutePolicy{Limits: &model.RateLimits{PerMinute: 1}})
	if got := w.get("http://x/"); !strings.HasPrefix(got, "200") {
		t.Error(got)
	}
	if got := w.get("http://x/"); !strings.HasPrefix(got, "503") {
		t.Error(got)
	}
}

// Authelia reads the password from this header, so that Authorization stays free for the application.
func TestOnlyTheServerForAuthenticationGetsProxyAuthorization(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header["Proxy-Authorization"])
	}))
	w.serve("auth", backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Proxy-Authorization") != "secret" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	w.change(i, func(i *model.Ingress) {
		i.EditPolicy().Access = &model.AccessControl{External: &model.ExternalAuth{Host: "auth.default.svc",
			Path: literal("/")}}
	})
	if res, body := w.send(http.MethodGet, "http://x/", "Proxy-Authorization: secret"); body != "[]" {
		t.Errorf("%d %s", res.StatusCode, body)
	}
	twice := "GET / HTTP/1.1\r\nHost: x\r\nProxy-Authorization: secret\r\nProxy-Authorization: other\r\n\r\n"
	if got := statuses(t, w.plain, twice); got != "400" {
		t.Errorf("with two passwords: %s", got)
	}
}
