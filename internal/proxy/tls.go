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

// cipherSuites are the TLS 1.2 cipher suites that ingress-nginx enables. They do not apply to TLS 1.3.
var cipherSuites = model.ClientCipherSuites.IDs()

// tlsTerminator performs TLS handshakes with clients, using the certificates of the current plan.
type tlsTerminator struct {
	plan            func() *route.Plan
	defaultConfig   *tls.Config
	stapler         *ocspStapler
	needsRawTLSConn bool // net/http needs the unwrapped *tls.Conn to serve HTTP/2

	listenerConfigs listenerConfigs
}

func newTLSTerminator(plan func() *route.Plan, defaultCert *tls.Certificate, stapler *ocspStapler) *tlsTerminator {
	t := &tlsTerminator{plan: plan, stapler: stapler}
	t.defaultConfig = &tls.Config{
		MinVersion:         tls.VersionTLS12,
		CipherSuites:       cipherSuites,
		NextProtos:         []string{"h2", "http/1.1"},
		GetConfigForClient: t.configForClient,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			port := plan().Port(route.IngressPort(tlsPort))
			cert := port.Certificate(table.NormalizeHost(hello.ServerName))
			if cert == nil {
				return defaultCert, nil
			}
			return &tls.Certificate{Certificate: cert.Chain, PrivateKey: cert.Key.Reveal()}, nil
		},
	}
	return t
}

// handshake terminates TLS on conn. If the server name is configured for passthrough, it instead leaves the ClientHello
// for the backend to read. It sets conn.passthrough whenever the connection is to be forwarded as a raw stream.
func (t *tlsTerminator) handshake(conn *clientConn) error {
	conn.meta.TLS = true
	if err := t.acceptPostgres(conn); err != nil {
		return err
	}

	// Passthrough has to replay the ClientHello to the backend. So on ports where passthrough is possible, read through
	// hello, which records the bytes.
	batchConn := &wire.BatchConn{Conn: conn.Conn}
	hello := &helloConn{
		Conn:                   batchConn,
		gateway:                conn.meta.Gateway,
		sentPostgresSSLRequest: conn.meta.NeedsPostgresSSLRequest,
	}
	transport := net.Conn(batchConn)
	if hello.gateway != nil || t.plan().Port(route.IngressPort(tlsPort)).HasPassthrough {
		transport = hello
	}

	// If the backend is to terminate TLS, configForClient aborts the handshake with errPassedThrough. Then put the
	// recorded ClientHello back, for the backend to read.
	tlsConn := tls.Server(transport, t.defaultConfig)
	ctx := context.WithValue(context.Background(), helloConnKey{}, hello)
	err := tlsConn.HandshakeContext(ctx)
	if errors.Is(err, errPassedThrough) {
		conn.Conn = wire.WithPrefix(conn.Conn, hello.recordedHello)
		conn.meta.ServerName = hello.serverName
		conn.passthroughRule = hello.passthroughRule
		return nil
	}
	if headerErr, ok := errors.AsType[tls.RecordHeaderError](err); ok && headerErr.Conn != nil {
		// The client is not speaking TLS. Ignore a write error, because it may already be gone.
		_, _ = io.WriteString(conn, "HTTP/1.0 400 Bad Request\r\n\r\nThis port is for HTTPS.\n")
	}

	// The proxy terminates TLS itself. Record the session even if the handshake has failed.
	state := tlsConn.ConnectionState()
	hello.recordSession(conn.meta, &state)
	conn.meta.NeedsPostgresSSLRequest = hello.sentPostgresSSLRequest || state.NegotiatedProtocol == postgres.ALPN
	conn.isHTTP2 = state.NegotiatedProtocol == "h2"
	conn.passthroughRule = hello.passthroughRule
	conn.tlsTerminated = true

	// Batch the writes of the TLS connection. net/http serves HTTP/2 only on an unwrapped *tls.Conn, so for it the
	// batching happens below TLS, in the background.
	conn.Conn = batchConn.WrapTLS(tlsConn)
	if conn.isHTTP2 && t.needsRawTLSConn {
		conn.Conn = tlsConn
		batchConn.EnableAsyncWrites()
	}
	return err
}

// errPassedThrough aborts the proxy's own handshake when the backend terminates TLS.
var errPassedThrough = errors.New("the backend terminates TLS")

// helloConnKey is the context key for the helloConn of a handshake. ClientHelloInfo.Conn is no substitute, because it
// is the helloConn only on ports where passthrough is possible.
type helloConnKey struct{}

// configForClient implements tls.Config.GetConfigForClient. It selects the TLS configuration or passthrough by the
// server name, and stores the result in the handshake's helloConn.
func (t *tlsTerminator) configForClient(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	conn := hello.Context().Value(helloConnKey{}).(*helloConn)
	conn.helloReceived = true
	conn.serverName = table.NormalizeHost(hello.ServerName)

	var config *tls.Config
	var err error
	if conn.gateway != nil {
		config, conn.passthroughRule, err = t.gatewayConfigForClient(conn, hello.SupportedProtos)
	} else {
		config, conn.passthroughRule, err = t.ingressConfigForClient(conn)
	}

	// An error makes crypto/tls send an alert, which the client must not get; see helloConn.Write.
	conn.discardWrites = err != nil
	if err == nil {
		conn.recordedHello = nil
	}
	return config, err
}

// ingressConfigForClient selects the TLS configuration for a handshake on the Ingress port. For a passthrough host, it
// returns the host's rule and errPassedThrough.
func (t *tlsTerminator) ingressConfigForClient(conn *helloConn) (*tls.Config, *table.Rule, error) {
	port := route.IngressPort(tlsPort)
	if rule := t.plan().PassthroughRule(port, conn.serverName); rule != nil {
		return nil, rule, errPassedThrough
	}

	opts, clientAuth := t.plan().TLSOptions(port, conn.serverName)
	conn.certRequested = clientAuth.RequestsCertificate()
	return t.ingressTLSConfig(opts, clientAuth), nil, nil
}

// helloConn holds the state of a TLS handshake. It records what the client sends until the ClientHello has been parsed,
// so that those bytes can be replayed to a backend if the server name (SNI) selects passthrough.
type helloConn struct {
	net.Conn
	gateway                *message.GatewayPort // nil on the Ingress port
	recordedHello          []byte
	sentPostgresSSLRequest bool
	helloReceived          bool
	discardWrites          bool // the proxy has abandoned the handshake
	serverName             string
	certRequested          bool        // an Ingress host asked for a client certificate
	passthroughRule        *table.Rule // set if the connection is forwarded as a raw stream
}

// recordSession stores the result of the handshake in meta.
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
	// The last certificate of a verified chain is the CA that vouches for the client.
	if chains := state.VerifiedChains; len(chains) > 0 {
		meta.ClientCA = chains[0][len(chains[0])-1].Raw
	}
}

func (c *helloConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.helloReceived {
		c.recordedHello = append(c.recordedHello, p[:n]...)
	}
	return n, err
}

// Write discards the alert that crypto/tls sends when the proxy abandons a handshake, either for passthrough or because
// the server name is unknown.
func (c *helloConn) Write(p []byte) (int, error) {
	if c.discardWrites {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
