package nethttp

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http/httptest"
	"net/netip"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"minato/internal/proxy/message"
	"minato/internal/sys/connlimit"
)

func TestASuccessorWithTheSameKeyResetsLostConnections(t *testing.T) {
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	h := HTTP3Server{TLS: &tls.Config{Certificates: certified.TLS.Certificates},
		StatelessResetKey: [32]byte{1}, IOTimeout: time.Minute,
		Log: slog.New(slog.DiscardHandler), Budget: connlimit.New(slog.Default(), 0).Budget,
		Admit: func(ctx context.Context, _ netip.AddrPort, _ func()) (*QUICClient, error) {
			return &QUICClient{Context: ctx, IdleTimeout: time.Minute,
				DescribeConn: func(tls.ConnectionState) *message.Conn { return new(message.Conn) }}, nil
		}}
	serve := func(addr string) (at string, kill func()) {
		socket, err := net.ListenPacket("udp", addr)
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan error)
		go func() { ended <- h.Serve(context.Background(), context.Background(), socket) }()
		return socket.LocalAddr().String(), func() { socket.Close(); <-ended }
	}
	at, kill := serve("127.0.0.1:0")
	c, err := quic.DialAddr(t.Context(), at, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h3"}},
		&quic.Config{HandshakeIdleTimeout: time.Minute, MaxIdleTimeout: time.Minute})
	if err == nil {
		_, err = c.AcceptUniStream(t.Context()) // the server has finished its handshake too
	}
	if kill(); err != nil {
		t.Fatal(err)
	}
	_, kill = serve(at)
	defer kill()
	if stream, err := c.OpenStream(); err == nil {
		stream.Write(make([]byte, 100))
	}
	<-c.Context().Done()
	if _, reset := errors.AsType[*quic.StatelessResetError](context.Cause(c.Context())); !reset {
		t.Errorf("the connection has ended with %v", context.Cause(c.Context()))
	}
}
