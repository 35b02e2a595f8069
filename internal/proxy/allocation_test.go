//go:build !race

package proxy

import (
	"bytes"
	"crypto/tls"
	"net"
	"testing"

	"minato/internal/route"
)

// The race detector makes sync.Pool lose things, so it would count allocations that are not there.
func TestAPlainRequestAllocatesNothing(t *testing.T) {
	w, target := startSite(t, func(c *Config) { c.Engine = route.EngineMinato }), freeTarget(t)
	response := []byte(hello)
	backend := streams(t, func(c net.Conn) {
		for request := make([]byte, 4<<10); ; c.Write(response) {
			if _, err := c.Read(request); err != nil {
				return
			}
		}
	})
	w.apply(gatewayAt("g", 80, target, plainListener), serviceAt("a", backend), routeTo("g", "HTTPRoute", "r",
		"{matches: [{headers: [{name: User-Agent, value: test}], queryParams: [{name: c, value: d}]}, {method: POST}], "+
			refs("a")+"}", "x"))
	w.await(target, true)
	w.serve("x", backend)
	secure := tls.Client(connect(t, w.secure), &tls.Config{InsecureSkipVerify: true})
	for name, c := range map[string]net.Conn{"plain": connect(t, w.plain), "TLS": secure,
		"route": connect(t, at(target))} {
		for _, request := range [][]byte{
			[]byte("GET /a/b?c=d HTTP/1.1\r\nHost: x\r\nUser-Agent: test\r\nConnection: keep-alive\r\nCookie: a=b\r\n\r\n"),
			[]byte("POST / HTTP/1.1\r\nHost: x:80\r\nContent-Length: 4\r\n\r\nbody"),
		} {
			got := make([]byte, 4<<10)
			n := testing.AllocsPerRun(200, func() {
				c.Write(request)
				if n, err := c.Read(got); err != nil || !bytes.HasSuffix(got[:n], response[len(response)-9:]) {
					t.Fatalf("%q, %v", got[:n], err)
				}
			})
			if n != 0 {
				t.Errorf("%s, %.4s: %g allocations", name, request, n)
			}
		}
	}
}
