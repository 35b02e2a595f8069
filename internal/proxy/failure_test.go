package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"minato/internal/model"
)

// withErrorPages serves host x by a backend whose status is the path of the request. The default backend answers errors
// 401, 404, 413 and 502.
func withErrorPages(t *testing.T) (*world, *model.Ingress) {
	w := start(t, nil)
	i := w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		var status int
		fmt.Sscanf(r.URL.Path, "/%d", &status)
		w.Header().Set("Www-Authenticate", "Basic")
		w.WriteHeader(status)
		fmt.Fprintf(w, "%d by the backend", status)
	}))
	pages := backend(t, func(w http.ResponseWriter, r *http.Request) {
		var status int
		h := r.Header
		fmt.Sscan(h.Get("X-Code"), &status)
		w.Header().Set("Content-Type", "text/page")
		w.WriteHeader(status)
		body, _ := io.ReadAll(r.Body)
		fmt.Fprint(w, r.Method, r.RequestURI, string(body), " for ", h.Get("X-Original-Uri"), " as ", h.Get("X-Format"), " of ",
			h.Get("X-Namespace"), "/", h.Get("X-Ingress-Name"), " ", h.Get("X-Service-Name"), ":", h.Get("X-Service-Port"))
	})
	w.edit(func(e *model.Editor) { e.SetService(newService("pages", pages)) })
	return w, w.change(i, func(i *model.Ingress) {
		policy := i.EditPolicy()
		policy.DefaultBackend.Service, policy.CustomErrors = "pages", []int{401, 404, 413, 502}
		i.EditPolicy().MaxBody = 5
	})
}

func TestTheDefaultBackendAnswersErrors(t *testing.T) {
	w, _ := withErrorPages(t)
	const page = "GET/ for %s as text/html of default/i-x x:80"
	for _, c := range []struct{ method, path, body, want string }{
		{"GET", "/404?a=b", "", "404 " + fmt.Sprintf(page, "/404?a=b")},
		{"POST", "/404", "hello", "404 " + fmt.Sprintf(page, "/404")},
		{"HEAD", "/404", "", "404 "},
		{"POST", "/200", "longer", "413 " + fmt.Sprintf(page, "/200")}, // an error of the proxy itself
		{"GET", "/500", "", "500 500 by the backend"},
		{"GET", "/200", "", "200 200 by the backend"},
	} {
		req, err := http.NewRequestWithContext(t.Context(), c.method, "http://x"+c.path, strings.NewReader(c.body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Accept", "text/html")
		res, err := w.client(false, nil).Do(req)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		if got := fmt.Sprintf("%d %s", res.StatusCode, body); err != nil || got != c.want {
			t.Errorf("%s %s: %q (%v), want %q", c.method, c.path, got, err, c.want)
		}
		res.Body.Close()
	}
}

// TestAnErrorPageStillAsksForThePassword: browsers show their dialog only with this header.
func TestAnErrorPageStillAsksForThePassword(t *testing.T) {
	w, i := withErrorPages(t)
	check := func(who string) {
		if res, _ := w.send(http.MethodGet, "http://x/401"); res.Header.Get("Www-Authenticate") == "" ||
			res.Header.Get("Content-Type") != "text/page" || res.StatusCode != 401 {
			t.Errorf("%s: %d %v", who, res.StatusCode, res.Header)
		}
	}
	check("the backend")
	w.change(i, func(i *model.Ingress) { i.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{}} })
	check("the proxy")
}

func TestWithoutReadyBackendsTheDefaultBackendGetsTheRequests(t *testing.T) {
	w, _ := withErrorPages(t)
	w.edit(func(e *model.Editor) { e.SetService(newService("x")) })
	_, body := w.send(http.MethodGet, "http://x/style.css")
	if want := "GET/style.css for /style.css as  of default/i-x x:80"; body != want {
		t.Errorf("%q, want %q", body, want)
	}
}

func TestAnErrorStaysIfTheDefaultBackendFailsToo(t *testing.T) {
	w, i := withErrorPages(t)
	for _, pages := range [][]string{{nobody(t)}, {}} {
		w.edit(func(e *model.Editor) { e.SetService(newService("pages", pages...)) })
		w.change(i, func(i *model.Ingress) {})
		if got := w.get("http://x/404"); !strings.HasPrefix(got, "404 404 ") {
			t.Errorf("default backend at %v: %s", pages, got)
		}
	}
	w.edit(func(e *model.Editor) { e.SetService(newService("x", nobody(t))) })
	if got := w.get("http://x/"); !strings.HasPrefix(got, "502 ") {
		t.Error(got)
	}
}

func TestTheDefaultBackendAnswersAnErrorDuringAnUpload(t *testing.T) {
	w, i := withErrorPages(t)
	w.change(i, func(i *model.Ingress) { i.EditPolicy().MaxBody = 0 })
	w.edit(func(e *model.Editor) {
		e.SetService(newService("x", streams(t, func(c net.Conn) {
			if req, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
				io.CopyN(io.Discard, req.Body, 4)
				io.WriteString(c, "HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")
				io.Copy(io.Discard, c)
			}
		})))
	})
	got := w.raw("PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 413 ") || !strings.Contains(got, "text/page") {
		t.Errorf("%q", got)
	}
}
