package proxy

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

// echo is a backend that answers with what it has received.
func echo(t testing.TB) string {
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s host=%s", r.RequestURI, r.Host)
		for _, name := range slices.Sorted(maps.Keys(r.Header)) {
			if strings.HasPrefix(name, "X-Test") || name == "Authorization" {
				fmt.Fprintf(w, " %s=%s", name, r.Header.Get(name))
			}
		}
	})
}

func literal(s string) model.Template { return model.Template{{Literal: s}} }

// policy serves host x with a policy, by a backend that echoes requests.
func policy(t testing.TB, p model.RoutePolicy) *world {
	w := start(t, nil)
	i := w.serve("x", echo(t))
	w.change(i, func(i *model.Ingress) { *i.EditPolicy() = p })
	return w
}

// send sends a request with headers, written as "Name: value", and returns the response with its body read.
func (w *world) send(method, url string, headers ...string) (*http.Response, string) {
	w.t.Helper()
	req, err := http.NewRequestWithContext(w.t.Context(), method, url, nil)
	if err != nil {
		w.t.Fatal(err)
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}
	res, err := w.client(false, nil).Do(req)
	if err != nil {
		w.t.Fatalf("%s %s: %v", method, url, err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		w.t.Fatal(err)
	}
	return res, string(body)
}

func TestAnswersOfTheProxyItself(t *testing.T) {
	for name, c := range map[string]struct {
		policy     model.RoutePolicy
		path, want string
	}{
		"redirect": {model.RoutePolicy{StaticResponse: &model.StaticResponse{Status: 301,
			Location: model.Template{{Literal: "https://new.example.com"}, {Variable: "request_uri"}}}}, "/a%20b?c=d",
			"301 https://new.example.com/a%20b?c=d "},
		"redirect with a part of the path": {model.RoutePolicy{StaticResponse: &model.StaticResponse{Status: 302,
			Location: model.Template{{Literal: "https://new.example.com"}, {Variable: "uri"},
				{Literal: "?a=b"}, {Variable: "and_args"}}}},
			"/a%20b?c=d", "302 https://new.example.com/a%20b?a=b&c=d "},
		"redirect with a part of the path in the query": {model.RoutePolicy{StaticResponse: &model.StaticResponse{Status: 302,
			Location: model.Template{{Literal: "https://new.example.com/?a="}, {Variable: "uri"}}}},
			"/x&b=%20", "302 https://new.example.com/?a=/x%26b=%20 "},
		"text": {model.RoutePolicy{StaticResponse: &model.StaticResponse{Status: 403, Body: literal("no")}},
			"/", "403  no"},
		"app root":            {model.RoutePolicy{AppRoot: "/app"}, "/", "302 http://x/app "},
		"app root, elsewhere": {model.RoutePolicy{AppRoot: "/app"}, "/a", "200  /a host=x"},
	} {
		w := policy(t, c.policy)
		res, body := w.send(http.MethodGet, "http://x"+c.path)
		if got := fmt.Sprintf("%d %s %s", res.StatusCode, res.Header.Get("Location"), body); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
		w.stop()
	}
}

func TestAResponseCanNameTheRequestID(t *testing.T) {
	w := start(t, nil)
	w.change(w.serve("x", seen(t)), func(i *model.Ingress) {
		i.EditPolicy().ResponseHeaders = []model.Header{{Name: "Request-Id", Value: model.Template{{Variable: "req_id"}}}}
	})
	res, body := w.send(http.MethodGet, "http://x/")
	if id := res.Header.Get("Request-Id"); id == "" || !strings.Contains(body, "X-Request-Id: "+id+"\n") {
		t.Errorf("the response has %q, and the backend has seen\n%s", id, body)
	}
}

func TestHeaders(t *testing.T) {
	w := policy(t, model.RoutePolicy{
		Host: literal("inner"),
		RequestHeaders: []model.Header{{Name: "X-Test", Value: model.Template{{Variable: "request_method"}}},
			{Name: "X-Test-Empty"}, {Name: "X-Test-For", Value: model.Template{{Variable: "proxy_add_x_forwarded_for"}}},
			{Name: "X-Test-Route", Value: model.Template{{Variable: "namespace"}, {Literal: "/"}, {Variable: "ingress_name"},
				{Variable: "location_path"}, {Variable: "service_name"}, {Literal: ":"}, {Variable: "service_port"}}}},
		ResponseHeaders: []model.Header{{Name: "X-Set", Value: literal("a")}, {Name: "Date"},
			{Name: "X-Add", Value: literal("b"), Add: true}},
	})
	res, body := w.send(http.MethodGet, "http://x/", "X-Test-Empty: invented", "X-Forwarded-For: 1.2.3.4")
	if body != "/ host=inner X-Test=GET X-Test-For=1.2.3.4, 127.0.0.1 X-Test-Route=default/i-x/x:80" || res.Header.Get("X-Set") != "a" || res.Header.Get("X-Add") != "b" {
		t.Errorf("%s %v", body, res.Header)
	}
}

func TestCORS(t *testing.T) {
	w := policy(t, model.RoutePolicy{CORS: &model.CORS{Origins: []string{"https://*.example.com"}, Methods: "GET",
		Headers: "X-A", MaxAge: 5, Credentials: true},
		Access: &model.AccessControl{Basic: &model.BasicAuth{}}}) // browsers send no password with the question
	for _, c := range []struct {
		method, origin string
		status         int
		allowed        string
	}{
		{http.MethodOptions, "https://a.example.com", 204, "https://a.example.com"},
		{http.MethodOptions, "https://a.b.example.com", 401, ""},
		{http.MethodOptions, "https://evil.com", 401, ""},
		{http.MethodGet, "https://a.example.com", 401, "https://a.example.com"},
		{http.MethodGet, "https://.example.com", 401, ""},
	} {
		res, _ := w.send(c.method, "http://x/", "Origin: "+c.origin)
		if got := res.Header.Get("Access-Control-Allow-Origin"); res.StatusCode != c.status || got != c.allowed {
			t.Errorf("%s from %s: %d for %q", c.method, c.origin, res.StatusCode, got)
		}
	}
}

func TestACookieKeepsTheBackend(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", saying(t, "a"), saying(t, "b"), saying(t, "c"))
	w.change(i, func(i *model.Ingress) {
		i.EditPolicy().Affinity = &model.CookieAffinity{Cookie: "route", SameSite: "Lax", MaxAge: 60}
	})
	res, first := w.send(http.MethodGet, "http://x/")
	cookie := res.Cookies()[0]
	if cookie.Name != "route" || cookie.Path != "/" || !cookie.HttpOnly || cookie.SameSite != http.SameSiteLaxMode ||
		cookie.MaxAge != 60 {
		t.Errorf("cookie %s", cookie)
	}
	for range 20 {
		res, body := w.send(http.MethodGet, "http://x/", "Cookie: route="+cookie.Value)
		if body != first || len(res.Cookies()) > 0 {
			t.Fatalf("%s after %s, cookies %v", body, first, res.Cookies())
		}
	}
	w.edit(func(e *model.Editor) { e.SetService(newService("x", saying(t, "new"))) })
	res, body := w.send(http.MethodGet, "http://x/", "Cookie: route="+cookie.Value)
	if body != "new" || len(res.Cookies()) != 1 {
		t.Errorf("the backend is gone: %s, cookies %v", body, res.Cookies())
	}
}

func TestTheSameTextGoesToTheSameBackend(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", saying(t, "a"), saying(t, "b"), saying(t, "c"))
	w.change(i, func(i *model.Ingress) { i.EditPolicy().HashBy = model.Template{{Variable: "request_uri"}} })
	used := map[string]bool{}
	for n := range 30 {
		url := fmt.Sprintf("http://x/%d", n)
		first := w.get(url)
		if used[first] = true; w.get(url) != first {
			t.Fatalf("%s went to two backends", url)
		}
	}
	if len(used) != 3 {
		t.Errorf("only %d backends are used", len(used))
	}
}

func TestACanaryGetsItsShare(t *testing.T) {
	w := start(t, nil)
	main := w.serve("x", saying(t, "main"))
	w.edit(func(e *model.Editor) {
		canary := *main
		canary.Name.Name = "canary"
		canary.Rules = []model.IngressRule{{Host: "x", Paths: []model.IngressPath{{Path: "/",
			Backend: model.IngressBackend{Service: "new", Port: 80}}}}}
		canary.Canary = &model.Canary{Header: "X-New", WeightTotal: 100}
		e.SetIngress(&canary)
		e.SetService(newService("new", saying(t, "canary")))
	})
	for header, want := range map[string]string{"always": "canary", "never": "main", "": "main"} {
		if _, got := w.send(http.MethodGet, "http://x/", "X-New: "+header); got != want {
			t.Errorf("%q: %s", header, got)
		}
	}
	w.edit(func(e *model.Editor) { e.SetService(newService("new")) })
	if _, got := w.send(http.MethodGet, "http://x/", "X-New: always"); got != "main" {
		t.Errorf("a canary without backends: %s", got)
	}
}

// TestProtocolsOfBackends: requests reach backends over TLS, and gRPC's streams and trailers pass both ways.
func TestProtocolsOfBackends(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).EnableFullDuplex() // HTTP/2 always is, and says so by an error
		w.Header().Set("Trailer", "Grpc-Status")
		w.WriteHeader(http.StatusOK)
		w.(http.Flusher).Flush()
		line, _ := bufio.NewReader(r.Body).ReadString('\n')
		fmt.Fprintf(w, "%s %s %t %s", r.Proto, r.Header.Get("Te"), r.TLS != nil, line)
		w.Header().Set("Grpc-Status", "0")
	})
	secure := httptest.NewUnstartedServer(handler)
	secure.EnableHTTP2 = true
	secure.StartTLS()
	defer secure.Close()
	plain := httptest.NewUnstartedServer(handler)
	plain.Config.Protocols = new(http.Protocols)
	plain.Config.Protocols.SetUnencryptedHTTP2(true)
	plain.Config.Protocols.SetHTTP1(true)
	plain.Start()
	defer plain.Close()
	w := start(t, nil)
	for _, c := range []struct {
		protocol model.UpstreamProtocol
		server   *httptest.Server
		want     string
	}{
		{model.HTTP, plain, "HTTP/1.1 trailers false ping\n"}, {model.HTTPS, secure, "HTTP/1.1 trailers true ping\n"},
		{model.GRPC, plain, "HTTP/2.0 trailers false ping\n"}, {model.GRPCS, secure, "HTTP/2.0 trailers true ping\n"},
	} {
		host := strings.ToLower(c.protocol.String())
		w.change(w.serve(host, c.server.Listener.Addr().String()), func(i *model.Ingress) {
			i.EditPolicy().Upstream.Protocol = c.protocol
		})
		body, sending := io.Pipe()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+host+"/", body)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Te", "trailers")
		res, err := w.client(true, nil).Do(req) // the answer begins before the request has ended
		if err != nil {
			t.Fatalf("%s: %v", host, err)
		}
		io.WriteString(sending, "ping\n")
		got, err := io.ReadAll(res.Body)
		sending.Close()
		res.Body.Close()
		if string(got) != c.want || err != nil || res.Trailer.Get("Grpc-Status") != "0" {
			t.Errorf("%s: %q %v, trailer %v", host, got, err, res.Trailer)
		}
	}
}

func TestTheTimeoutsOfARoute(t *testing.T) {
	w := start(t, func(c *Config) { c.Timeouts.BackendIO = 100 * time.Millisecond })
	i := w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/never" {
			<-r.Context().Done()
		}
		time.Sleep(300 * time.Millisecond)
		io.WriteString(w, "late")
	}))
	if got := w.get("http://x/never"); !strings.HasPrefix(got, "504") {
		t.Errorf("without the annotation: %s", got)
	}
	w.change(i, func(i *model.Ingress) {
		policy := i.EditPolicy()
		policy.Upstream.ReadTimeout, policy.Upstream.SendTimeout = wait, wait
	})
	if got := w.get("http://x/"); got != "200 late" {
		t.Errorf("with it: %s", got)
	}
}

func TestTheBackendGetsTheRewrittenPath(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", echo(t))
	i = w.change(i, func(i *model.Ingress) {
		i.Rules = []model.IngressRule{{Host: "x", Paths: []model.IngressPath{{Path: "/api(/|$)(.*)",
			Backend: i.Rules[0].Paths[0].Backend}}}}
		i.EditPolicy().Rewrite = model.Template{{Literal: "/"}, {Variable: "2"}}
	})
	for path, want := range map[string]string{
		"/api/v1/a%20b?q=/x": "200 /v1/a%20b?q=/x host=x", "/api": "200 / host=x", "/": "404",
	} {
		if got := w.get("http://x" + path); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
	w.change(i, func(i *model.Ingress) {
		i.EditPolicy().Rewrite = literal("/x.php")
		i.EditPolicy().RewriteQuery = model.Template{{Literal: "?path="}, {Variable: "2"}, {Variable: "and_args"}}
	})
	for path, want := range map[string]string{
		"/api/v1/a%20b?q=1": "path=v1/a%20b&q=1", "/api/100%25": "path=100%25", "/api/a%2Fb": "path=a/b",
		"/api/x&admin=1": "path=x&admin=1", "/api/x%26admin=1": "path=x%26admin=1", "/api/1+1": "path=1%2B1",
	} {
		if got, want := w.get("http://x"+path), "200 /x.php?"+want+" host=x"; got != want {
			t.Errorf("with a query: %s, want %s", got, want)
		}
	}
}
