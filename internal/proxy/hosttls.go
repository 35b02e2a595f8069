package proxy

import (
	"crypto/tls"

	"minato/internal/model"
)

// ingressTLSConfig returns the configuration for a handshake at a port of Ingresses; nil if the usual one will do.
func (t *tlsTerminator) ingressTLSConfig(opts model.TLSOptions, clientAuth *model.ClientAuth) *tls.Config {
	if opts.IsZero() && !clientAuth.RequestsCertificate() {
		return nil
	}

	config := t.config.Clone()
	config.MinVersion, config.MaxVersion = opts.Versions.Range()
	config.CurvePreferences = opts.Curves
	config.SessionTicketsDisabled = opts.NoSessionTickets
	if opts.Suites != 0 {
		config.CipherSuites = opts.Suites.IDs()
	}
	if opts.OCSPStapling {
		config.GetCertificate = t.stapledCertificate
	}
	if opts.RejectUnknownSNI { // without a certificate, crypto/tls sends the same alert as nginx
		config.GetCertificate = nil
		config.SessionTicketsDisabled = true
	}

	if clientAuth.RequestsCertificate() {
		// The handshake accepts any certificate, so that a filter can answer with an error that people can read. A resumed
		// session may come from a host that has not asked for one.
		config.ClientAuth = tls.RequestClientCert
		config.SessionTicketsDisabled = true
		if clientAuth.CAs != nil {
			config.ClientCAs = clientAuth.CAs.All
		}
	}
	return config
}

func (t *tlsTerminator) stapledCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	c, err := t.config.GetCertificate(hello)
	if err != nil {
		return nil, err
	}
	stapled := *c // other classes share the default certificate
	stapled.OCSPStaple = t.stapler.stapleFor(c.Certificate)
	return &stapled, nil
}
