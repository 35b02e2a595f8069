package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"testing"

	"github.com/quic-go/quic-go"

	"minato/test/kit/poll"
)

// transportAt sends from an address of the loopback.
func transportAt(t *testing.T, from string) *quic.Transport {
	socket, err := net.ListenPacket("udp", from+":0")
	if err != nil {
		t.Fatal(err)
	}
	transport := &quic.Transport{Conn: socket}
	t.Cleanup(func() { transport.Close(); socket.Close() })
	return transport
}

func dialQUICFrom(t *testing.T, from, addr string) (*quic.Conn, error) {
	return transportAt(t, from).Dial(t.Context(), net.UDPAddrFromAddrPort(netip.MustParseAddrPort(addr)),
		&tls.Config{ServerName: "a.test", InsecureSkipVerify: true, NextProtos: []string{"h3"}},
		&quic.Config{HandshakeIdleTimeout: wait})
}

func TestSourceRangesHoldForHTTP3AndForAClientThatMoves(t *testing.T) {
	const listed, stranger = "127.0.1.7", "127.0.2.7"
	s := startSite(t, nil)
	s.apply(classSite(t, saying(t, "web"), withHTTP3), "---\n{apiVersion: v1, kind: Service, metadata: {namespace: "+
		"kube-system, name: minato-ingress}, spec: {type: LoadBalancer, clusterIP: 10.96.0.9, ports: [{port: 443}], "+
		"loadBalancerSourceRanges: [127.0.1.0/24]}}\n")
	awaitUDP(t, s.secure, true)
	_, err := dialQUICFrom(t, stranger, s.secure)
	if refusal, _ := errors.AsType[*quic.TransportError](err); refusal == nil ||
		refusal.ErrorCode != quic.ConnectionRefused {
		t.Errorf("a stranger gets %v", err)
	}
	c, err := dialQUICFrom(t, listed, s.secure)
	if err != nil {
		t.Fatal(err)
	}
	client := overQUIC(c)
	begins(t, "within the ranges", do(t, client, http.MethodGet, "https://a.test/", nil), "200 web")
	path, err := c.AddPath(transportAt(t, stranger))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), wait)
	defer cancel()
	if err := errors.Join(path.Probe(ctx), path.Switch()); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the end of the connection", func() bool { // the server follows once it has checked the new path
		if res, err := client.Get("https://a.test/"); err == nil {
			res.Body.Close()
		}
		_, told := errors.AsType[*quic.ApplicationError](context.Cause(c.Context()))
		return told
	})
}
