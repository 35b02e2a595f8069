package proxy

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/test/kit/proxytest"
)

const hello = proxytest.HelloResponse

func TestARequestSurvivesTheEndOfAKeptConnection(t *testing.T) {
	w := start(t, nil)
	w.serve("x", proxytest.StartScriptedBackend(t, []string{hello}, []string{hello, hello}))
	for i := range 3 { // the backend ends its first connection when it has read the second request
		if got := w.get("http://x/"); got != "200 hello" {
			t.Errorf("request %d: %s", i, got)
		}
	}
}

func TestHeadersOfResponsesAreBounded(t *testing.T) {
	w := start(t, nil)
	w.serve("x", proxytest.StartScriptedBackend(t,
		[]string{"HTTP/1.1 200 OK\r\nA: " + strings.Repeat("x", message.MaxResponseHeaderBytes) + "\r\n\r\n"}))
	if got := w.get("http://x/"); !strings.HasPrefix(got, "502 ") {
		t.Errorf("%.100s", got)
	}
}

func TestABodyMayBeLargerThanHeaders(t *testing.T) {
	w := start(t, nil)
	large := strings.Repeat("x", 2*message.MaxResponseHeaderBytes)
	w.serve("x", saying(t, large))
	if got := w.get("http://x/"); got != "200 "+large {
		t.Errorf("%d bytes came", len(got))
	}
}

func TestAnUpgradeSurvivesTheEndOfAKeptConnection(t *testing.T) {
	w := start(t, nil)
	w.serve("x", proxytest.StartScriptedBackend(t, []string{hello},
		[]string{"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"}))
	const get = "GET / HTTP/1.1\r\nHost: x\r\n"
	got := statuses(t, w.plain, get+"\r\n"+get+"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	if got != "200 101" {
		t.Error(got)
	}
}

func TestHeadersOfTheServerForAuthenticationHaveASmallerBound(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", saying(t, "app"))
	w.change(i, func(i *model.Ingress) {
		*i.EditPolicy() = annotated(t, map[string]string{"auth-url": "http://auth.default.svc/"})
	})
	var size atomic.Int32
	auth := backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("A", strings.Repeat("x", int(size.Load())))
	})
	w.edit(func(e *model.Editor) { e.SetService(newService("auth", auth)) })
	for n, want := range map[int32]string{60 << 10: "200 ", 70 << 10: "500 "} {
		size.Store(n)
		if got := w.get("http://x/"); !strings.HasPrefix(got, want) {
			t.Errorf("%d bytes: %.40s", n, got)
		}
	}
}
