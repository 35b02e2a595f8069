package proxy

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	keys "minato/internal/source/nginx"
)

func TestTheTimeForTheHeaderOfTheProxyProtocol(t *testing.T) {
	for value, want := range map[string]time.Duration{"": 5 * time.Second, "300ms": 300 * time.Millisecond,
		"1m": time.Minute, "soon": 5 * time.Second, "-1s": 5 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			g := keys.ParseConfigMap(model.ObjectName{Name: "m"}, map[string]string{"proxy-protocol-header-timeout": value})
			b, _ := new(Server).proxyHeaderPolicyFor(netip.MustParseAddr("192.0.2.1"),
				&model.ProxyConfig{ClientTimeouts: g.ClientTimeouts})
			client, server := net.Pipe()
			defer client.Close()
			// Further bytes do not extend the time.
			time.AfterFunc(want/2, func() { io.WriteString(client, "PROXY TCP4 192.0.2.7 ") })
			began := time.Now()
			_, err := b.readHeader(server, new(message.Conn))
			if !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != want {
				t.Errorf("%q: %v after %s, want a timeout after %s", value, err, time.Since(began), want)
			}
		})
	}
}

func TestALinkLocalBalancerMatchesTheProxyWideRanges(t *testing.T) {
	s := &Server{cfg: Config{ProxyProtocol: []netip.Prefix{netip.MustParsePrefix("fe80::/64")}}}
	for peer, want := range map[string]bool{"fe80::1%eth0": true, "fe80:1::1%eth0": false} {
		if _, expected := s.proxyHeaderPolicyFor(netip.MustParseAddr(peer), nil); expected != want {
			t.Errorf("%s: a header is expected: %t, want %t", peer, expected, want)
		}
	}
}
