package proxy

import (
	"crypto/tls"

	"minato/internal/model"
)

// ingressTLSConfig returns the TLS configuration for an Ingress host, or nil if the default configuration applies.
func (t *tlsTerminator) ingressTLSConfig(opts model.TLSOptions, clientAuth *model.ClientAuth) *tls.Config {
	if opts.IsZero() && !clientAuth.RequestsCertificate() {
		return nil
	}

	config := t.defaultConfig.Clone()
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
		// Accept any certificate in the handshake, so that a filter can verify it and respond with a readable error. Disable
		// resumption, because the session could come from a host that did not ask for a certificate.
		config.ClientAuth = tls.RequestClientCert
		config.SessionTicketsDisabled = true
		if clientAuth.CAs != nil {
			config.ClientCAs = clientAuth.CAs.AllCAs
		}
	}
	return config
}

// stapledCertificate returns the host's certificate with its OCSP response attached, if one is available.
func (t *tlsTerminator) stapledCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	cert, err := t.defaultConfig.GetCertificate(hello)
	if err != nil {
		return nil, err
	}

	stapled := *cert // copy it, because other classes share the default certificate
	stapled.OCSPStaple = t.stapler.stapleFor(cert.Certificate)
	return &stapled, nil
}
