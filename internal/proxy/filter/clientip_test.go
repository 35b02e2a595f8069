package filter

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"minato/internal/proxy/message"
)

func TestOnlyTrustedProxiesSayWhoTheClientIs(t *testing.T) {
	s := &Chain{httpPort: "80"}
	for _, text := range []string{"10.0.0.0/8", "fd00::/8", "fe80::/10"} {
		s.TrustedProxies = append(s.TrustedProxies, netip.MustParsePrefix(text))
	}
	for _, c := range []struct{ name, from, header, want string }{
		{"a stranger", "203.0.113.9:1", "X-Forwarded-For: 1.1.1.1\nX-Forwarded-Proto: https", "203.0.113.9 http x 80"},
		{"nothing is said", "10.0.0.1:1", "", "10.0.0.1 http x 80"},
		{"one proxy", "10.0.0.1:1", "X-Forwarded-For: 1.1.1.1", "1.1.1.1 http x 80"},
		{"over IPv6", "[fd00::1]:1", "X-Forwarded-For: 2001:db8::1", "2001:db8::1 http x 80"},
		{"a link-local proxy", "[fe80::1%eth0]:1", "X-Forwarded-For: 2001:db8::1", "2001:db8::1 http x 80"},
		{"an address with its port", "10.0.0.1:1", "X-Forwarded-For: [2001:db8::1]:5", "2001:db8::1 http x 80"},
		{"the client has lied to the first proxy", "10.0.0.1:1", "X-Forwarded-For: 6.6.6.6, 1.1.1.1,10.0.0.2",
			"1.1.1.1 http x 80"},
		{"several headers", "10.0.0.1:1", "X-Forwarded-For: 1.1.1.1\nX-Forwarded-For: 10.0.0.2", "1.1.1.1 http x 80"},
		{"all are proxies", "10.0.0.1:1", "X-Forwarded-For: 10.0.0.3, 10.0.0.2", "10.0.0.3 http x 80"},
		{"no address", "10.0.0.1:1", "X-Forwarded-For: 1.1.1.1, unknown", "10.0.0.1 http x 80"},
		{"TLS ends at the proxy", "10.0.0.1:1", "X-Forwarded-Proto: HTTPS", "10.0.0.1 https x 443"},
		{"no scheme", "10.0.0.1:1", "X-Forwarded-Proto: gopher", "10.0.0.1 http x 80"},
		{"another host and port", "10.0.0.1:1", "X-Forwarded-Host: y, z\nX-Forwarded-Port: 8443", "10.0.0.1 http y 8443"},
	} {
		peer := netip.MustParseAddrPort(c.from).Addr()
		r := &message.Request{Host: "x", Conn: &message.Conn{Peer: peer, PeerString: peer.String()}}
		for line := range strings.Lines(c.header) {
			name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
			r.Header.Add(name, value)
		}
		o := &exchange{chain: s, in: r}
		identifyClient(o)
		if got := fmt.Sprint(o.clientIP, " ", o.scheme, " ", o.host, " ", o.port); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}
