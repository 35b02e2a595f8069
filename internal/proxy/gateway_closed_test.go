package proxy

import (
	"net/http"
	"strings"
	"testing"
)

func TestAnInvalidListenerKeepsItsName(t *testing.T) {
	wide, _ := newCertificate(t, "*.x.test")
	s, target := startSite(t, nil), freeTarget(t)
	s.open(target, secretOf(t, "wide", wide), routeTo("g", "HTTPRoute", "r", to("a")), serviceAt("a", saying(t, "a")),
		gatewayAt("g", 443, target, httpsListener("*.x.test", "wide"), httpsListener("admin.x.test", "missing"),
			strings.Replace(httpsListener("mutual.x.test", "wide"), "tls: {", "tls: {options: {x.test/mode: mutual}, ", 1)))
	other := s.dialTLS(t, "other.x.test", nil, nil)
	begins(t, "the wide listener", askOver(other, "other.x.test"), "200 a")
	for _, name := range []string{"admin.x.test", "mutual.x.test"} {
		if err := s.dialTLS(t, name, nil, nil).Handshake(); !refused(err) {
			t.Errorf("%s: %v", name, err)
		}
		begins(t, name+" on another connection", askOver(other, name), "421")
	}
}

func TestTheCertificateWithTheNameComesBeforeAWildcard(t *testing.T) {
	wide, _ := newCertificate(t, "*.x.test")
	own, _ := newCertificate(t, "a.x.test")
	s, target := startSite(t, nil), freeTarget(t)
	s.open(target, secretOf(t, "wide", wide), secretOf(t, "own", own),
		gatewayAt("g", 443, target, httpsListener("", "wide", "own")))
	for name, want := range map[string]string{"a.x.test": "a.x.test", "b.x.test": "*.x.test"} {
		c := s.dialTLS(t, name, nil, nil)
		if err := c.Handshake(); err != nil {
			t.Fatal(err)
		}
		begins(t, name, c.ConnectionState().PeerCertificates[0].DNSNames[0], want)
	}
}

func TestNoSpellingGetsPastARuleThatFails(t *testing.T) {
	const login = "filters: [{type: ExtensionRef, extensionRef: {group: x.test, kind: Login, name: l}}], "
	regex := func(value, filters string) string {
		return "{matches: [{path: {type: RegularExpression, value: '" + value + "'}}], " + filters + refs("a") + "},"
	}
	loginAtBackend := "{matches: [{path: {type: RegularExpression, value: '/staff(?!/x).*'}}], " +
		"backendRefs: [{" + login + "name: a, port: 80}]},"
	rules := "{matches: [{path: {value: /admin}}], " + login + refs("a") + "}, {matches: [{path: {value: /metrics}}]}," +
		regex("^/users?(?!/public).*", login) + regex("/open(?!/x)", "") + loginAtBackend + to("a")

	s := startRoutes(t, rules, serviceAt("a", saying(t, "a")))
	for path, want := range map[string]int{"/admin/x": 500, "/admin;x/y": 500, "/admin%2Fy": 500, "/metrics;x": 500,
		"/user/1": 500, "/users": 500, "/staff/1": 500, "/open": 200, "/other": 200} {
		if res, _ := s.send(http.MethodGet, "http://x"+path); res.StatusCode != want {
			t.Errorf("%s: status %d, want %d", path, res.StatusCode, want)
		}
	}
}

func TestEveryAlternativeOfAnInvalidExpressionFailsClosed(t *testing.T) {
	const rule = "{matches: [{path: {type: RegularExpression, value: '/a|/b(?=x).*'}}], " +
		"filters: [{type: ExtensionRef, extensionRef: {group: x.test, kind: Login, name: l}}], "
	s := startRoutes(t, rule+refs("a")+"},"+to("a"), serviceAt("a", saying(t, "a")))
	for _, path := range []string{"/a", "/bx"} {
		if res, _ := s.send(http.MethodGet, "http://x"+path); res.StatusCode != http.StatusInternalServerError {
			t.Errorf("%s: status %d, want 500", path, res.StatusCode)
		}
	}
}

func TestEachRuleHasASessionCookieOfItsOwn(t *testing.T) {
	rule := func(path string) string {
		return "{matches: [{path: {value: " + path + "}}], sessionPersistence: {}, " + refs("a") + "},"
	}
	s := startRoutes(t, rule("/a")+rule("/b"), serviceAt("a", saying(t, "a")))
	a, _ := s.send(http.MethodGet, "http://x/a")
	b, _ := s.send(http.MethodGet, "http://x/b")
	if len(a.Cookies()) != 1 || len(b.Cookies()) != 1 || a.Cookies()[0].Name == b.Cookies()[0].Name {
		t.Errorf("the cookies are %v and %v", a.Cookies(), b.Cookies())
	}
}

func TestAGRPCRouteAndAnHTTPRouteShareAHostname(t *testing.T) {
	s := startRoutes(t, to("web"), serviceAt("web", saying(t, "web")), routeTo("g", "GRPCRoute", "older", to("missing")))
	_, got := s.send(http.MethodGet, "http://x/a/b")
	begins(t, "a plain request", got, "web")
	if res, _ := s.send(http.MethodPost, "http://x/a/b", "Content-Type: application/grpc"); res.Header.Get("Grpc-Status") != "14" {
		t.Errorf("a call of gRPC has not reached the GRPCRoute: %v", res.Header)
	}
}
