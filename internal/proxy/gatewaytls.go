package proxy

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"runtime"
	"slices"
	"sync"
	"weak"

	"minato/internal/model"
	"minato/internal/proxy/filter"
	"minato/internal/proxy/postgres"
	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
)

var errUnknownServerName = errors.New("the Gateway does not serve the server name")

// gatewayConfigForClient selects the TLS configuration for a handshake on a Gateway port, by the client's SNI. If a
// TLSRoute matches the SNI, it also returns that route's rule. It returns errPassedThrough if the backend, and not the
// proxy, is to terminate TLS.
func (t *tlsTerminator) gatewayConfigForClient(conn *helloConn, protocols []string) (*tls.Config, *table.Rule, error) {
	plan := t.plan()
	listener := filter.LookupGatewayPort(plan, conn.gateway, tlsPort).Listener(conn.serverName)
	if listener == nil || !listener.Spec.Valid {
		return nil, nil, errUnknownServerName
	}

	// Listeners that forward raw streams, and PostgreSQL clients, can be served only by a TLSRoute.
	rule := plan.PassthroughRule(conn.gateway.ListenPort, conn.serverName)
	switch {
	case (listener.ForwardsStreams() || conn.sentPostgresSSLRequest) && rule == nil:
		return nil, nil, errUnknownServerName
	case listener.Spec.Passthrough:
		return nil, rule, errPassedThrough
	case len(listener.Spec.Certificates) == 0:
		return nil, nil, errUnknownServerName
	}

	// Select the ALPN protocol "postgresql" only if the client offers it. Otherwise crypto/tls would reject every client
	// that offers only other protocols.
	config := t.listenerConfigs.configFor(listener.Spec)
	if rule != nil && slices.Contains(protocols, postgres.ALPN) {
		config = config.Clone()
		config.NextProtos = []string{postgres.ALPN}
	}
	return config, rule, nil
}

// acceptPostgres answers the SSLRequest that a PostgreSQL client sends before its TLS handshake. It does so only on
// Gateway ports with TLSRoutes.
func (t *tlsTerminator) acceptPostgres(conn *clientConn) error {
	if conn.meta.Gateway == nil {
		return nil
	}
	port := filter.LookupGatewayPort(t.plan(), conn.meta.Gateway, tlsPort)
	if port == nil || !port.HasPassthrough {
		return nil
	}

	var err error
	conn.Conn, conn.meta.NeedsPostgresSSLRequest, err = postgres.AcceptSSLRequest(conn.Conn)
	return err
}

// listenerConfigs caches the TLS configuration of each Gateway listener, so that handshakes need not parse
// certificates. An entry is removed when its listener is garbage collected.
type listenerConfigs struct {
	mu         sync.Mutex
	byListener map[weak.Pointer[model.Listener]]*tls.Config
}

func (c *listenerConfigs) configFor(listener *model.Listener) *tls.Config {
	key := weak.Make(listener)

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.byListener == nil {
		c.byListener = map[weak.Pointer[model.Listener]]*tls.Config{}
	}
	if c.byListener[key] == nil {
		c.byListener[key] = newListenerConfig(listener)
		runtime.AddCleanup(listener, c.forget, key)
	}
	return c.byListener[key]
}

func (c *listenerConfigs) forget(key weak.Pointer[model.Listener]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byListener, key)
}

// newListenerConfig builds the TLS configuration for a Gateway listener.
func newListenerConfig(listener *model.Listener) *tls.Config {
	suites := cmp.Or(listener.TLSOptions.Suites, model.ClientCipherSuites)
	config := &tls.Config{CipherSuites: suites.IDs()}
	config.MinVersion, config.MaxVersion = listener.TLSOptions.Versions.Range()
	if listener.Protocol == model.ListenHTTPS {
		config.NextProtos = []string{"h2", "http/1.1"}
	}

	for _, cert := range listener.Certificates {
		leaf, _ := x509.ParseCertificate(cert.Chain[0]) // package source has already validated it
		config.Certificates = append(config.Certificates,
			tls.Certificate{Certificate: cert.Chain, PrivateKey: cert.Key.Reveal(), Leaf: leaf})
	}
	config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		return exactCertificate(config.Certificates, hello), nil
	}

	if validation := listener.ClientValidation; validation != nil {
		config.ClientAuth = tls.RequireAndVerifyClientCert
		if validation.Optional {
			config.ClientAuth = tls.RequestClientCert
		}
		config.ClientCAs = upstream.NewCertPool(validation.CAs)
		config.SessionTicketsDisabled = true // resuming a session would skip the check against these CAs
	}
	return config
}

// exactCertificate returns the certificate that lists the client's server name exactly, so that it wins over a wildcard
// certificate. If it returns nil, crypto/tls uses the first compatible certificate, or else the first one.
func exactCertificate(certs []tls.Certificate, hello *tls.ClientHelloInfo) *tls.Certificate {
	if len(certs) < 2 {
		return nil
	}

	serverName := table.NormalizeHost(hello.ServerName)
	for i := range certs {
		cert := &certs[i]
		if slices.Contains(cert.Leaf.DNSNames, serverName) && hello.SupportsCertificate(cert) == nil {
			return cert
		}
	}
	return nil
}
