package proxy

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"minato/test/kit/poll"
)

// under is a rule for a prefix.
func under(prefix, rest string) string {
	return "{matches: [{path: {value: " + prefix + "}}], " + rest + "},"
}

// filterOf is a list with one filter, whose field has the name of its type.
func filterOf(kind, fields string) string {
	field := map[string]string{"URLRewrite": "urlRewrite", "CORS": "cors"}[kind]
	if field == "" {
		field = strings.ToLower(kind[:1]) + kind[1:]
	}
	return fmt.Sprintf("filters: [{type: %s, %s: {%s}}]", kind, field, fields)
}

func prefixTo(value string) string {
	return "path: {type: ReplacePrefixMatch, replacePrefixMatch: '" + value + "'}"
}

func TestRoutesMatchHeadersAndArguments(t *testing.T) {
	var rules string
	for _, match := range []string{"headers: [{name: a_b, value: v}]", "headers: [{name: List, value: '1,2'}]",
		"headers: [{name: Host, value: 'h:1'}]", "queryParams: [{name: Q, value: a b}]", "method: TRACE"} {
		rules += "{matches: [{" + match + "}], " + refs("a") + "},"
	}
	s := startRoutes(t, rules, serviceAt("a", saying(t, "a")))
	for head, want := range map[string]string{
		"GET /|x|A_B: v": "200", "GET /|x|a-b: v": "404", "GET /|x|list: 1\r\nlist: 2": "200", "GET /|x|list: 1": "404",
		"GET /|h:1|a: b": "200", "GET /?Q=a+b|x|a: b": "200", "GET /?%51=a%20b&Q=c|x|a: b": "200",
		"GET /?q=a+b|x|a: b": "404", "GET /?Q=c&Q=a+b|x|a: b": "404", "TRACE /|x|a: b": "200",
	} {
		p := strings.Split(head, "|")
		got := s.raw(p[0] + " HTTP/1.1\r\nConnection: close\r\nHost: " + p[1] + "\r\n" + p[2] + "\r\n\r\n")
		if begins(t, head, got, "HTTP/1.1 "+want); strings.Contains(got, "Ingress") {
			t.Errorf("%s: %s", head, got)
		}
	}
}

func TestRoutesRedirect(t *testing.T) {
	redirect := func(fields string) string { return filterOf("RequestRedirect", fields) }
	s := startRoutes(t, under("/host", redirect("hostname: h, statusCode: 301"))+
		under("/scheme", redirect("scheme: https"))+
		under("/port", redirect("port: 80"))+under("/both", redirect("scheme: https, port: 80"))+
		under("/prefix", redirect(prefixTo("/new")))+
		under("/share", "backendRefs: [{name: empty, port: 80, "+redirect("hostname: h")+"}]"), serviceAt("empty"))
	for path, want := range map[string]string{
		"/host?a=b": "301 http://h:8080/host?a=b", "/scheme": "302 https://x/scheme", "/port": "302 http://x/port",
		"/both": "302 https://x:80/both", "/prefix/a%20b": "302 http://x:8080/new/a%20b",
		"/share": "302 http://h:8080/share",
	} {
		res, _ := s.send(http.MethodGet, "http://x:1"+path)
		if got := fmt.Sprint(res.StatusCode, " ", res.Header.Get("Location")); got != want {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
}

func TestRoutesRewrite(t *testing.T) {
	rewrite := func(fields string) string { return filterOf("URLRewrite", fields) + ", " + refs("a") }
	s := startRoutes(t, under("/a/b", rewrite(prefixTo("/xyz/")))+under("/strip", rewrite(prefixTo("")))+
		under("/full", rewrite("hostname: h, path: {type: ReplaceFullPath, replaceFullPath: /one}"))+
		under("/share", "backendRefs: [{name: a, port: 80, "+filterOf("URLRewrite", "hostname: h, "+prefixTo("/s"))+"}]")+
		under("/", rewrite(prefixTo("/root"))), serviceAt("a", echo(t)))
	for path, want := range map[string]string{
		"/a/b": "/xyz host=x", "/a/b/": "/xyz/ host=x", "/%61//b/c%2Fd?q": "/xyz/c%2Fd?q host=x", "/strip": "/ host=x",
		"/strip//other/a": "/other/a host=x", "/full/a?q": "/one?q host=h", "/share/a": "/s/a host=h",
		"/c": "/root/c host=x",
	} {
		begins(t, path, s.get("http://x"+path), "200 "+want)
	}
}

func TestRoutesChangeHeaders(t *testing.T) {
	const changes = "set: [{name: X-Test-Set, value: s}], add: [{name: x-test-add, value: new}], remove: [X-Test-Gone]"
	const share = "add: [{name: X-Test-Add, value: share}]"
	both := func(fields string) string {
		return "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {" + fields + "}}, " +
			"{type: ResponseHeaderModifier, responseHeaderModifier: {" + fields + "}}]"
	}
	s := startRoutes(t, "{"+both(changes)+", backendRefs: [{name: a, port: 80, "+both(share)+"}]}",
		serviceAt("a", backend(t, func(w http.ResponseWriter, r *http.Request) {
			names := []string{"X-Test-Set", "X-Test-Add", "X-Test-Gone", "A_b.c", "X_Real_IP", "X_Test_Set"}
			for _, name := range names {
				w.Header().Set(name, "old")
			}
			for _, name := range names {
				fmt.Fprint(w, r.Header.Values(name))
			}
		})))
	res, got := s.send(http.MethodGet, "http://x/", "X-Test-Set: old", "X-Test-Add: old", "X-Test-Gone: old",
		"A_b.c: kept", "X_Real_IP: lie", "X_Test_Set: lie")
	begins(t, "request", got, "[s][old,new,share][][kept][][]")
	h := res.Header
	begins(t, "response", fmt.Sprint(h["X-Test-Set"], h["X-Test-Add"], h["X-Test-Gone"]), "[s] [old,new,share] []")
}

func TestRoutesMirrorToPools(t *testing.T) {
	copies := make(chan string, 10)
	copying := func(name string) string {
		return serviceAt(name, backend(t, func(_ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			copies <- fmt.Sprint(name, r.URL, r.Header["X-Test"], string(body))
		}))
	}
	s := startRoutes(t, `{filters: [{type: RequestMirror, requestMirror: {backendRef: {name: m, port: 80}}},
  {type: RequestMirror, requestMirror: {backendRef: {name: never, port: 80}, percent: 0}},
  {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Test, value: rule}]}}],
  backendRefs: [{name: a, port: 80, `+filterOf("RequestHeaderModifier", "set: [{name: X-Test, value: share}]")+"}]}",
		serviceAt("a", echo(t)), copying("m"), copying("never"))
	begins(t, "answer", do(t, s.client(false, nil), http.MethodPost, "http://x/p?q", strings.NewReader("body")),
		"200 /p?q host=x X-Test=share")
	poll.Until(t, "the copies to end", func() bool { return s.chain.MirrorsInFlight() == 0 })
	if len(copies) != 1 {
		t.Fatalf("%d copies", len(copies))
	}
	begins(t, "copy", <-copies, "m/p?q [rule]body")
}

func TestRoutesAnswerForCORS(t *testing.T) {
	s := startRoutes(t, "{"+filterOf("CORS", "allowOrigins: ['https://*.a.test', 'http://b.test:80'], "+
		"allowMethods: ['*'], allowHeaders: ['*'], allowCredentials: true")+", "+refs("a")+"}",
		serviceAt("a", backend(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Access-Control-Allow-Origin", "*")
		})))
	for request, want := range map[string]string{
		"OPTIONS https://x.y.a.test": "204 [https://x.y.a.test] [PUT] [h] [true]",
		"OPTIONS https://a.test":     "204 [] [] [] []",
		"GET http://b.test":          "200 [http://b.test]",
		"GET https://x.a.test:1":     "200 []", "GET http://x.a.test": "200 []",
	} {
		method, origin, _ := strings.Cut(request, " ")
		res, _ := s.send(method, "http://x/", "Origin: "+origin, "Access-Control-Request-Method: PUT",
			"Access-Control-Request-Headers: h")
		got := strconv.Itoa(res.StatusCode)
		for _, name := range []string{"Origin", "Methods", "Headers", "Credentials"} {
			got += fmt.Sprint(" ", res.Header["Access-Control-Allow-"+name])
		}
		begins(t, request, got, want)
	}
}

func TestRoutesRetry(t *testing.T) {
	var failures atomic.Int32
	s := startRoutes(t, under("/", "retry: {codes: [500], attempts: 2, backoff: 1ms}, "+refs("a"))+
		under("/default", "retry: {codes: [500]}, "+refs("a"))+
		under("/never", "retry: {codes: [500], attempts: 0}, "+refs("a"))+
		under("/dead", "retry: {attempts: 4}, "+refs("half")),
		serviceAt("half", nobody(t), nobody(t), nobody(t), nobody(t), saying(t, "alive")),
		serviceAt("a", backend(t, func(w http.ResponseWriter, r *http.Request) {
			if code, _ := strconv.Atoi(r.URL.RawQuery); failures.Add(-1) >= 0 {
				w.WriteHeader(code)
			}
			io.Copy(w, r.Body)
		})))
	for _, c := range []struct{ code, failures, left, want int32 }{
		{500, 2, -1, 200}, {500, 5, 2, 500}, {503, 2, 1, 503},
	} {
		failures.Store(c.failures)
		got := do(t, s.client(false, nil), http.MethodPost, fmt.Sprint("http://x/?", c.code), strings.NewReader("body"))
		if got != fmt.Sprint(c.want, " body") || failures.Load() != c.left {
			t.Errorf("%+v: %s, with %d failures left", c, got, failures.Load())
		}
	}
	for path, want := range map[string]int32{"/default": 2, "/never": 1} {
		failures.Store(9)
		begins(t, path, s.get("http://x"+path+"?500"), "500")
		if got := 9 - failures.Load(); got != want {
			t.Errorf("%s: the backend got %d requests, want %d", path, got, want)
		}
	}
	begins(t, "dead endpoints", s.get("http://x/dead"), "200 alive")
}

func TestRoutesTimeOut(t *testing.T) {
	s := startRoutes(t, under("/request", "timeouts: {request: 20ms}, retry: {attempts: 100}, "+refs("silent"))+
		under("/attempt", "timeouts: {backendRequest: 20ms}, retry: {attempts: 2}, "+refs("silent"))+
		under("/backoff", "timeouts: {request: 20ms}, retry: {attempts: 1, backoff: 1h}, "+refs("dead")),
		serviceAt("dead", nobody(t)), serviceAt("silent", streams(t, func(c net.Conn) { io.Copy(io.Discard, c) })))
	begins(t, "attempt", s.get("http://x/attempt"), "504")
	poll.Until(t, "two retries", func() bool { return s.metric("minato_gateway_retries_total HTTPRoute default r") == 2 })
	begins(t, "request", s.get("http://x/request"), "504")
	begins(t, "backoff", s.get("http://x/backoff"), "504")
}

func TestAWebSocketOutlivesTheTimeoutOfItsRoute(t *testing.T) {
	const limit = time.Second
	s := startRoutes(t, fmt.Sprintf("{timeouts: {backendRequest: %s}, retry: {attempts: 50}, %s}", limit, refs("a")),
		speaking("kubernetes.io/h2c", serviceAt("a", echoUpgrade(t))))
	c := connect(t, s.plain)
	r := upgrade(t, c)
	time.Sleep(limit + limit/4)
	io.WriteString(c, "late\n")
	got, _ := r.ReadString('\n')
	begins(t, "after the limit", got, "echo late")
}

// GEP-1619: a session chooses the endpoint within a backend, and never the backend.
func TestRoutesKeepSessions(t *testing.T) {
	services := serviceAt("a", saying(t, "a1"), saying(t, "a2"), saying(t, "a3")) +
		serviceAt("b", saying(t, "b1"), saying(t, "b2"), saying(t, "b3"))
	s, target := startSite(t, nil), freeTarget(t)
	session := "stale"
	visit := func(weightOfA, weightOfB int) (endpoints []string, cookies int) {
		s.open(target, services, gatewayAt("g", 80, target, plainListener), routeTo("g", "HTTPRoute", "r",
			"{sessionPersistence: {sessionName: s}, backendRefs: ["+weighted("a", weightOfA)+", "+weighted("b", weightOfB)+"]}"))
		for range 64 {
			res, endpoint := s.send(http.MethodGet, "http://x/a/b", "Cookie: s="+session)
			endpoints = append(endpoints, endpoint)
			for _, cookie := range res.Cookies() {
				session = cookie.Value
				cookies++
			}
		}
		slices.Sort(endpoints)
		return slices.Compact(endpoints), cookies
	}

	both, cookies := visit(1, 1)
	if len(both) != 2 || both[0][0] != 'a' || both[1][0] != 'b' || cookies != 2 || strings.Contains(session, "stale") {
		t.Fatalf("got %v and %d cookies, last %q; want one endpoint and one cookie for each backend", both, cookies, session)
	}
	if got, _ := visit(1, 0); !slices.Equal(got, both[:1]) {
		t.Errorf("without a weight for b: got %v, want %v", got, both[:1])
	}
	if got, _ := visit(0, 1); !slices.Equal(got, both[1:]) {
		t.Errorf("without a weight for a: got %v, want %v", got, both[1:])
	}
}

func TestSessionCookiesOfBothAPIVersions(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	app := serviceAt("app", echo(t))
	for settings, want := range map[string]string{
		"sessionName: s":                    "200 s / 0",
		"cookie: {name: s}":                 "200 s / 0",
		"cookie: {name: s, path: /a}":       "200 s /a 0",
		"cookie: {name: s, path: '/a;b'}":   "500",
		"cookie: {name: s, path: relative}": "500",
		"type: Header, header: {name: s}":   "500",

		"absoluteTimeout: 1m, sessionName: s, cookieConfig: {lifetimeType: Permanent}": "200 s / 60",
		"absoluteTimeout: 1m, cookie: {name: s, lifetimeType: Permanent}":              "200 s / 60",
	} {
		s.open(target, app, gatewayAt("g", 80, target, plainListener),
			routeTo("g", "HTTPRoute", "r", "{sessionPersistence: {"+settings+"}, "+refs("app")+"}"))
		res, _ := s.send(http.MethodGet, "http://x/a")
		got := fmt.Sprint(res.StatusCode)
		for _, cookie := range res.Cookies() {
			got += fmt.Sprintf(" %s %s %d", cookie.Name, cookie.Path, cookie.MaxAge)
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", settings, got, want)
		}
	}
}

func TestGRPCRoutes(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.ForceServerCodec(rawCodec{}), grpc.UnknownServiceHandler(answerGRPC))
	go server.Serve(l)
	defer server.Stop()
	s, target := startSite(t, nil), freeTarget(t)
	var rules string
	for _, name := range []string{"test", "missing", "empty"} {
		rules += "{matches: [{method: {service: " + name + "}}], " + refs(name) + "},"
	}
	s.open(target, gatewayAt("g", 80, target, plainListener), routeTo("g", "GRPCRoute", "r", rules),
		serviceAt("test", l.Addr().String()), serviceAt("empty"))
	callGRPC(t, s.plain, insecure.NewCredentials())
	conn, err := grpc.NewClient("passthrough:///"+s.plain, grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for method, want := range map[string]*status.Status{
		"/none/a":    status.New(codes.Unimplemented, "404 Not Found: No route"),
		"/missing/a": status.New(codes.Unavailable, "500 "), "/empty/a": status.New(codes.Unavailable, "503 "),
	} {
		got := status.Convert(conn.Invoke(t.Context(), method, new([]byte), new([]byte)))
		begins(t, method, got.String(), want.String())
	}
}
