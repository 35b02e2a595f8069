package proxy

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/proxy/wire"
	"minato/test/kit/poll"
	"minato/test/kit/proxytest"
)

// The tests in this file are about habits of net/http that must not show.

func TestATargetIsAPathOrAnAddressOfHTTP(t *testing.T) {
	w := start(t, nil)
	w.serve("x", saying(t, "x"))
	for target, want := range map[string]string{
		"http://x": "200 200", "HTTPS://x/a": "200 200",
		"a:b": "400", "http:a": "400", "http:/a": "400", "http:///a": "400", "ftp://x/": "400",
	} {
		if got := statuses(t, w.plain, "GET "+target+" HTTP/1.1\r\nHost: x\r\n\r\n"); got != want {
			t.Errorf("%s: %s, want %s", target, got, want)
		}
	}
}

const hints = "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"

// A client of HTTP/1.0 would take the hints for the response, and the response for their body.
func TestHTTP10GetsNoEarlyHints(t *testing.T) {
	w := start(t, nil)
	w.serve("x", proxytest.StartScriptedBackend(t, []string{hints + hello}))
	if got := statuses(t, w.plain, "GET / HTTP/1.0\r\nHost: x\r\n\r\n"); got != "200" {
		t.Error(got)
	}
}

// The upload and the tunnel would both read from the client.
func TestNoTunnelBeginsWithinABody(t *testing.T) {
	w := start(t, nil)
	w.serve("x", streams(t, func(c net.Conn) {
		http.ReadRequest(bufio.NewReader(c))
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		io.Copy(io.Discard, c)
	}))
	for body, want := range map[string]bool{"Content-Length: 1\r\n\r\na": true,
		"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n": false} {
		c := connect(t, w.plain)
		io.WriteString(c, "POST / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+body)
		line, err := bufio.NewReader(c).ReadString('\n')
		if c.Close(); strings.Contains(line, " 101 ") != want || wire.IsTimeout(err) {
			t.Errorf("%q: %q, %v", body, line, err)
		}
	}
}

// Caches copy the headers of a response with status 304 to the one that they have stored.
func TestAResponseWithoutABodyGetsNoLength(t *testing.T) {
	for _, answer := range []string{"304 Not Modified", "204 No Content", "204 No Content\r\nContent-Length: 0"} {
		w := start(t, nil)
		w.serve("x", proxytest.StartScriptedBackend(t, []string{"HTTP/1.1 " + answer + "\r\n\r\n"}))
		res, err := w.client(true, nil).Get("https://x/")
		if err != nil {
			t.Fatal(err)
		}
		if res.Body.Close(); res.Status[:3] != answer[:3] || res.Header["Content-Length"] != nil {
			t.Errorf("%q: %s with %v", answer, res.Status, res.Header)
		}
		w.stop()
	}
}

// Any client can send these headers, also to a backend that does not know them. The backend closes each connection when
// it has read the second request.
func TestAnIdempotencyKeyRepeatsNoPOST(t *testing.T) {
	for _, name := range []string{"Idempotency-Key", "X-Idempotency-Key"} {
		w := start(t, nil)
		w.serve("x", streams(t, func(c net.Conn) {
			r := bufio.NewReader(c)
			if req, err := http.ReadRequest(r); err == nil && req.Header.Get(name) == "1" {
				io.Copy(io.Discard, req.Body)
				io.WriteString(c, hello)
				http.ReadRequest(r)
			}
		}))
		post := "POST / HTTP/1.1\r\nHost: x\r\n" + name + ": 1\r\nContent-Length: 4\r\n\r\nbody"
		if got := statuses(t, w.plain, post+post); !strings.HasPrefix(got, "200 502 ") {
			t.Errorf("%s: %s", name, got)
		}
		w.stop()
	}
}

// Over HTTP/2, the client goes on reading its connection, and only stops the stream by flow control.
func TestAClientThatTakesNothingLosesItsResponse(t *testing.T) {
	eachProtocol(t, func(t *testing.T, http2 bool) {
		w := start(t, func(c *Config) { c.Timeouts.ClientIO = shortTimeout })
		i := w.serve("x", backend(t, func(w http.ResponseWriter, _ *http.Request) { io.Copy(w, zeros{}) }))
		client := w.client(http2, nil)
		client.Timeout = 0 // only the proxy may end the request
		res, err := client.Get("https://x/")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		poll.Until(t, "the end of the request", func() bool {
			return w.metric("requests_total "+i.Name.Name+" default 2xx") == 1
		})
	})
}

// A proxy in front of this one would take the status for the start of a tunnel.
func TestABackendOfHTTP2CannotSwitchProtocols(t *testing.T) {
	w := start(t, nil)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusSwitchingProtocols)
	}))
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	defer server.Close()
	w.change(w.serve("x", server.Listener.Addr().String()), func(i *model.Ingress) { i.EditPolicy().Upstream.Protocol = model.GRPC })
	begins(t, "the response", w.raw("GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"), "HTTP/1.1 502")
}
