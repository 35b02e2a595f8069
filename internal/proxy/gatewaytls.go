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

// gatewayConfigForClient says how a handshake at the port of a Gateway goes on. The rule is nil if the listener reads
// requests.
func (t *tlsTerminator) gatewayConfigForClient(c *helloConn, protocols []string) (*tls.Config, *table.Rule, error) {
	plan := t.plan()
	at := c.gateway
	name := c.serverName
	l := filter.LookupPort(plan, at, true).Listener(name)
	if l == nil || !l.Spec.Valid {
		return nil, nil, errUnknownServerName
	}

	rule := plan.PassthroughRule(at.Target, name)
	switch {
	case (l.ForwardsStreams() || c.postgres) && rule == nil:
		return nil, nil, errUnknownServerName
	case l.Spec.Passthrough:
		return nil, rule, errPassedThrough
	case len(l.Spec.Certificates) == 0:
		return nil, nil, errUnknownServerName
	}

	config := t.listeners.configFor(l.Spec)
	if rule != nil && slices.Contains(protocols, postgres.ALPN) { // crypto/tls would refuse clients with other protocols
		config = config.Clone()
		config.NextProtos = []string{postgres.ALPN}
	}
	return config, rule, nil
}

// acceptPostgres lets a client of PostgreSQL ask for TLS, at a port with TLSRoutes.
func (t *tlsTerminator) acceptPostgres(c *clientConn) (err error) {
	if at := c.meta.Gateway; at != nil {
		if port := filter.LookupPort(t.plan(), at, true); port != nil && port.HasPassthrough {
			c.Conn, c.meta.Postgres, err = postgres.AcceptSSLRequest(c.Conn)
		}
	}
	return err
}

// listenerConfigs keeps the TLS configuration of each listener for as long as the listener exists, so that a handshake
// parses no certificates.
type listenerConfigs struct {
	mu         sync.Mutex
	byListener map[weak.Pointer[model.Listener]]*tls.Config
}

func (c *listenerConfigs) configFor(l *model.Listener) *tls.Config {
	key := weak.Make(l)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byListener == nil {
		c.byListener = map[weak.Pointer[model.Listener]]*tls.Config{}
	}
	if c.byListener[key] == nil {
		c.byListener[key] = newListenerConfig(l)
		runtime.AddCleanup(l, c.forget, key)
	}
	return c.byListener[key]
}

func (c *listenerConfigs) forget(key weak.Pointer[model.Listener]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byListener, key)
}

// newListenerConfig prefers a certificate with the server name itself to one with a wildcard. Otherwise crypto/tls chooses
// the first one that fits the name and the client, or else the first one.
func newListenerConfig(l *model.Listener) *tls.Config {
	config := &tls.Config{CipherSuites: cmp.Or(l.TLSOptions.Suites, model.ClientCipherSuites).IDs()}
	config.MinVersion, config.MaxVersion = l.TLSOptions.Versions.Range()
	if l.Protocol == model.ListenHTTPS {
		config.NextProtos = []string{"h2", "http/1.1"}
	}

	for _, c := range l.Certificates {
		leaf, _ := x509.ParseCertificate(c.Chain[0]) // package source has checked it
		config.Certificates = append(config.Certificates,
			tls.Certificate{Certificate: c.Chain, PrivateKey: c.Key.Reveal(), Leaf: leaf})
	}

	config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		for i := range config.Certificates {
			c := &config.Certificates[i]
			if len(config.Certificates) > 1 && slices.Contains(c.Leaf.DNSNames, table.NormalizeHost(hello.ServerName)) &&
				hello.SupportsCertificate(c) == nil {
				return c, nil
			}
		}
		return nil, nil
	}
	if v := l.ClientValidation; v != nil {
		config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, upstream.NewCertPool(v.CAs)
		config.SessionTicketsDisabled = true // a session may come from another listener, or from before a change of CAs
		if v.Optional {
			config.ClientAuth = tls.RequestClientCert
		}
	}
	return config
}
