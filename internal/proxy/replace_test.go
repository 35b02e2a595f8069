package proxy

import (
	"compress/gzip"
	"io"
	"net/http"
	"testing"

	"minato/internal/model"
)

func TestInstructionsForNginxReachOnlyTheClientsOfGateways(t *testing.T) {
	w, target := startSite(t, nil), freeTarget(t)
	app := backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Accel-Redirect", "/internal")
		w.Header().Set("X-Pad", "kept")
	})
	w.apply(gatewayAt("g", 80, target, plainListener), serviceAt("a", app),
		routeTo("g", "HTTPRoute", "r", "{"+refs("a")+"}", "x"))
	w.await(target, true)
	w.serve("x", app)
	for addr, want := range map[string]string{w.plain: "", at(target): "/internal"} {
		w.plain = addr
		res, _ := w.world.send(http.MethodGet, "http://x/")
		if res.Header.Get("X-Accel-Redirect") != want || res.Header.Get("X-Pad") != "kept" {
			t.Errorf("%v, want X-Accel-Redirect %q", res.Header, want)
		}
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
