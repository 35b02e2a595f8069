package proxy

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"minato/test/kit/poll"
)

const (
	passesHeader = "X-Minato-Passes"
	maxPasses    = 10
)

func TestALoopEnds(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", w.plain) // the proxy is its own backend
	if got := w.get("http://x/"); !strings.HasPrefix(got, "508 ") {
		t.Errorf("got %s", got)
	}
	poll.Until(t, "all requests to end", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
	// The last one is refused before its Ingress is known.
	if n := w.metric("requests_total "+i.Name.Name+" default 5xx") + w.metric("requests_total   5xx"); n != maxPasses+1 {
		t.Errorf("the request passed %d times, want %d", n, maxPasses+1)
	}
}

// TestAPodMayAskTheSameIngress: with the headers that it got, as a proxy in a pod does.
func TestAPodMayAskTheSameIngress(t *testing.T) {
	w := start(t, nil)
	w.serve("inner", saying(t, "inner"))
	client := w.client(false, nil)
	w.serve("outer", backend(t, func(rw http.ResponseWriter, r *http.Request) {
		req, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "http://inner/", nil)
		if err != nil {
			t.Error(err)
			return
		}
		req.Header = r.Header.Clone()
		res, err := client.Do(req)
		if err != nil {
			t.Error(err)
			return
		}
		defer res.Body.Close()
		io.Copy(rw, res.Body)
	}))
	if got := w.get("http://outer/"); got != "200 inner" {
		t.Error(got)
	}
}

// TestMarksOfALoop: a client cannot take them away from a request that goes round, nor guess them.
func TestMarksOfALoop(t *testing.T) {
	w := start(t, nil)
	var asked atomic.Int32
	w.serve("loop", w.plain)
	w.serve("x", backend(t, func(_ http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if marks := r.Header[passesHeader]; len(marks) != 11 || marks[10] != w.chain.LoopToken {
			t.Errorf("marks %q", marks)
		}
	}))
	guess := strings.Repeat(passesHeader+": 0123456789abcdef\r\n", 10)
	if got := w.raw("GET / HTTP/1.1\r\nHost: x\r\nConnection: close, " + passesHeader + "\r\n" + guess +
		"\r\n"); !strings.HasPrefix(got, "HTTP/1.1 200 ") || asked.Load() != 1 {
		t.Errorf("with foreign marks: %s", got)
	}
	if got := w.raw("GET / HTTP/1.1\r\nHost: loop\r\nConnection: close, " + passesHeader +
		"\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 508 ") {
		t.Errorf("with a Connection header that names the marks: %s", got)
	}
}
