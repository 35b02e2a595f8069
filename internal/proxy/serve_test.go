package proxy

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"minato/internal/model"
	"minato/test/kit/poll"
)

func TestRequestsGoByHostAndPath(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x.example.com", saying(t, "root"))
	w.serve("y.example.com", saying(t, "other"))
	w.edit(func(e *model.Editor) { e.SetService(newService("api", saying(t, "api"))) })
	w.change(i, func(i *model.Ingress) {
		i.Rules = append(i.Rules, model.IngressRule{Host: "x.example.com", Paths: []model.IngressPath{
			{Path: "/api", Backend: model.IngressBackend{Service: "api", Port: 80}},
		}})
	})
	for url, want := range map[string]string{
		"http://x.example.com/":                "200 root",
		"http://x.example.com/api/v1":          "200 api",
		"http://x.example.com/apis":            "200 root",
		"http://x.example.com/z/../api":        "200 api",
		"http://Y.example.com./":               "200 other",
		"http://z.example.com/":                "404 404 Not Found\nNo Ingress has a rule for this host and path.\n",
		"http://x.example.com/api%2fv1":        "200 root",
		"http://x.example.com/a%00b":           "400 400 Bad Request\nThe path is ambiguous: NUL, unescaped backslashes and hidden steps to other folders are not served.\n",
		"https://x.example.com/api/?q=1;2&%zz": "200 api",
	} {
		if got := w.get(url); got != want {
			t.Errorf("%s: %q, want %q", url, got, want)
		}
	}
}

func TestErrorsOfBackends(t *testing.T) {
	w := start(t, nil)
	release := make(chan struct{})
	w.change(w.serve("slow", backend(t, func(http.ResponseWriter, *http.Request) { <-release })),
		func(i *model.Ingress) { i.EditPolicy().Upstream.ReadTimeout = 150 * time.Millisecond })
	defer close(release)
	w.serve("none")
	w.serve("dead", nobody(t))
	w.serve("rubbish", rubbish(t, "SSH-2.0-OpenSSH\r\n\r\n"))
	for host, want := range map[string]string{
		"slow":    "504 504 Gateway Timeout\nThe backend did not answer in time.\n",
		"none":    "503 503 Service Unavailable\nThe Service behind this address has no backend that is ready.\n",
		"dead":    "502 502 Bad Gateway\nThe backend could not be reached, or its answer was not HTTP.\n",
		"rubbish": "502 502 Bad Gateway\nThe backend could not be reached, or its answer was not HTTP.\n",
	} {
		if got := w.get("http://" + host + "/"); got != want {
			t.Errorf("%s: %q", host, got)
		}
	}
}

// rubbish is a backend that answers everything with the same bytes and closes.
func rubbish(t *testing.T, answer string) string {
	return streams(t, func(c net.Conn) {
		c.Read(make([]byte, 4096))
		io.WriteString(c, answer)
	})
}

func TestABackendThatKeepsSendingIsNotCutOff(t *testing.T) {
	w := start(t, func(c *Config) { c.Timeouts.BackendIO = shortTimeout })
	w.serve("x", backend(t, func(w http.ResponseWriter, _ *http.Request) {
		for range 15 {
			time.Sleep(shortTimeout / 10)
			io.WriteString(w, ".")
			w.(http.Flusher).Flush()
		}
	}))
	w.gets("GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", strings.Repeat("\r\n1\r\n.", 15)+"\r\n0\r\n")
}

func TestRedirectToHTTPS(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x.example.com", saying(t, "x"))
	i = w.change(i, func(i *model.Ingress) { i.TLS = []model.IngressTLS{{Hosts: []string{"x.example.com"}}} })
	res, err := w.client(false, nil).Post("http://x.example.com:80/a%20b/./c?d=/e", "text/plain",
		strings.NewReader("body"))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	want := fmt.Sprintf("https://x.example.com:%d/a%%20b/c?d=/e", w.cfg.Ports.HTTPS)
	if got := res.Header.Get("Location"); res.StatusCode != 308 || got != want {
		t.Errorf("%d to %s, want 308 to %s", res.StatusCode, got, want)
	}
	if got := w.get("https://x.example.com/"); got != "200 x" {
		t.Errorf("over HTTPS: %s", got)
	}
	w.change(i, func(i *model.Ingress) { i.EditPolicy().HTTPSRedirect = model.RedirectNever })
	if got := w.get("http://x.example.com/"); got != "200 x" {
		t.Errorf("where the annotation forbids it: %s", got)
	}
}

// TestAClosedRouteReachesNoBackend: neither over HTTPS, nor by a redirect, nor while the change is under way.
func TestAClosedRouteReachesNoBackend(t *testing.T) {
	w := start(t, nil)
	var reached atomic.Int32
	i := w.serve("x", backend(t, func(http.ResponseWriter, *http.Request) { reached.Add(1) }))
	cp := *i
	cp.SetProtection(model.UnsupportedProtection{Annotations: []string{"auth-url"}})
	cp.TLS = []model.IngressTLS{{Hosts: []string{"x"}}}
	next := w.snapshot.Edit(func(e *model.Editor) { e.SetIngress(&cp) })
	want := "503 503 Service Unavailable\nThis address asks for a protection that is not available here.\n"
	for _, step := range []func() error{
		func() error { return w.Withdraw(t.Context(), next) },
		func() error { return w.Publish(t.Context(), next, nil) },
	} {
		if err := step(); err != nil {
			t.Fatal(err)
		}
		for _, url := range []string{"http://x/", "https://x/a"} {
			if got := w.get(url); got != want {
				t.Errorf("%s: %q", url, got)
			}
		}
	}
	if n := reached.Load(); n > 0 {
		t.Errorf("the backend got %d requests", n)
	}
}

// TestWhatOnlyHTTP2CanSay would make another request line of HTTP/1 for the backend.
func TestWhatOnlyHTTP2CanSay(t *testing.T) {
	w := start(t, nil)
	var reached atomic.Int32
	w.serve("x", backend(t, func(http.ResponseWriter, *http.Request) { reached.Add(1) }))
	for name, c := range map[string]struct{ method, path string }{
		"a space in the query":      {"GET", "/?a HTTP/1.1"},
		"a step behind a line feed": {"GET", "/a%0A.."},
		"a space in the method":     {"GET /admin", "/"},
	} {
		if status := overHTTP2(t, w.plain, c.method, "x", c.path); status != "400" || reached.Load() > 0 {
			t.Errorf("%s: status %s, the backend got %d requests", name, status, reached.Load())
		}
	}
}

// overHTTP2 sends a request that no usual client would, and returns the status.
func overHTTP2(t *testing.T, addr, method, host, path string) string {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(wait))
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for name, value := range map[string]string{":method": method, ":path": path, ":scheme": "http", ":authority": host} {
		encoder.WriteField(hpack.HeaderField{Name: name, Value: value})
	}
	io.WriteString(c, http2.ClientPreface)
	frames := http2.NewFramer(c, c)
	frames.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	frames.WriteSettings()
	frames.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndStream: true, EndHeaders: true})
	for {
		frame, err := frames.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if head, ok := frame.(*http2.MetaHeadersFrame); ok {
			return head.PseudoValue("status")
		}
	}
}

func TestMethodsThatAreNotServed(t *testing.T) {
	w := start(t, nil)
	var reached atomic.Int32
	w.serve("x", backend(t, func(http.ResponseWriter, *http.Request) { reached.Add(1) }))
	for _, request := range []string{
		"CONNECT x:80 HTTP/1.1\r\nHost: x:80\r\nConnection: close\r\n\r\n",
		"TRACE / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
	} {
		if got := w.raw(request); !strings.HasPrefix(got, "HTTP/1.1 405 ") {
			t.Errorf("%q gives %q", request, got)
		}
	}
	if reached.Load() > 0 {
		t.Error("the backend was reached")
	}
}

func TestLimitOfBodies(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		n, err := io.Copy(io.Discard, r.Body)
		fmt.Fprintf(w, "%d %v", n, err)
	}))
	body := func(n int) io.Reader { return strings.NewReader(strings.Repeat("x", n)) }
	if got := do(t, w.client(false, nil), "POST", "http://x/", body(3<<20)); got != "200 3145728 <nil>" {
		t.Errorf("without a limit: %s", got)
	}
	w.change(i, func(i *model.Ingress) { i.EditPolicy().MaxBody = 1000 })
	for name, c := range map[string]struct {
		body io.Reader
		want string
	}{
		"as allowed": {body(1000), "200 1000 <nil>"},
		"too long": {body(1001),
			"413 413 Request Entity Too Large\nThe request is larger than its rule allows.\n"},
		"too long, in parts": {io.MultiReader(body(600), body(600)),
			"413 413 Request Entity Too Large\nThe request is larger than its rule allows.\n"},
	} {
		if got := do(t, w.client(false, nil), "POST", "http://x/", c.body); got != c.want {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestAClientThatStopsInABodyIsAnsweredAndLosesItsConnection(t *testing.T) {
	w := start(t, func(c *Config) { c.Timeouts.ClientIO = shortTimeout })
	w.serve("none")
	w.serve("x", backend(t, func(_ http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body) }))
	for host, status := range map[string]string{"x": "408", "none": "503", "unknown": "404"} {
		w.gets("POST / HTTP/1.1\r\nHost: "+host+"\r\nContent-Length: 10\r\n\r\nhalf", "HTTP/1.1 "+status)
	}
}

// shortTimeout is a timeout that a test waits for. It is far above the pauses of a busy machine.
const shortTimeout = 2 * time.Second

// gets sends a request once, and checks that its answer contains a text.
func (w *world) gets(request, want string) {
	w.t.Helper()
	if got := w.raw(request); !strings.Contains(got, want) {
		w.t.Errorf("the answer %q lacks %q", got, want)
	}
}

func TestAResponseMayTakeLongerThanAClientMayBeSilent(t *testing.T) {
	w := start(t, func(c *Config) { c.Timeouts.ClientIO = shortTimeout })
	w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		time.Sleep(shortTimeout * 3 / 2)
		io.WriteString(w, "late")
	}))
	w.gets("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbody", "\r\n\r\nlate")
}

// TestASilentBackendGetsARequestOnce: a connection that was used before is no reason to send the request again, so that
// the client would wait twice as long.
func TestASilentBackendGetsARequestOnce(t *testing.T) {
	w := start(t, nil)
	var requests atomic.Int32
	i := w.serve("x", backend(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/silent" {
			requests.Add(1)
			<-r.Context().Done()
		}
	}))
	w.change(i, func(i *model.Ingress) { i.EditPolicy().Upstream.ReadTimeout = 200 * time.Millisecond })
	w.get("http://x/")
	got := w.get("http://x/silent")
	poll.Until(t, "a request", func() bool { return requests.Load() > 0 })
	if !strings.HasPrefix(got, "504 ") || requests.Load() != 1 {
		t.Errorf("the backend got %d requests, and the client %q", requests.Load(), got)
	}
}
