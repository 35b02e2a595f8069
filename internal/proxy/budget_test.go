package proxy

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/test/kit/poll"
)

// limited starts a world in a process with so many files and so much memory.
func limited(t *testing.T, files int, memory int64) (*world, *connlimit.Limits) {
	limits := connlimit.NewWithCapacity(files, memory, slog.New(slog.DiscardHandler))
	return start(t, func(c *Config) {
		c.Budget, c.HandoverSockets = limits.Budget, handover.New()
		c.HandoverSockets.WrapListeners(limits.Listener)
	}), limits
}

// dialFrom connects as the client 127.0.0.N.
func (w *world) dialFrom(n byte) net.Conn {
	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, n)}}).Dial("tcp", w.plain)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(wait))
	return c
}

func endless(w http.ResponseWriter, r *http.Request) {
	http.NewResponseController(w).Flush()
	<-r.Context().Done()
}

func TestTheStreamsOfOneClientLeaveRoomForOthers(t *testing.T) {
	w, limits := limited(t, 256, 1<<40) // 48 requests, of which 6 are for anybody
	w.serve("events", backend(t, endless))
	w.serve("other", saying(t, "hello"))
	greedy, statuses := w.client(true, nil), map[int]int{}
	for range 40 {
		res, err := greedy.Get("https://events/")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		statuses[res.StatusCode]++
	}
	if statuses[200] != 6+42/2 || statuses[503] != 13 {
		t.Errorf("the statuses are %v", statuses)
	}
	poll.Until(t, "the refusals to count as the client's limit", func() bool {
		return w.metric("requests_by_cause_total limited i-events default") == 13
	})
	begins(t, "another client", askOver(w.dialFrom(2), "other"), "200 hello")
	if all := metrics(t, limits); all["minato_proxy_refused_total files"] != 13 {
		t.Errorf("the metrics are %v", all)
	}
}

// A body could wait for the client, and no budget would count that.
func TestARequestWithoutRoomGetsNoBody(t *testing.T) {
	w, _ := limited(t, 256, 1<<40)
	w.change(w.serve("events", backend(t, endless)), func(i *model.Ingress) {
		i.TakenOverConfig = &model.ProxyConfig{Headers: model.ClassHeaders{Response: []model.Header{
			{Name: "X-A", Value: slices.Repeat(model.Template{{Variable: "args"}}, 100)}}}}
	})
	greedy := w.client(true, nil)
	for _, query := range append(make([]string, 40), strings.Repeat("a", 1000)) {
		res, err := greedy.Get("https://events/?" + query)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if query != "" && (res.StatusCode != 503 || res.ContentLength != 0) {
			t.Errorf("with variables that are too long: status %d with %d bytes", res.StatusCode, res.ContentLength)
		}
	}
}

func TestAMirrorThatHangsLeavesHalfOfTheRoom(t *testing.T) {
	w, _ := limited(t, 256, 1<<40) // 48 requests, of which 6 are for anybody
	w.serve("slow", backend(t, func(http.ResponseWriter, *http.Request) { <-t.Context().Done() }))
	w.change(w.serve("x", saying(t, "ok")), func(i *model.Ingress) {
		i.EditPolicy().Mirrors = []model.Mirror{{Server: "http://slow.default.svc"}}
	})
	c := w.dialFrom(1)
	for range 48 {
		begins(t, "a request", askOver(c, "x"), "200")
	}
	if n := w.chain.MirrorsInFlight(); n == 0 || n > 6+42/2 {
		t.Errorf("%d copies are on their way", n)
	}
}

func TestIdleConnectionsToBackendsMakeRoom(t *testing.T) {
	w, _ := limited(t, 64, 1<<40) // 14 connections to backends
	var open atomic.Int32
	w.serve("first")
	c := w.dialFrom(1)
	for n := range 30 {
		w.serve(fmt.Sprint("x", n), streams(t, func(c net.Conn) {
			open.Add(1)
			defer open.Add(-1)
			for _, state := range []string{"new", "old"} {
				http.ReadRequest(bufio.NewReader(c))
				io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n"+state)
			}
		}))
		begins(t, "a request", askOver(c, fmt.Sprint("x", n)), "200 new")
	}
	begins(t, "the connection to the first backend", askOver(c, "x0"), "200 new")
	poll.Until(t, "the end of idle connections", func() bool { return open.Load() <= 14 })
}

func TestTheOldestIdleConnectionMakesRoom(t *testing.T) {
	w, _ := limited(t, 64, 1<<40) // 16 connections, 8 for each client
	w.serve("x", saying(t, "ok"))
	w.serve("events", backend(t, endless))
	busy := w.dialFrom(1)
	defer busy.Close()
	io.WriteString(busy, "GET / HTTP/1.1\r\nHost: events\r\n\r\n")
	busy.Read(make([]byte, 1))
	var idle []net.Conn
	for n := range 15 {
		idle = append(idle, w.dialFrom(byte(2+n/8)))
	}
	begins(t, "a new client", askOver(w.dialFrom(4), "x"), "200")
	begins(t, "a client with many connections", askOver(w.dialFrom(3), "x"), "200")
	for n, c := range idle {
		begins(t, fmt.Sprint("connection ", n), askOver(c, "x"), map[bool]string{true: "closed", false: "200"}[n%8 == 0])
	}
}

func TestVariablesCannotMultiplyARequest(t *testing.T) {
	cookie := model.Template{{Variable: "http_cookie"}}
	long := slices.Repeat(cookie, 3000)
	many := slices.Repeat([]model.Header{{Name: "X-A", Value: cookie}}, 3000)
	asking := func(e model.ExternalAuth) model.RoutePolicy {
		e.Host, e.Path = "x.default.svc", literal("/")
		return model.RoutePolicy{Access: &model.AccessControl{External: &e}}
	}
	w := start(t, nil)
	i := w.serve("x", saying(t, "ok"))
	for name, p := range map[string]model.RoutePolicy{
		"one header":   {RequestHeaders: []model.Header{{Name: "X-A", Value: long}}},
		"many headers": {RequestHeaders: many},
		"the response": {ResponseHeaders: many},
		"an answer":    {StaticResponse: &model.StaticResponse{Status: 200, Body: long}},
		"a hash":       {HashBy: long},
		"auth-url":     asking(model.ExternalAuth{RequestHeaders: many}),
		"its cache":    asking(model.ExternalAuth{Cache: &model.AuthCache{Key: long}}),
		"many steps": {Snippet: &model.Snippet{Steps: slices.Repeat([]model.SnippetStep{
			{Set: &model.SnippetSet{Variable: model.SetVariablePrefix + "a", Value: cookie}}}, 3000)}},
	} {
		w.change(i, func(i *model.Ingress) { *i.EditPolicy() = p })
		for size, want := range map[int]int{1: 200, 30_000: 500} {
			if res, _ := w.send(http.MethodGet, "http://x/", "Cookie: "+strings.Repeat("a", size)); res.StatusCode != want {
				t.Errorf("%s, with a cookie of %d bytes: status %d, want %d", name, size, res.StatusCode, want)
			}
		}
	}
}
