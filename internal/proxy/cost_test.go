package proxy

import (
	"bytes"
	"net"
	"testing"

	"minato/internal/route"
)

// BenchmarkPlainRequest sends requests for an Ingress without annotations over one connection. The time includes the
// client and the backend.
func BenchmarkPlainRequest(b *testing.B) {
	w := start(b, func(c *Config) { c.Engine = route.EngineMinato })
	w.serve("x", fixedResponder(b))
	sendPlainRequests(b, w.plain)
}

// BenchmarkPlainRouteRequest is like BenchmarkPlainRequest, for an HTTPRoute without filters.
func BenchmarkPlainRouteRequest(b *testing.B) {
	s, target := startSite(b, func(c *Config) { c.Engine = route.EngineMinato }), freeTarget(b)
	s.open(target, gatewayAt("g", 8080, target, plainListener), routeTo("g", "HTTPRoute", "r", to("web")),
		serviceAt("web", fixedResponder(b)))
	sendPlainRequests(b, s.plain)
}

const fixedResponseEnd = "\r\n\r\nhello"

// fixedResponder starts a backend that answers every read with the same response, and returns its address.
func fixedResponder(b *testing.B) string {
	response := []byte("HTTP/1.1 200 OK\r\nServer: gunicorn\r\nDate: Sat, 26 Dec 2026 12:00:00 GMT\r\n" +
		"Content-Type: text/html; charset=utf-8\r\nContent-Length: 5" + fixedResponseEnd)
	return streams(b, func(c net.Conn) {
		for request := make([]byte, 4<<10); ; c.Write(response) {
			if _, err := c.Read(request); err != nil {
				return
			}
		}
	})
}

func sendPlainRequests(b *testing.B, addr string) {
	c, got := connect(b, addr), make([]byte, 4<<10)
	request := []byte("GET /a/b?c=d HTTP/1.1\r\nHost: x\r\nUser-Agent: test\r\nAccept: */*\r\nCookie: a=b\r\n\r\n")
	for b.Loop() {
		c.Write(request)
		if n, err := c.Read(got); err != nil || !bytes.HasSuffix(got[:n], []byte(fixedResponseEnd)) {
			b.Fatalf("%q, %v", got[:n], err)
		}
	}
}
