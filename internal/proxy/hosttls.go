package proxy

import (
	"crypto/tls"

	"minato/internal/model"
)

// configFor returns the configuration for a handshake at a port of Ingresses; nil if the usual one will do.
func (t *terminator) configFor(h model.TLSOptions, clients *model.ClientAuth) *tls.Config {
	if h.IsZero() && !clients.RequestsCertificate() {
		return nil
	}

	config := t.config.Clone()
	config.MinVersion, config.MaxVersion = h.Versions.Range()
	config.CurvePreferences = h.Curves
	config.SessionTicketsDisabled = h.NoSessionTickets
	if h.Suites != 0 {
		config.CipherSuites = h.Suites.IDs()
	}
	if h.OCSPStapling {
		config.GetCertificate = t.stapledCertificate
	}
	if h.RejectUnknownSNI { // without a certificate, crypto/tls sends the same alert as nginx
		config.GetCertificate = nil
		config.SessionTicketsDisabled = true
	}

	if clients.RequestsCertificate() {
		// The handshake accepts any certificate, so that a filter can answer with an error that people can read. A resumed
		// session may come from a host that has not asked for one.
		config.ClientAuth = tls.RequestClientCert
		config.SessionTicketsDisabled = true
		if clients.CAs != nil {
			config.ClientCAs = clients.CAs.All
		}
	}
	return config
}

func (t *terminator) stapledCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	c, err := t.config.GetCertificate(hello)
	if err != nil {
		return nil, err
	}
	stapled := *c // other classes share the default certificate
	stapled.OCSPStaple = t.staples.answerFor(c.Certificate)
	return &stapled, nil
}
