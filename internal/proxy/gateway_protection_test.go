package proxy

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"minato/test/kit/poll"
)

// usersSecret has the user ada with the password "secret", in both formats.
const usersSecret = "---\n{apiVersion: v1, kind: Secret, metadata: {name: users}, " +
	"stringData: {auth: 'ada:{PLAIN}secret', ada: '{PLAIN}secret'}}\n"

const (
	needsPassword = "auth-type: basic, auth-secret: users"
	// twoRequests lets each client send two requests, and then none for a minute.
	twoRequests   = "limit-rpm: '1', limit-burst-multiplier: '1'"
	trustLoopback = "use-forwarded-headers: 'true', proxy-real-ip-cidr: 127.0.0.0/8"
)

func protectedBy(configMap string) string {
	return "{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: " + configMap + "}},"
}

// ruleWith is a rule for a path prefix, with the backend app.
func ruleWith(path, filters string) string {
	return "{matches: [{path: {value: " + path + "}}], filters: [" + filters + "], " + refs("app") + "},"
}

func basicHeader(credentials string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(credentials))
}

// countingBackend reads each request, counts it if it is complete, and responds with status.
func countingBackend(t *testing.T, status int) (addr string, requests *atomic.Int32) {
	requests = new(atomic.Int32)
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			requests.Add(1)
		}
		w.WriteHeader(status)
	}), requests
}

// statuses sends a GET request for each path, and lists the statuses of the responses.
func (s *site) statuses(paths string, headers ...string) string {
	var all []string
	for path := range strings.FieldsSeq(paths) {
		res, _ := s.send(http.MethodGet, "http://x"+path, headers...)
		all = append(all, fmt.Sprint(res.StatusCode))
	}
	return strings.Join(all, " ")
}

// postChunked sends a body without a declared length, and returns the status.
func (s *site) postChunked(path, body string) string {
	response := s.raw(fmt.Sprintf("POST %s HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n"+
		"\r\n%x\r\n%s\r\n0\r\n\r\n", path, len(body), body))
	return strings.TrimPrefix(response, "HTTP/1.1 ")
}

func TestProtectionAndExternalAuthMustBothPassInEitherOrder(t *testing.T) {
	var asked atomic.Int32
	auth := backend(t, func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.URL.RawQuery != "ok" {
			w.WriteHeader(http.StatusTeapot)
		}
	})
	const external = "{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {}, forwardBody: {maxSize: 100}, " +
		"backendRef: {name: auth, port: 80}}},"
	others := usersSecret + serviceAt("auth", auth) + serviceAt("app", saying(t, "app"))

	s, target := startSite(t, nil), freeTarget(t)
	for _, filters := range []string{external + protectedBy("c"), protectedBy("c") + external} {
		open := func(data string) {
			s.open(target, others, configMap("c", data), gatewayAt("g", 80, target, plainListener),
				routeTo("g", "HTTPRoute", "r", ruleWith("/", filters)))
			asked.Store(0)
		}

		for _, c := range []struct {
			data, credentials string
			want              string // without and with the server's consent, and how often it was asked
		}{
			{"allowlist-source-range: 127.0.0.1", "", "418 200 2"},
			{"allowlist-source-range: 10.0.0.0/8", "", "403 403 0"},
			{"denylist-source-range: 127.0.0.1", "", "403 403 0"},
			{needsPassword, "ada:secret", "418 200 2"},
			{needsPassword, "ada:wrong", "401 401 0"},
			{needsPassword + ", satisfy: any, allowlist-source-range: 127.0.0.1", "", "418 200 2"},
			{needsPassword + ", satisfy: any, allowlist-source-range: 10.0.0.0/8", "ada:secret", "418 200 2"},
			{needsPassword + ", satisfy: any, allowlist-source-range: 10.0.0.0/8", "", "401 401 0"},
			{"unknown: key", "", "500 500 0"},
		} {
			open(c.data)
			got := s.statuses("/ /?ok", basicHeader(c.credentials))
			begins(t, c.data+" in "+filters, fmt.Sprint(got, " ", asked.Load()), c.want)
		}

		open("proxy-body-size: '4'")
		begins(t, "a body at the limit", s.postChunked("/?ok", "1234"), "200")
		begins(t, "a body that only the server would take", s.postChunked("/?ok", "12345"), "413")
	}
}

func TestARedirectComesAfterAllChecks(t *testing.T) {
	s := startRoutes(t, "{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}, "+protectedBy("c")+"]}",
		usersSecret, configMap("c", needsPassword+", proxy-body-size: '1', limit-rpm: '1', limit-burst-multiplier: '2'"))

	begins(t, "no password", s.statuses("/"), "401")
	begins(t, "a large body", s.raw("POST / HTTP/1.0\r\n" + login("ada:secret") + "Content-Length: 2\r\n\r\nab")[9:], "413")
	begins(t, "the password", s.statuses("/ /", basicHeader("ada:secret")), "302 429")
}

func TestMirrorsAndRetriesGetOnlyAdmittedRequests(t *testing.T) {
	app, attempts := countingBackend(t, http.StatusServiceUnavailable)
	copies := make(chan string, 10)
	mirror := backend(t, func(_ http.ResponseWriter, r *http.Request) {
		copies <- r.URL.Path + r.Header.Get("Authorization")
	})
	const filter = "{type: RequestMirror, requestMirror: {backendRef: {name: mirror, port: 80}}},"
	s := startRoutes(t, "{retry: {attempts: 2, codes: [503]}, filters: ["+filter+protectedBy("c")+"], "+refs("app")+"}",
		usersSecret, serviceAt("app", app), serviceAt("mirror", mirror),
		configMap("c", needsPassword+", limit-rpm: '1', limit-burst-multiplier: '2'"))

	// The retries of a request do not count as requests of the client.
	begins(t, "no password", s.statuses("/denied"), "401")
	begins(t, "the password", s.statuses("/admitted /admitted /limited", basicHeader("ada:secret")), "503 503 429")
	poll.Until(t, "the end of the copies", func() bool { return s.chain.MirrorsInFlight() == 0 })

	if attempts.Load() != 6 || len(copies) != 2 {
		t.Fatalf("the backend got %d requests, and the mirror %d", attempts.Load(), len(copies))
	}
	if got := <-copies + <-copies; got != "/admitted/admitted" {
		t.Errorf("the mirror got %q", got)
	}
}

func TestAPreflightNeedsNoPasswordAndReachesNoBackend(t *testing.T) {
	app, requests := countingBackend(t, http.StatusOK)
	const cors = "{type: CORS, cors: {allowOrigins: ['https://a.test']}},"
	s := startRoutes(t, ruleWith("/first", cors+protectedBy("c"))+ruleWith("/last", protectedBy("c")+cors)+
		ruleWith("/without", protectedBy("c")), usersSecret, serviceAt("app", app), configMap("c", needsPassword))

	preflight := []string{"Origin: https://a.test", "Access-Control-Request-Method: PUT"}
	for _, c := range []struct {
		method, path string
		headers      []string
		want         int
	}{
		{http.MethodOptions, "/first", preflight, 204},
		{http.MethodOptions, "/last", preflight, 204},
		{http.MethodOptions, "/without", preflight, 401},
		{http.MethodOptions, "/first", preflight[:1], 401},
		{http.MethodGet, "/first", preflight, 401},
	} {
		if res, _ := s.send(c.method, "http://x"+c.path, c.headers...); res.StatusCode != c.want {
			t.Errorf("%s %s with %q: status %d, want %d", c.method, c.path, c.headers, res.StatusCode, c.want)
		}
	}
	if requests.Load() != 0 {
		t.Error("a request has reached the backend")
	}
}

func TestNoSpellingOfAPathGetsPastProtection(t *testing.T) {
	s := startRoutes(t, ruleWith("/admin", protectedBy("c"))+to("app"), usersSecret, configMap("c", needsPassword),
		serviceAt("app", saying(t, "app")))
	begins(t, "the statuses", s.statuses("/other /admin /admin;x/y /admin%2Fy /x/../admin //admin /%61dmin"),
		"200 401 401 401 401 401 401")
}

func TestNoSpellingOfAPathGetsPastALimitOrAClosedRule(t *testing.T) {
	rules := ruleWith("/login", protectedBy("rate")) + ruleWith("/upload", protectedBy("size")) +
		ruleWith("/closed", protectedBy("missing")) + to("app")
	s := startRoutes(t, rules, configMap("rate", twoRequests), configMap("size", "proxy-body-size: '1'"),
		serviceAt("app", saying(t, "app")))

	begins(t, "a rate", s.statuses("/login /login;x /login;y /login%2Fy //login /other;x"), "200 200 429 429 429 200")
	begins(t, "a size", s.postChunked("/upload;x", "12"), "413")
	begins(t, "a closed rule", s.statuses("/closed /closed;x /closed%2Fy"), "500 500 500")
}

func TestTheClientIPOfProtectionFollowsTheTrustedProxies(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	documents := gatewayAt("g", 80, target, plainListener) + serviceAt("app", saying(t, "app")) +
		routeTo("g", "HTTPRoute", "r", ruleWith("/list", protectedBy("list"))+ruleWith("/limit", protectedBy("limit"))) +
		configMap("list", "allowlist-source-range: 10.0.0.0/8") + configMap("limit", twoRequests)

	s.open(target, withParameters(documents, "use-forwarded-headers: 'true', proxy-real-ip-cidr: 192.0.2.0/24"))
	begins(t, "an untrusted peer", s.statuses("/list /limit /limit", "X-Forwarded-For: 10.0.0.1"), "403 200 200")
	begins(t, "with another claim", s.statuses("/limit", "X-Forwarded-For: 10.0.0.2"), "429")

	s.open(target, withParameters(documents, trustLoopback))
	begins(t, "a client", s.statuses("/list /limit /limit /limit", "X-Forwarded-For: 10.0.0.1"), "200 200 200 429")
	begins(t, "a forged hop", s.statuses("/list /limit", "X-Forwarded-For: 10.0.0.1, 198.51.100.1"), "403 200")
}

func TestCountersBelongToAKindARouteAndAConfigMap(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	ingressAddr := s.plain
	const ingress = "---\n{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: r, annotations: " +
		"{nginx.ingress.kubernetes.io/limit-rpm: '1', nginx.ingress.kubernetes.io/limit-burst-multiplier: '2'}}, " +
		"spec: {ingressClassName: minato, defaultBackend: {service: {name: app, port: {number: 80}}}}}\n"
	base := ingressClass + gatewayAt("g", 80, target, plainListener) + serviceAt("app", saying(t, "app")) +
		configMap("d", twoRequests) + routeTo("g", "HTTPRoute", "other", ruleWith("/other", protectedBy("c")))
	grpcRoute := routeTo("g", "GRPCRoute", "r", "{matches: [{method: {service: grpc}}], filters: ["+protectedBy("c")+"]}")
	rules := ruleWith("/a", protectedBy("c")) + ruleWith("/b", protectedBy("c")) + ruleWith("/d", protectedBy("d"))
	route := routeTo("g", "HTTPRoute", "r", rules)

	s.open(target, base, ingress, grpcRoute, route, configMap("c", twoRequests))
	poll.Until(t, "listening", s.Listening)
	begins(t, "two rules with one ConfigMap", s.statuses("/a /b /a /b"), "200 200 429 429")
	begins(t, "another ConfigMap", s.statuses("/d /a /d /d"), "200 429 200 429")
	begins(t, "another route", s.statuses("/other /a /other /other"), "200 429 200 429")
	begins(t, "a GRPCRoute without backends", s.statuses("/grpc/x /a /grpc/x /grpc/x"), "500 429 500 429")
	s.plain = ingressAddr
	begins(t, "an Ingress", s.statuses("/ / / /"), "200 200 200 503")

	for name, documents := range map[string]string{
		"without the namesakes": route + configMap("c", twoRequests),
		"with another rule":     routeTo("g", "HTTPRoute", "r", rules+to("app")) + configMap("c", twoRequests),
		"with another key":      route + configMap("c", twoRequests+", proxy-body-size: 1m"),
	} {
		s.open(target, base, documents)
		begins(t, name, s.statuses("/a /d"), "429 429")
	}

	s.open(target, base, route, configMap("c", "limit-rpm: '1', limit-burst-multiplier: '0'"))
	begins(t, "with other limits", s.statuses("/a /b /d"), "200 429 429")
}

func TestARouteLimitsConcurrentRequests(t *testing.T) {
	arrived, release := make(chan struct{}), make(chan struct{})
	app := backend(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			close(arrived)
			<-release
		}
	})
	s := startRoutes(t, ruleWith("/", protectedBy("c")), serviceAt("app", app), configMap("c", "limit-connections: '1'"))

	slow := make(chan string)
	go func() { slow <- s.raw("GET /slow HTTP/1.0\r\n\r\n") }()
	<-arrived
	begins(t, "a second request", s.statuses("/"), "429")

	close(release)
	<-slow
	poll.Until(t, "a free slot", func() bool { return s.statuses("/") == "200" })
}

func TestAGRPCClientGetsTheStatusOfAFailedCheck(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	base := usersSecret + gatewayAt("g", 80, target, plainListener) +
		serviceAt("app", startGRPC(t, listenTCP(t), answerGRPC)) +
		routeTo("g", "GRPCRoute", "r", "{filters: ["+protectedBy("c")+"], "+refs("app")+"}")
	s.open(target, base)
	conn := s.dialGRPC()

	const oneRequest = "limit-rpm: '1', limit-burst-multiplier: '0'"
	for _, c := range []struct {
		data, credentials string
		want              codes.Code
	}{
		{needsPassword, "ada:secret", codes.OK},
		{needsPassword, "ada:wrong", codes.Unauthenticated},
		{"allowlist-source-range: 10.0.0.0/8", "", codes.PermissionDenied},
		{oneRequest, "", codes.OK},
		{oneRequest, "", codes.ResourceExhausted},
		{"proxy-body-size: '9'", "", codes.OK}, // a message has a prefix of five bytes
		{"proxy-body-size: '8'", "", codes.ResourceExhausted},
		{"unknown: key", "", codes.Unavailable},
	} {
		s.apply(base, configMap("c", c.data))
		name, value, _ := strings.Cut(basicHeader(c.credentials), ": ")
		ctx := metadata.AppendToOutgoingContext(t.Context(), name, value)

		in, out := []byte("ping"), []byte(nil)
		if err := conn.Invoke(ctx, "/test/echo", &in, &out); status.Code(err) != c.want {
			t.Errorf("%s: %v, want %s", c.data, err, c.want)
		}
	}
}
