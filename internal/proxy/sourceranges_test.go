package proxy

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

// servedFrom reports whether a request from an address of the loopback gets an answer. header comes before all else.
func servedFrom(t *testing.T, from, addr, header, host string, secure bool) bool {
	t.Helper()
	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(wait))
	io.WriteString(c, header)
	if secure {
		c = tls.Client(c, &tls.Config{ServerName: host, InsecureSkipVerify: true})
	}
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: "+host+"\r\nX-Forwarded-For: 127.0.1.7\r\nConnection: close\r\n\r\n")
	answer, _ := io.ReadAll(c)
	return strings.HasPrefix(string(answer), "HTTP/1.1 200")
}

func TestSourceRangesOfTheServiceInFront(t *testing.T) {
	ranges := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	const listed, stranger, pod, node = "127.0.1.7", "127.0.2.7", "127.0.3.7", "127.0.4.7"
	const listedBalancer, otherBalancer = "127.0.1.8", "127.0.2.8"
	front := freePorts(t)
	w := start(t, func(c *Config) {
		c.ProxyServicePorts, c.TrustedProxies = front, ranges("127.0.0.0/8")
		c.ProxyProtocol = append(ranges(listedBalancer+"/32"), ranges(otherBalancer+"/32")...)
	})
	w.serve("x", saying(t, "app"))
	secure := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer secure.Close()
	w.change(w.serve("passed", secure.Listener.Addr().String()), func(i *model.Ingress) { i.Passthrough = true })
	for _, allowed := range [][]netip.Prefix{ranges("127.0.1.0/24"), nil} {
		w.edit(func(e *model.Editor) {
			svc := newService("")
			svc.Name, svc.SourceRanges = model.ServiceName{Namespace: "kube-system", Name: "minato-ingress"}, allowed
			e.SetService(svc)
			e.SetNode(&model.Node{Name: "other", Addrs: []netip.Addr{netip.MustParseAddr(node)}, PodCIDRs: ranges(pod + "/24")})
		})
		for _, c := range []struct {
			from, header string
			served       bool
		}{
			{listed, "", true}, {stranger, "", false}, {pod, "", true}, {node, "", true}, {loopback.String(), "", true},
			{listedBalancer, "PROXY TCP4 " + stranger + " 192.0.2.1 1000 80\r\n", true},
			{otherBalancer, "PROXY TCP4 " + listed + " 192.0.2.1 1000 80\r\n", false},
		} {
			for door, got := range map[string]bool{
				"HTTP":        servedFrom(t, c.from, w.plain, c.header, "x", false),
				"HTTPS":       servedFrom(t, c.from, w.secure, c.header, "x", true),
				"passthrough": servedFrom(t, c.from, w.secure, c.header, "passed", true),
				"target port": servedFrom(t, c.from, netip.AddrPortFrom(loopback, front.HTTP).String(), c.header, "x", false),
			} {
				if want := c.served || allowed == nil; got != want {
					t.Errorf("ranges %v, from %s, %s: served %t, want %t", allowed, c.from, door, got, want)
				}
			}
		}
	}
}
