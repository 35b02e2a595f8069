package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/postgres"
	"minato/internal/proxy/wire"
	"minato/internal/route"
	"minato/internal/route/table"
)

// cipherSuites are those of TLS 1.2, as in ingress-nginx. TLS 1.3 has its own.
var cipherSuites = model.ClientCipherSuites.IDs()

// terminator terminates TLS, with the certificates of the current plan.
type terminator struct {
	plan    func() *route.Plan
	config  *tls.Config
	staples *stapler
	bare    bool // HTTP/2 needs the *tls.Conn as it is, for net/http

	listeners listenerConfigs
}

func newTerminator(plan func() *route.Plan, fallback *tls.Certificate, staples *stapler) *terminator {
	t := &terminator{plan: plan, staples: staples}
	t.config = &tls.Config{
		MinVersion:         tls.VersionTLS12,
		CipherSuites:       cipherSuites,
		NextProtos:         []string{"h2", "http/1.1"},
		GetConfigForClient: t.decide,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			c := plan().Port(route.IngressPort(true)).Certificate(table.NormalizeHost(hello.ServerName))
			if c == nil {
				return fallback, nil
			}
			return &tls.Certificate{Certificate: c.Chain, PrivateKey: c.Key.Reveal()}, nil
		},
	}
	return t
}

// handshake puts TLS on a connection, unless a backend terminates TLS for the server name. It sets the rule for a
// connection that goes to a backend as a whole.
func (t *terminator) handshake(c *opened) error {
	c.about.TLS = true
	if err := t.acceptPostgres(c); err != nil {
		return err
	}

	batch := &wire.BatchConn{Conn: c.Conn}
	hello := &helloConn{Conn: batch, gateway: c.about.Gateway, postgres: c.about.Postgres}
	below := net.Conn(batch)
	if hello.gateway != nil || t.plan().Port(route.IngressPort(true)).HasPassthrough {
		below = hello
	}

	secure := tls.Server(below, t.config)
	err := secure.HandshakeContext(context.WithValue(context.Background(), helloKey{}, hello))
	if errors.Is(err, errPassedThrough) {
		c.Conn, c.about.ServerName, c.passthrough = wire.WithPrefix(c.Conn, hello.kept), hello.name, hello.rule
		return nil
	}
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil {
		_, _ = io.WriteString(c, "HTTP/1.0 400 Bad Request\r\n\r\nThis port is for HTTPS.\n") // the client may be gone
	}

	state := secure.ConnectionState()
	hello.describe(c.about, &state)
	c.about.Postgres = hello.postgres || state.NegotiatedProtocol == postgres.ALPN
	c.http2 = state.NegotiatedProtocol == "h2"
	c.passthrough = hello.rule
	c.terminated = true
	c.Conn = batch.WrapTLS(secure)
	if c.http2 && t.bare {
		c.Conn = secure
		batch.EnableAsyncWrites()
	}
	return err
}

// errPassedThrough ends a handshake that a backend goes on with.
var errPassedThrough = errors.New("the backend terminates TLS")

// helloKey finds the helloConn of a handshake, which is below TLS only if it may have to keep something.
type helloKey struct{}

func (t *terminator) decide(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	c := hello.Context().Value(helloKey{}).(*helloConn)
	c.decided, c.name = true, table.NormalizeHost(hello.ServerName)
	var config *tls.Config
	var err error
	if c.gateway != nil {
		config, c.rule, err = t.decideByListener(c, hello.SupportedProtos)
	} else {
		c.rule = t.plan().PassthroughRule(route.IngressPort(true), c.name)
		if c.rule != nil {
			err = errPassedThrough
		} else {
			settings, clients := t.plan().TLSOptions(route.IngressPort(true), c.name)
			config = t.configFor(settings, clients)
			c.asked = clients.RequestsCertificate()
		}
	}

	c.mute = err != nil
	if !c.mute {
		c.kept = nil
	}
	return config, err
}

// helloConn is a connection whose server name (SNI) says who terminates TLS. Until that is known, it keeps what the
// client sends, because a backend may need it.
type helloConn struct {
	net.Conn
	gateway  *message.GatewayPort // nil: the port is that of Ingresses
	kept     []byte
	postgres bool // the client has asked for TLS as one of PostgreSQL
	decided  bool
	mute     bool        // the proxy does not go on with the handshake
	name     string      // the server name
	asked    bool        // a host of Ingresses has asked for a client certificate
	rule     *table.Rule // nil: the proxy reads requests
}

// describe records the result of the handshake.
func (c *helloConn) describe(about *message.Conn, state *tls.ConnectionState) {
	about.ServerName = table.NormalizeHost(state.ServerName)
	about.Session = &message.TLSSession{
		Version:          state.Version,
		CipherSuite:      state.CipherSuite,
		Curve:            state.CurveID,
		Resumed:          state.DidResume,
		CertRequested:    c.asked,
		PeerCertificates: state.PeerCertificates,
	}
	if chains := state.VerifiedChains; len(chains) > 0 {
		about.ClientCA = chains[0][len(chains[0])-1].Raw
	}
}

func (c *helloConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.decided {
		c.kept = append(c.kept, p[:n]...)
	}
	return n, err
}

// Write drops the alert with which crypto/tls ends the handshake if a backend goes on with it, or if nobody does.
func (c *helloConn) Write(p []byte) (int, error) {
	if c.mute {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
