package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// mirrored serves host x with a mirror, which tells all requests that it gets.
func mirrored(t *testing.T, m model.Mirror) (w *world, copies <-chan string) {
	got := make(chan string, 1000)
	w = start(t, nil)
	mirror := backend(t, func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Errorf("the mirror got a part of a request: %v", err)
		}
		got <- fmt.Sprintf("%s %s%s %s%s", r.Method, r.Host, r.RequestURI, r.Header.Get("X-Real-Ip"), body)
		http.Error(w, "the answer of the mirror", http.StatusInternalServerError)
	})
	m.Server = "http://mirror.default.svc"
	i := w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		io.WriteString(w, "real")
	}))
	w.edit(func(e *model.Editor) { e.SetService(newService("mirror", mirror)) })
	w.change(i, func(i *model.Ingress) { i.EditPolicy().Mirrors = []model.Mirror{m} })
	return w, got
}

func TestAMirrorGetsCopies(t *testing.T) {
	uri := model.Template{{Literal: "/copy"}, {Variable: "request_uri"}}
	for name, c := range map[string]struct {
		mirror       model.Mirror
		method, body string
		want         string
	}{
		"as they are":          {model.Mirror{}, "GET", "", "GET x/a%20b?c=d 127.0.0.1"},
		"with their bodies":    {model.Mirror{}, "POST", "hello", "POST x/a%20b?c=d 127.0.0.1hello"},
		"without their bodies": {model.Mirror{WithoutBody: true}, "PUT", "hello", "PUT x/a%20b?c=d 127.0.0.1"},
		"for another host":     {model.Mirror{Host: "test"}, "GET", "", "GET test/a%20b?c=d 127.0.0.1"},
		"at another path":      {model.Mirror{Path: uri}, "GET", "", "GET x/copy/a%20b?c=d 127.0.0.1"},
	} {
		w, copies := mirrored(t, c.mirror)
		got := do(t, w.client(false, nil), c.method, "http://x/a%20b?c=d", strings.NewReader(c.body))
		if got != "200 real" {
			t.Errorf("%s: the client gets %q", name, got)
		}
		if got := <-copies; got != c.want {
			t.Errorf("%s: the mirror gets %q, want %q", name, got, c.want)
		}
		w.stop()
	}
}

const (
	maxCopies     = 64
	maxCopiedBody = 1 << 20
)

// sent waits for all copies of the requests that were answered, and returns how many have arrived.
func (w *world) sent(copies <-chan string) int {
	poll.Until(w.t, "the end of all requests", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
	poll.Until(w.t, "the end of all copies", func() bool { return w.chain.MirrorsInFlight() == 0 })
	return len(copies)
}

func TestOnlyAShareOfTheRequestsIsCopied(t *testing.T) {
	for _, c := range []struct{ weight, total, least, most int }{{0, 10, 0, 0}, {10, 10, 100, 100}, {5, 10, 10, 90}} {
		w, copies := mirrored(t, model.Mirror{Weight: c.weight, WeightTotal: c.total})
		for range 100 {
			w.get("http://x/")
			w.sent(copies)
		}
		if n := len(copies); n < c.least || n > c.most {
			t.Errorf("%d of %d: %d of 100 requests are copied", c.weight, c.total, n)
		}
		w.stop()
	}
}

func TestLargeBodiesAreNotCopied(t *testing.T) {
	w, copies := mirrored(t, model.Mirror{})
	for body, want := range map[string]int{
		strings.Repeat("a", maxCopiedBody): 1, strings.Repeat("a", maxCopiedBody+1): 0,
	} {
		for _, r := range []io.Reader{strings.NewReader(body), io.MultiReader(strings.NewReader(body))} { // of unknown length
			if got := do(t, w.client(false, nil), http.MethodPost, "http://x/", r); got != "200 real" {
				t.Error(got)
			}
			if got := w.sent(copies); got != want {
				t.Errorf("%d bytes: %d copies, want %d", len(body), got, want)
			}
			for len(copies) > 0 {
				<-copies
			}
		}
	}
	for range 65 { // all the memory for copies, if it were not given back
		do(t, w.client(false, nil), http.MethodPost, "http://x/", io.MultiReader(strings.NewReader("a")))
		if got := w.sent(copies); got != 1 {
			t.Fatalf("%d copies after many others", got)
		}
		<-copies
	}
}

// TestASlowMirrorMissesRequests: its requests are answered all the same, and only some of them wait for it.
func TestASlowMirrorMissesRequests(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", saying(t, "fast"))
	wake, reached := make(chan bool), make(chan bool, 1000)
	slow := backend(t, func(http.ResponseWriter, *http.Request) {
		reached <- true
		<-wake
	})
	t.Cleanup(func() { close(wake) }) // before the mirror is closed
	w.edit(func(e *model.Editor) { e.SetService(newService("mirror", slow)) })
	w.change(i, func(i *model.Ingress) { i.EditPolicy().Mirrors = []model.Mirror{{Server: "http://mirror.default.svc"}} })
	c := w.client(false, nil)
	for range 2 * maxCopies {
		if got := do(t, c, http.MethodGet, "http://x/", nil); got != "200 fast" {
			t.Fatal(got)
		}
	}
	for range maxCopies {
		<-reached
	}
	if n := w.chain.MirrorsInFlight(); n != maxCopies || len(reached) > 0 {
		t.Errorf("%d copies wait for the mirror, want %d", n, maxCopies)
	}
}

func TestAMirrorThatDoesNotExistDisturbsNobody(t *testing.T) {
	w, copies := mirrored(t, model.Mirror{})
	w.edit(func(e *model.Editor) { e.DeleteService(newService("mirror").Name) })
	if got := do(t, w.client(false, nil), http.MethodPost, "http://x/", strings.NewReader("a")); got != "200 real" {
		t.Error(got)
	}
	if n := w.sent(copies); n != 0 {
		t.Errorf("%d copies", n)
	}
}

// TestCopiesAreNotCopiedAgain: otherwise, a mirror that is a host of the same proxy would get its own copies.
func TestCopiesAreNotCopiedAgain(t *testing.T) {
	w := start(t, nil)
	var requests atomic.Int32
	i := w.serve("x", backend(t, func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	w.change(i, func(i *model.Ingress) {
		i.EditPolicy().Mirrors = []model.Mirror{{Server: "http://x"}, {Server: "http://x"}}
	})
	w.get("http://x/")
	w.sent(nil)
	if n := requests.Load(); n != 3 {
		t.Errorf("the backend got %d requests, want one and two copies", n)
	}
}

func TestAMirrorGetsRequestsThatFindNoBackend(t *testing.T) {
	w, copies := mirrored(t, model.Mirror{})
	w.edit(func(e *model.Editor) { e.SetService(newService("x")) })
	if got := w.get("http://x/"); !strings.HasPrefix(got, "503 ") || w.sent(copies) != 1 {
		t.Errorf("%d copies, and the client gets %s", len(copies), got)
	}
}

func TestAMirrorOutsideOfTheClusterNeedsAValidCertificate(t *testing.T) {
	copies := make(chan string, 1)
	mirror := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { copies <- "" }))
	mirror.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)
	mirror.StartTLS()
	t.Cleanup(mirror.Close)

	app := saying(t, "a")
	s := startSite(t, func(c *Config) {
		c.AccessLogWriter = io.Discard
		c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			if address != app {
				address = mirror.Listener.Addr().String()
			}
			return new(net.Dialer).DialContext(ctx, network, address)
		}
	})
	s.takeOver(nil)

	for class, want := range map[string]int{"minato": 0, "nginx": 1} {
		s.apply(ownClass, serviceAt("a", app), tlsIngress("a", class, "x", "mirror-target=https://192.0.2.1/"))
		poll.Until(t, "listening", s.Listening)
		begins(t, class, s.world.get("http://x/"), "200 a")
		if got := s.sent(copies); got != want {
			t.Errorf("class %s: %d copies, want %d", class, got, want)
		}
		for len(copies) > 0 {
			<-copies
		}
	}
}
