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

// tlsTerminator terminates TLS, with the certificates of the current plan.
type tlsTerminator struct {
	plan            func() *route.Plan
	config          *tls.Config
	stapler         *stapler
	needsRawTLSConn bool // HTTP/2 needs the *tls.Conn as it is, for net/http

	listeners listenerConfigs
}

func newTLSTerminator(plan func() *route.Plan, defaultCert *tls.Certificate, stapler *stapler) *tlsTerminator {
	t := &tlsTerminator{plan: plan, stapler: stapler}
	t.config = &tls.Config{
		MinVersion:         tls.VersionTLS12,
		CipherSuites:       cipherSuites,
		NextProtos:         []string{"h2", "http/1.1"},
		GetConfigForClient: t.configForClient,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			c := plan().Port(route.IngressPort(true)).Certificate(table.NormalizeHost(hello.ServerName))
			if c == nil {
				return defaultCert, nil
			}
			return &tls.Certificate{Certificate: c.Chain, PrivateKey: c.Key.Reveal()}, nil
		},
	}
	return t
}

// handshake puts TLS on a connection, unless a backend terminates TLS for the server name. It sets the rule for a
// connection that goes to a backend as a whole.
func (t *tlsTerminator) handshake(c *clientConn) error {
	c.meta.TLS = true
	if err := t.acceptPostgres(c); err != nil {
		return err
	}

	batch := &wire.BatchConn{Conn: c.Conn}
	hello := &helloConn{Conn: batch, gateway: c.meta.Gateway, postgres: c.meta.Postgres}
	below := net.Conn(batch)
	if hello.gateway != nil || t.plan().Port(route.IngressPort(true)).HasPassthrough {
		below = hello
	}

	secure := tls.Server(below, t.config)
	err := secure.HandshakeContext(context.WithValue(context.Background(), helloKey{}, hello))
	if errors.Is(err, errPassedThrough) {
		c.Conn, c.meta.ServerName, c.passthrough = wire.WithPrefix(c.Conn, hello.recorded), hello.serverName, hello.rule
		return nil
	}
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil {
		_, _ = io.WriteString(c, "HTTP/1.0 400 Bad Request\r\n\r\nThis port is for HTTPS.\n") // the client may be gone
	}

	state := secure.ConnectionState()
	hello.recordSession(c.meta, &state)
	c.meta.Postgres = hello.postgres || state.NegotiatedProtocol == postgres.ALPN
	c.isHTTP2 = state.NegotiatedProtocol == "h2"
	c.passthrough = hello.rule
	c.tlsTerminated = true
	c.Conn = batch.WrapTLS(secure)
	if c.isHTTP2 && t.needsRawTLSConn {
		c.Conn = secure
		batch.EnableAsyncWrites()
	}
	return err
}

// errPassedThrough ends a handshake that a backend goes on with.
var errPassedThrough = errors.New("the backend terminates TLS")

// helloKey finds the helloConn of a handshake, which is below TLS only if it may have to keep something.
type helloKey struct{}

func (t *tlsTerminator) configForClient(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	c := hello.Context().Value(helloKey{}).(*helloConn)
	c.helloReceived, c.serverName = true, table.NormalizeHost(hello.ServerName)
	var config *tls.Config
	var err error
	if c.gateway != nil {
		config, c.rule, err = t.gatewayConfigForClient(c, hello.SupportedProtos)
	} else {
		c.rule = t.plan().PassthroughRule(route.IngressPort(true), c.serverName)
		if c.rule != nil {
			err = errPassedThrough
		} else {
			settings, clients := t.plan().TLSOptions(route.IngressPort(true), c.serverName)
			config = t.ingressTLSConfig(settings, clients)
			c.certRequested = clients.RequestsCertificate()
		}
	}

	c.discardWrites = err != nil
	if !c.discardWrites {
		c.recorded = nil
	}
	return config, err
}

// helloConn is a connection whose server name (SNI) says who terminates TLS. Until that is known, it keeps what the
// client sends, because a backend may need it.
type helloConn struct {
	net.Conn
	gateway       *message.GatewayPort // nil: the port is that of Ingresses
	recorded      []byte
	postgres      bool // the client has asked for TLS as one of PostgreSQL
	helloReceived bool
	discardWrites bool        // the proxy does not go on with the handshake
	serverName    string      // the server name
	certRequested bool        // a host of Ingresses has asked for a client certificate
	rule          *table.Rule // nil: the proxy reads requests
}

// recordSession records the result of the handshake.
func (c *helloConn) recordSession(meta *message.Conn, state *tls.ConnectionState) {
	meta.ServerName = table.NormalizeHost(state.ServerName)
	meta.Session = &message.TLSSession{
		Version:          state.Version,
		CipherSuite:      state.CipherSuite,
		Curve:            state.CurveID,
		Resumed:          state.DidResume,
		CertRequested:    c.certRequested,
		PeerCertificates: state.PeerCertificates,
	}
	if chains := state.VerifiedChains; len(chains) > 0 {
		meta.ClientCA = chains[0][len(chains[0])-1].Raw
	}
}

func (c *helloConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.helloReceived {
		c.recorded = append(c.recorded, p[:n]...)
	}
	return n, err
}

// Write drops the alert with which crypto/tls ends the handshake if a backend goes on with it, or if nobody does.
func (c *helloConn) Write(p []byte) (int, error) {
	if c.discardWrites {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
