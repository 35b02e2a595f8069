package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"minato/internal/route"
	"minato/test/kit/poll"
)

func TestEachFailureKeepsItsCauseInTheLogAndTheMetrics(t *testing.T) {
	responding := func(status int) string {
		return backend(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
	}
	afterRequest := func(reply string) string {
		return streams(t, func(c net.Conn) {
			c.Read(make([]byte, 4<<10))
			io.WriteString(c, reply)
		})
	}
	ok := responding(http.StatusOK)
	silent := streams(t, func(c net.Conn) { io.Copy(io.Discard, c) })
	const errorPage = "default-backend: pages"

	cases := []struct {
		name        string
		backend     string // none if empty
		annotations []string
		body        string
		status      int
		cause       string
	}{
		{name: "ok", backend: ok, status: 200},
		{name: "own-404", backend: responding(404), status: 404},
		{name: "own-502", backend: responding(502), status: 502, cause: "backend_error"},
		{name: "own-501", backend: responding(501), status: 501},
		{name: "empty", status: 503, cause: "no_endpoint"},
		{name: "closed-port", backend: nobody(t), status: 502, cause: "refused"},
		{name: "hangs-up", backend: afterRequest(""), status: 502, cause: "reset"},
		{name: "not-http", backend: afterRequest("+OK\r\n\r\n"), status: 502, cause: "invalid_response"},
		{name: "silent", backend: silent, annotations: []string{"proxy-read-timeout: '1'"}, status: 504, cause: "timeout"},
		{name: "not-tls", backend: ok, annotations: []string{"backend-protocol: HTTPS"}, status: 502, cause: "tls"},
		{name: "invalid-allowlist", backend: ok, annotations: []string{"allowlist-source-range: x"},
			status: 503, cause: "invalid_route"},
		{name: "auth-down", backend: ok, annotations: []string{"auth-url: 'http://down.default.svc.cluster.local'"},
			status: 500, cause: "auth_error"},
		{name: "auth-picky", backend: ok, annotations: []string{"auth-url: 'http://picky.default.svc.cluster.local'"},
			status: 500, cause: "too_large"},
		{name: "allowlist", backend: ok, annotations: []string{"allowlist-source-range: 192.0.2.0/24"},
			status: 403, cause: "denied"},
		{name: "sign-in", backend: ok, status: 302, cause: "denied",
			annotations: []string{"auth-url: 'http://login.default.svc.cluster.local'", "auth-signin: 'http://login.test'"}},
		{name: "large", backend: ok, annotations: []string{"proxy-body-size: '1'"}, body: "abc",
			status: 413, cause: "too_large"},
		{name: "redirect", backend: ok, annotations: []string{"permanent-redirect: 'http://other.test'"},
			status: 301, cause: "configured"},
		{name: "page-for-empty", annotations: []string{errorPage}, status: 200, cause: "no_endpoint"},
		{name: "page-for-closed-port", backend: nobody(t), annotations: []string{errorPage, "custom-http-errors: '502'"},
			status: 200, cause: "refused"},
		{name: "page-for-denied", backend: ok, status: 200, cause: "denied",
			annotations: []string{errorPage, "custom-http-errors: '403'", "allowlist-source-range: 192.0.2.0/24"}},
	}

	documents := []string{ingressClass, serviceAt("pages", ok), serviceAt("down", nobody(t)),
		serviceAt("picky", responding(http.StatusRequestHeaderFieldsTooLarge)),
		serviceAt("login", responding(http.StatusUnauthorized))}
	for _, c := range cases {
		documents = append(documents, serviceAt(c.name, strings.Fields(c.backend)...),
			ingressOf(c.name, c.name, c.name, 80, c.annotations...))
	}
	log := make(lines, 1)
	s := startSite(t, func(c *Config) { c.AccessLog, c.AccessLogWriter = route.LogJSON, log })
	s.apply(documents...)
	poll.Until(t, "listening", s.Listening)

	for _, c := range cases {
		do(t, s.client(false, nil), http.MethodPost, "http://"+c.name+"/", strings.NewReader(c.body))
		if status, cause := loggedOutcome(t, <-log); status != c.status || cause != c.cause {
			t.Errorf("%s: logged %d with the cause %q, want %d with %q", c.name, status, cause, c.status, c.cause)
		}
	}

	poll.Until(t, "the requests to end", func() bool { return s.chain.Metrics.ActiveRequests() == 0 })
	counted := map[string]string{}
	for series, n := range metrics(t, s.Server) {
		if labels := strings.Fields(series); labels[0] == "requests_by_cause_total" {
			counted[labels[2]] += fmt.Sprint(labels[1], "=", n)
		}
	}
	for _, c := range cases {
		var want string
		if c.cause != "" {
			want = c.cause + "=1"
		}
		if counted[c.name] != want {
			t.Errorf("%s: counted %q, want %q", c.name, counted[c.name], want)
		}
	}

	// The views get the backend too, unless the proxy has answered before it chose one. An error page hides neither.
	answeredEarly := strings.Fields("invalid_route auth_error too_large denied configured")
	var want []string
	for _, c := range cases {
		backend := c.name + ":80"
		if slices.Contains(answeredEarly, c.cause) {
			backend = ":0"
		}
		want = append(want, fmt.Sprintf("Ingress %s %s %s 1", c.name, backend, c.cause))
	}
	expectTallies(t, s.Server, want...)
}

func loggedOutcome(t *testing.T, line string) (status int, cause string) {
	t.Helper()
	var entry struct {
		Status int
		Cause  string
	}
	if err := json.Unmarshal([]byte(line), &entry); err != nil {
		t.Fatal(err)
	}
	return entry.Status, entry.Cause
}

// These are not failures of the route, although a rate limit answers 503.
func TestWhatAnyClientCanProvokeHasACauseOfItsOwn(t *testing.T) {
	log := make(lines, 1)
	s := startSite(t, func(c *Config) { c.AccessLog, c.AccessLogWriter = route.LogJSON, log })
	arrived := make(chan struct{}, 1)
	slow := backend(t, func(_ http.ResponseWriter, r *http.Request) {
		arrived <- struct{}{}
		<-r.Context().Done()
	})
	s.apply(ingressClass, serviceAt("a", slow), ingressOf("a", "a", "a", 80, "limit-connections: '1'"))
	poll.Until(t, "listening", s.Listening)

	first := connect(t, s.plain)
	io.WriteString(first, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-arrived
	for request, want := range map[string]string{
		"GET / HTTP/1.1\r\nHost: a":       "limited",
		"GET / HTTP/1.1\r\nHost: unknown": "no_route",
		"GET /%00 HTTP/1.1\r\nHost: a":    "bad_request",
	} {
		s.raw(request + "\r\nConnection: close\r\n\r\n")
		if _, cause := loggedOutcome(t, <-log); cause != want {
			t.Errorf("%q: the cause is %q, want %q", request, cause, want)
		}
	}

	first.Close()
	if _, cause := loggedOutcome(t, <-log); cause != "client_gone" {
		t.Errorf("a client that leaves: the cause is %q", cause)
	}
}

func TestARouteCountsItsCausesApartFromIngresses(t *testing.T) {
	s := startRoutes(t, "{matches: [{path: {value: /missing}}], "+refs("nosuch")+"},"+to("empty"), serviceAt("empty"))
	s.send(http.MethodGet, "http://x/missing")
	s.send(http.MethodGet, "http://x/")
	poll.Until(t, "the requests to end", func() bool { return s.chain.Metrics.ActiveRequests() == 0 })
	for _, cause := range []string{"invalid_route", "no_endpoint"} {
		if s.metric("minato_gateway_requests_by_cause_total "+cause+" HTTPRoute default r") != 1 {
			t.Errorf("%s was not counted once: %v", cause, metrics(t, s.Server))
		}
	}
}
