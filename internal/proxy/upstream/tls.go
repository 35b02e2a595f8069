package upstream

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/url"
	"slices"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/trust"
)

// NewCertPool returns a pool of the given DER-encoded CA certificates. It skips certificates that cannot be parsed.
func NewCertPool(cas [][]byte) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, der := range cas {
		if ca, err := x509.ParseCertificate(der); err == nil {
			pool.AddCert(ca)
		}
	}
	return pool
}

// newTLSConfig returns the TLS configuration for connecting to the backends of u, or nil if they do not use TLS. As in
// ingress-nginx, certificates are not verified by default, because they are rarely issued for a pod's address.
func newTLSConfig(u model.Upstream, protocols ...string) *tls.Config {
	if !u.Protocol.UsesTLS() {
		return nil
	}

	config := &tls.Config{ServerName: u.ServerName, InsecureSkipVerify: true, NextProtos: protocols}
	if settings, ok := u.TLS.Get(); ok {
		u.ClientCertificate = settings.ClientCertificate
		applyBackendTLS(config, settings)
	}

	if c := u.ClientCertificate; c != nil {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &tls.Certificate{Certificate: c.Chain, PrivateKey: c.Key.Reveal()}, nil
		}
	}

	// With u.Trust, as from a BackendTLSPolicy, verify the certificate. The CAs are parsed at the first handshake.
	if u.Trust != nil {
		roots := sync.OnceValue(func() *x509.CertPool {
			if len(u.Trust.CAs) == 0 {
				return nil // use the system roots
			}
			return NewCertPool(u.Trust.CAs)
		})
		config.VerifyConnection = func(s tls.ConnectionState) error {
			return verifyTLSPolicy(s.PeerCertificates, roots(), u)
		}
	}
	return config
}

// applyBackendTLS copies the backend TLS settings of an Ingress to config, except for the client certificate.
func applyBackendTLS(config *tls.Config, settings model.BackendTLS) {
	config.MinVersion, config.MaxVersion = settings.Versions.Range()
	config.CipherSuites = settings.Suites.IDs()
	if settings.SendSNI {
		config.ServerName = settings.ServerName
	}
	if settings.Verify {
		config.VerifyConnection = func(s tls.ConnectionState) error {
			return trust.VerifyBackend(s.PeerCertificates, settings, time.Now())
		}
	}
}

// verifyTLSPolicy checks a backend's certificate chain, which must not be empty, against u.Trust. The check in
// crypto/tls is not enough, because it can only match the name that was sent as SNI.
func verifyTLSPolicy(chain []*x509.Certificate, roots *x509.CertPool, u model.Upstream) error {
	leaf := chain[0]
	// leafIsListed means that the backend presents one of the trusted CA certificates as its own.
	leafIsListed := slices.ContainsFunc(u.Trust.CAs, func(der []byte) bool { return bytes.Equal(der, leaf.Raw) })
	hasSAN := len(leaf.DNSNames)+len(leaf.IPAddresses)+len(leaf.URIs) > 0
	switch {
	case u.Trust.Pinned && leafIsListed:
		return nil
	case u.Trust.Pinned:
		return fmt.Errorf("the certificate is not the one that BackendTLSPolicy %s pins", u.Trust.Policy)
	case leafIsListed && !hasSAN:
		return fmt.Errorf(`the certificate has only a common name; give BackendTLSPolicy %s the option %s: "true"`,
			u.Trust.Policy, model.PinCertificateOption)
	}

	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	for _, cert := range chain[1:] {
		options.Intermediates.AddCert(cert)
	}
	if _, err := leaf.Verify(options); err != nil {
		return err
	}

	// The chain is valid. Check the policy's subjectAltNames if it has any, and otherwise the server name.
	if len(u.Trust.Hostnames)+len(u.Trust.URIs) == 0 {
		return leaf.VerifyHostname(u.ServerName)
	}
	matchesLeaf := func(name string) bool { return leaf.VerifyHostname(name) == nil }
	isTrustedURI := func(uri *url.URL) bool { return slices.Contains(u.Trust.URIs, uri.String()) }
	if slices.ContainsFunc(u.Trust.Hostnames, matchesLeaf) || slices.ContainsFunc(leaf.URIs, isTrustedURI) {
		return nil
	}
	return fmt.Errorf("the certificate has none of the subjectAltNames of BackendTLSPolicy %s", u.Trust.Policy)
}
