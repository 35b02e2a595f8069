package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
)

// seen is a backend that answers with the headers it got, sorted.
func seen(t *testing.T) string {
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		var lines []string
		for name, values := range r.Header {
			lines = append(lines, fmt.Sprintf("%s: %s", name, strings.Join(values, " | ")))
		}
		slices.Sort(lines)
		fmt.Fprintf(w, "Host: %s\n%s\n", r.Host, strings.Join(lines, "\n"))
	})
}

func TestABackendLearnsTheTruthAboutTheClient(t *testing.T) {
	w := start(t, nil)
	w.serve("x", seen(t))
	got := w.raw("GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n" +
		"X-Forwarded-For: 1.2.3.4\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: evil\r\nX-Forwarded-Port: 1\r\nX-Real-Ip: 1.2.3.4\r\n" +
		"X-Scheme: https\r\nX-Forwarded-Scheme: https\r\nForwarded: for=1.2.3.4\r\nX-Original-Forwarded-For: 5.6.7.8\r\n" +
		"X_Real_Ip: 1.2.3.4\r\nProxy: evil\r\nX-Request-Id: mine\r\n\r\n")
	_, got, _ = strings.Cut(got, "\r\n\r\n")
	want := fmt.Sprintf(`Host: x
X-Forwarded-For: 127.0.0.1
X-Forwarded-Host: x
X-Forwarded-Port: %d
X-Forwarded-Proto: http
X-Forwarded-Scheme: http
X-Minato-Passes: %s
X-Original-Forwarded-For: 1.2.3.4
X-Original-Forwarded-Host: evil
X-Real-Ip: 127.0.0.1
X-Request-Id: mine
X-Scheme: http
`, w.cfg.Ports.HTTP, w.chain.LoopToken)
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	over := w.get("https://x/")
	for _, line := range []string{"X-Forwarded-Proto: https\n", fmt.Sprintf("X-Forwarded-Port: %d\n", w.cfg.Ports.HTTPS)} {
		if !strings.Contains(over, line) {
			t.Errorf("over HTTPS there is no %q in\n%s", line, over)
		}
	}
}

func TestHopByHopHeadersEndHere(t *testing.T) {
	w := start(t, nil)
	w.serve("x", seen(t))
	got := w.raw(
		"GET / HTTP/1.1\r\nHost: x\r\nConnection: close, X-Mine\r\nX-Mine: 1\r\nKeep-Alive: 5\r\nProxy-Connection: x\r\n" +
			"Proxy-Authorization: secret\r\nTe: gzip\r\nTrailer: X\r\nX-Kept: 1\r\n\r\n")
	_, got, _ = strings.Cut(got, "\r\n\r\n")
	for _, name := range []string{"X-Mine", "Keep-Alive", "Proxy-", "\nTe:", "Trailer", "\nConnection"} {
		if strings.Contains(got, name) {
			t.Errorf("%s arrives:\n%s", name, got)
		}
	}
	if !strings.Contains(got, "X-Kept: 1") {
		t.Errorf("no X-Kept:\n%s", got)
	}
}

// TestHTTPIsNeverTunnelled: a backend that took the upgrade would get every later request past the rules.
func TestHTTPIsNeverTunnelled(t *testing.T) {
	w := start(t, nil)
	w.serve("x", seen(t))
	for _, upgrade := range []string{"h2c", "H2C", "h2c, websocket", "websocket, h2c", "HTTP/2.0", "TLS/1.0"} {
		got := w.raw("GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: " + upgrade +
			"\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n\r\n" + next)
		if !strings.HasPrefix(got, "HTTP/1.1 200 ") || strings.Contains(got, "Upgrade") ||
			strings.Contains(strings.ToLower(got), "http2-settings") {
			t.Errorf("Upgrade: %s gives\n%s", upgrade, got)
		}
	}
	// HTTP/2 without TLS is served only from the first byte on.
	if got := w.raw("GET / HTTP/1.1\r\nHost: x\r\n\r\nPRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"); strings.Contains(
		got, "\x00") || strings.Count(got, " 200 ") != 1 {
		t.Errorf("after another request, HTTP/2 is answered: %q", got)
	}
}

func TestHeadersAreBounded(t *testing.T) {
	w := start(t, nil)
	w.serve("x", seen(t))
	if got := w.raw("GET / HTTP/1.1\r\nHost: x\r\nA: " + strings.Repeat("a", 64<<10) + "\r\n\r\n"); !strings.HasPrefix(got,
		"HTTP/1.1 431 ") {
		t.Errorf("got %.100q", got)
	}
}

// TestATypeIsNeverGuessed: a browser would run a page that its owner gives out as text.
func TestATypeIsNeverGuessed(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header()["Content-Type"] = nil
		io.WriteString(w, "<html><script>")
	}))
	w.change(i, func(i *model.Ingress) { i.EditPolicy().HTTPSRedirect = model.RedirectNever })
	for _, scheme := range []string{"http", "https"} {
		if res, body := w.send(http.MethodGet, scheme+"://x/"); body == "" || len(res.Header["Content-Type"]) > 0 {
			t.Errorf("%s: %q as %q", scheme, body, res.Header["Content-Type"])
		}
	}
}

func TestOnlyIngressesOfIngressNginxInsistOnHTTPS(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", seen(t))
	for _, adopted := range []bool{true, false} {
		i = w.change(i, func(i *model.Ingress) { i.TakenOver, i.EditPolicy().HTTPSRedirect = adopted, model.RedirectNever })
		for scheme, want := range map[string]bool{"https": adopted, "http": false} {
			res, _ := w.send(http.MethodGet, scheme+"://x/")
			if got := res.Header.Get("Strict-Transport-Security") != ""; got != want {
				t.Errorf("adopted %t, %s: %t", adopted, scheme, got)
			}
		}
	}
}

// TestNamesOfWebSocketHeaders: some backends and clients only know them as RFC 6455 writes them.
func TestNamesOfWebSocketHeaders(t *testing.T) {
	w := start(t, nil)
	w.serve("x", streams(t, func(c net.Conn) {
		var head strings.Builder
		for r := bufio.NewReader(c); !strings.HasSuffix(head.String(), "\r\n\r\n"); {
			line, err := r.ReadString('\n')
			if err != nil {
				return
			}
			head.WriteString(line)
		}
		if strings.Contains(head.String(), "\nSec-WebSocket-Key: k\r\n") {
			io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
				"Sec-WebSocket-Accept: yes\r\n\r\n")
		}
	}))
	got := answersTo(t, w.plain, "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Key: k\r\n\r\n")
	if !strings.Contains(got, "\nSec-WebSocket-Accept: yes\r\n") {
		t.Errorf("the client gets\n%s", got)
	}
}

// Unless it is told otherwise, net/http accepts only 500.
func TestARequestMayHaveAlmostAThousandHeaders(t *testing.T) {
	w := start(t, nil)
	w.serve("x", streams(t, func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			io.WriteString(c, "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
		}
	}))

	for count, want := range map[int]string{990: "HTTP/1.1 204", 1010: "HTTP/1.1 431"} {
		request := "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n" + strings.Repeat("A: b\r\n", count) + "\r\n"
		if got := w.raw(request); !strings.HasPrefix(got, want) {
			t.Errorf("with %d headers: %.40q, want %s", count, got, want)
		}
	}
}
