package proxy

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"minato/internal/model"
)

func TestInstructionsForNginxReachOnlyTheClientsOfGateways(t *testing.T) {
	w, target := startSite(t, nil), freeTarget(t)
	app := backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Accel-Charset", "utf-8")
		w.Header().Set("X-Pad", "kept")
	})
	w.apply(gatewayAt("g", 80, target, plainListener), serviceAt("a", app),
		routeTo("g", "HTTPRoute", "r", "{"+refs("a")+"}", "x"))
	w.await(target, true)
	w.serve("x", app)
	for addr, want := range map[string]string{w.plain: "", at(target): "utf-8"} {
		w.plain = addr
		res, _ := w.world.send(http.MethodGet, "http://x/")
		if res.Header.Get("X-Accel-Charset") != want || res.Header.Get("X-Pad") != "kept" {
			t.Errorf("%v, want X-Accel-Charset %q", res.Header, want)
		}
	}
}

func TestAnIngressReportsXAccelRedirectInsteadOfSendingAnEmptyFile(t *testing.T) {
	failures := make(chan model.BackendFailure, 1)
	w := startSite(t, func(c *Config) { c.OnBackendFailure = func(f model.BackendFailure) { failures <- f } })
	target := freeTarget(t)
	app := backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Accel-Redirect", "/internal")
		w.Header().Set("Content-Disposition", "attachment")
	})
	w.apply(gatewayAt("g", 80, target, plainListener), serviceAt("a", app), routeTo("g", "HTTPRoute", "r", to("a"), "x"))
	w.await(target, true)
	w.serve("x", app)

	for addr, want := range map[string]string{w.plain: "502  ", at(target): "200 /internal attachment"} {
		w.plain = addr
		res, _ := w.world.send(http.MethodGet, "http://x/")
		got := fmt.Sprint(res.StatusCode, " ", res.Header.Get("X-Accel-Redirect"), " ", res.Header.Get("Content-Disposition"))
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if len(failures) != 1 || !strings.Contains((<-failures).Text, "X-Accel-Redirect") {
		t.Error("no failure names the header")
	}
}

func TestCompressedEventsArriveOneByOne(t *testing.T) {
	eachProtocol(t, func(t *testing.T, http2 bool) {
		w, next := start(t, nil), make(chan struct{}, 3)
		w.change(w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
			for range cap(next) {
				io.WriteString(w, "event")
				http.NewResponseController(w).Flush()
				select {
				case <-next:
				case <-r.Context().Done():
				}
			}
		})), func(i *model.Ingress) {
			i.TakenOverConfig = &model.ProxyConfig{
				Compression: &model.Compression{Gzip: &model.CompressionOptions{Level: 1, MinLength: 256, Types: []string{"*"}}}}
		})
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://x/", nil)
		req.Header.Set("Accept-Encoding", "gzip")
		res, err := w.client(http2, nil).Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		events, err := gzip.NewReader(res.Body)
		if err != nil {
			t.Fatal(err)
		}
		for range cap(next) {
			got := make([]byte, len("event"))
			if _, err := io.ReadFull(events, got); err != nil || string(got) != "event" {
				t.Fatalf("%q, %v", got, err)
			}
			next <- struct{}{}
		}
	})
}

func TestABackendCanGetAConnectionForEachRequest(t *testing.T) {
	w, peers := start(t, nil), map[string]bool{}
	w.change(w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		if io.WriteString(w, r.RemoteAddr); !r.Close {
			t.Error("the backend is not told that the connection ends")
		}
	})), func(i *model.Ingress) { i.EditPolicy().ProxyOptions.DisableKeepAlive = true })
	if peers[w.get("http://x/")] = true; peers[w.get("http://x/")] {
		t.Error("two requests have the same connection")
	}
}
