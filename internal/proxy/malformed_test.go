package proxy

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"

	h2 "golang.org/x/net/http2"

	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/poll"
	"minato/test/kit/proxytest"
)

// askFrames sends one request over HTTP/2, and describes the first frame of its answer.
func askFrames(t *testing.T, addr string, id uint32, fields ...string) string {
	c := connect(t, addr)
	defer c.Close()
	frames := proxytest.NewFrameClient(c, c)
	frames.SendHeaders(id, true, fields...)
	for {
		frame, err := frames.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if frame.Header().StreamID == id || frame.Header().Type == h2.FrameGoAway {
			return proxytest.DescribeFrame(frame)
		}
	}
}

func TestFiltersGetValuesOfHTTP2WithoutWhiteSpace(t *testing.T) {
	w := start(t, nil)
	w.change(w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Seen", fmt.Sprintf("%q %s", r.Header.Get("Authorization"), r.Header.Get("X-Read")))
	})), func(i *model.Ingress) {
		i.EditPolicy().RequestHeaders = []model.Header{{Name: "X-Read", Value: model.Template{{Literal: "<"},
			{Variable: "http_user_agent"}, {Literal: "|"}, {Variable: "cookie_b"}, {Literal: ">"}}}}
	})
	got := askFrames(t, w.plain, 1,
		proxytest.RequestFields("GET", "/", "authorization=Bearer ", "user-agent=\tx/1 ", "cookie=a=1 ", "cookie=b=2 ")...)
	if !strings.Contains(got, `seen="Bearer" <x/1|2>`) {
		t.Error(got)
	}
}

// expectRefusal checks that send is counted once, for a reason. family begins the metric's name.
func (w *world) expectRefusal(family, reason string, send func()) {
	w.t.Helper()
	counts := func() map[string]float64 {
		all := metrics(w.t, w.Server)
		maps.DeleteFunc(all, func(name string, n float64) bool { return n == 0 || !strings.Contains(name, "malformed") })
		return all
	}
	want := counts()
	send()
	poll.Until(w.t, "a refusal for "+reason, func() bool { return !maps.Equal(counts(), want) })
	want[family+"malformed_requests_total "+reason]++
	if got := counts(); !maps.Equal(got, want) {
		w.t.Errorf("%s: got %v, want %v", reason, got, want)
	}
}

func TestMalformedRequestsOfHTTP1AreCounted(t *testing.T) {
	const head = "POST / HTTP/1.1\r\nHost: x\r\n"
	w := start(t, nil)
	w.serve("x", counting(t))
	for _, c := range []struct{ request, reason, standard string }{
		{"GET /a b HTTP/1.1\r\nHost: x\r\n", "request_line", "other"},
		{"GET ftp://x/ HTTP/1.1\r\nHost: x\r\n", "request_line", ""},
		{"GET / HTTP/3.0\r\nHost: x\r\n", "request_line", ""},
		{head + "Host: y\r\n", "host", "other"},
		{head + "A: \x00\r\n", "header", "other"},
		{head + "Expect: more\r\n", "header", ""},
		{head + "A: " + strings.Repeat("a", 50_000) + "\r\n", "header_size", ""},
		{head + "Content-Length: 1\r\nContent-Length: 2\r\n", "body_length", ""},
		{head + "Transfer-Encoding: chunked\r\n\r\nz\r\n", "body_length", ""},
	} {
		if engine == route.EngineStandard {
			c.reason = cmp.Or(c.standard, c.reason)
		}
		for _, before := range []string{"", head + "\r\n"} {
			w.expectRefusal("", c.reason, func() { w.raw(before + c.request + "\r\n") })
		}
	}
}

func TestMalformedRequestsOfHTTP2AreCounted(t *testing.T) {
	s := startRoutes(t, to("a"), serviceAt("a", saying(t, "a")))
	expect := func(reason string, id uint32, path string, fields ...string) {
		s.expectRefusal("minato_gateway_", reason,
			func() { askFrames(t, s.plain, id, proxytest.RequestFields("GET", path, fields...)...) })
	}
	expect("request_line", 1, "")
	expect("frame", 2, "/")
	if engine == route.EngineMinato { // net/http accepts these, or reports nothing
		expect("host", 1, "/", "host=y")
		expect("header", 1, "/", "a=b\n")
		expect("header_size", 1, "/", "a="+strings.Repeat("a", 50_000))
		expect("body_length", 1, "/", "content-length=1")
	}
}

func TestMalformedRequestsOfHTTP3AreCounted(t *testing.T) {
	s := startSite(t, nil)
	s.apply(classSite(t, saying(t, "web"), withHTTP3))
	c := mustDialQUIC(t, s.secure)
	for reason, frame := range map[string][]byte{
		"other":       []byte("\x01\x03\x00\x00\xd1"),                                              // only a method
		"header_size": append([]byte("\x01\x47\xd2\x00\x00"), bytes.Repeat([]byte{0xdd}, 2000)...), // accept: */*
	} {
		s.expectRefusal("", reason, func() {
			stream, err := c.OpenStreamSync(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			stream.Write(frame)
			io.Copy(io.Discard, stream)
		})
	}
}
