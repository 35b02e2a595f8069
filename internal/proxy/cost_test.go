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
	response := []byte("HTTP/1.1 200 OK\r\nServer: gunicorn\r\nDate: Sat, 26 Dec 2026 12:00:00 GMT\r\n" +
		"Content-Type: text/html; charset=utf-8\r\nContent-Length: 5\r\n\r\nhello")
	w.serve("x", streams(b, func(c net.Conn) {
		for request := make([]byte, 4<<10); ; c.Write(response) {
			if _, err := c.Read(request); err != nil {
				return
			}
		}
	}))
	c, got := connect(b, w.plain), make([]byte, 4<<10)
	request := []byte("GET /a/b?c=d HTTP/1.1\r\nHost: x\r\nUser-Agent: test\r\nAccept: */*\r\nCookie: a=b\r\n\r\n")
	for b.Loop() {
		c.Write(request)
		if n, err := c.Read(got); err != nil || !bytes.HasSuffix(got[:n], response[len(response)-9:]) {
			b.Fatalf("%q, %v", got[:n], err)
		}
	}
}
