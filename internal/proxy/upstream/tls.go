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

// NewCertPool returns the pool of CAs that are given as DER. One that cannot be parsed vouches for nobody.
func NewCertPool(cas [][]byte) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, der := range cas {
		if ca, err := x509.ParseCertificate(der); err == nil {
			pool.AddCert(ca)
		}
	}
	return pool
}

// newTLSConfig returns the configuration for backends; nil if they do not speak TLS. Unless asked, it verifies nothing, as
// in ingress-nginx: the certificate is rarely made for the address of a pod.
func newTLSConfig(u model.Upstream, protocols ...string) *tls.Config {
	if !u.Protocol.UsesTLS() {
		return nil
	}

	config := &tls.Config{ServerName: u.ServerName, InsecureSkipVerify: true, NextProtos: protocols}
	if settings, ok := u.TLS.Get(); ok {
		u.ClientCertificate = settings.ClientCertificate
		applyAnnotations(config, settings)
	}

	if c := u.ClientCertificate; c != nil {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &tls.Certificate{Certificate: c.Chain, PrivateKey: c.Key.Reveal()}, nil
		}
	}

	if u.Trust != nil {
		roots := sync.OnceValue(func() *x509.CertPool {
			if len(u.Trust.CAs) == 0 {
				return nil // those of the system
			}
			return NewCertPool(u.Trust.CAs)
		})
		config.VerifyConnection = func(s tls.ConnectionState) error { return verifyTLSPolicy(s.PeerCertificates, roots(), u) }
	}
	return config
}

// applyAnnotations sets what an Ingress asks for, besides the proxy's own certificate.
func applyAnnotations(config *tls.Config, settings model.BackendTLS) {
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

// verifyTLSPolicy checks the chain of a backend, which is not empty. crypto/tls could check only the name that it has sent.
func verifyTLSPolicy(chain []*x509.Certificate, roots *x509.CertPool, u model.Upstream) error {
	leaf, options := chain[0], x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	listed := slices.ContainsFunc(u.Trust.CAs, func(der []byte) bool { return bytes.Equal(der, leaf.Raw) })
	switch {
	case u.Trust.Pinned && listed:
		return nil
	case u.Trust.Pinned:
		return fmt.Errorf("the certificate is not the one that BackendTLSPolicy %s pins", u.Trust.Policy)
	case listed && len(leaf.DNSNames)+len(leaf.IPAddresses)+len(leaf.URIs) == 0:
		return fmt.Errorf(`the certificate has only a common name; give BackendTLSPolicy %s the option %s: "true"`,
			u.Trust.Policy, model.PinCertificateOption)
	}

	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}

	if _, err := leaf.Verify(options); err != nil {
		return err
	}

	names, uris := u.Trust.Hostnames, u.Trust.URIs
	if len(names)+len(uris) == 0 {
		return leaf.VerifyHostname(u.ServerName)
	}
	if slices.ContainsFunc(names, func(name string) bool { return leaf.VerifyHostname(name) == nil }) ||
		slices.ContainsFunc(leaf.URIs, func(uri *url.URL) bool { return slices.Contains(uris, uri.String()) }) {
		return nil
	}
	return fmt.Errorf("the certificate has none of the subjectAltNames of BackendTLSPolicy %s", u.Trust.Policy)
}
