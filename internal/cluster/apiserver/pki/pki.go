// Package pki keeps an instance's certificate authority, the certificates that it has issued, and the key that signs
// ServiceAccount tokens. They are PEM files that only their owner can read. The package does not serve certificate
// requests.
package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"k8s.io/client-go/util/keyutil"

	"minato/internal/sys/atomicfile"
)

// Lifetimes of certificates.
const (
	caLifetime   = 10 * 365 * 24 * time.Hour
	leafLifetime = 2 * 365 * 24 * time.Hour
)

// Authority is a CA that issues certificates and stores them in its directory. It is safe for concurrent use.
type Authority struct {
	Lifetime  time.Duration // the lifetime of new certificates; set it before the first is issued
	Created   bool          // Open found no CA, and created this one
	Backdated bool          // Open re-signed the CA, because the clock was before its NotBefore

	writeMu      sync.Mutex
	issued       sync.Map // issuedCert by name
	now          func() time.Time
	minValidTime time.Time // a clock that shows an earlier time is wrong
	dir          string
	cert         *x509.Certificate
	certPEM      []byte
	key          crypto.Signer
}

// KeyPair is a certificate and its private key. File is the PEM file that contains both.
type KeyPair struct {
	CertPEM, KeyPEM []byte
	File            string
}

// TLSCertificate returns the pair in the form that crypto/tls needs.
func (p KeyPair) TLSCertificate() (tls.Certificate, error) {
	c, err := tls.X509KeyPair(p.CertPEM, p.KeyPEM)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("read %s: %w", p.File, err)
	}
	return c, nil
}

// Open reads the authority in dir. It creates one only if the folder has no certificates, because a new authority
// locks out all clients of the old one.
func Open(dir string) (*Authority, error) { return openWithClock(dir, time.Now) }

func openWithClock(dir string, now func() time.Time) (*Authority, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the certificates' folder: %w", err)
	}

	a := &Authority{dir: dir, Lifetime: leafLifetime, now: now, minValidTime: earliestValidTime}
	p, cert, key, err := a.readPair("ca")
	if err == nil {
		a.cert = cert
		a.key = key
		a.certPEM = p.CertPEM
		if err := a.backdate(); err != nil {
			return nil, err
		}
		return a, a.checkValidity()
	}

	// Create a new authority only if its file is missing and the directory has no other certificates.
	if others, _ := fs.Glob(os.DirFS(dir), "*.pem"); len(others) > 0 || !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("read the certificate authority: %w; put a copy of the file back, or %s",
			err, a.recreateAdvice())
	}

	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("make the authority's key: %w", err)
	}

	p, err = a.issue("ca", &x509.Certificate{
		Subject:               pkix.Name{CommonName: "minato"},
		NotAfter:              a.notAfter(caLifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}, signer)
	if err != nil {
		return nil, err
	}
	if _, a.cert, a.key, err = a.readPair("ca"); err != nil {
		return nil, fmt.Errorf("read the certificate authority: %w", err)
	}

	a.certPEM = p.CertPEM
	a.Created = true
	return a, nil
}

// CertPEM returns the authority's own certificate.
func (a *Authority) CertPEM() []byte { return a.certPEM }

// File returns the path of the file with the authority's certificate and key.
func (a *Authority) File() string { return a.pemPath("ca") }

// CertPool returns a pool that contains only the authority's certificate.
func (a *Authority) CertPool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(a.cert)
	return pool
}

// ServerCert returns the serving certificate stored under name, for the given DNS names and addresses. It issues a new
// one if those have changed or if half of the lifetime is over.
func (a *Authority) ServerCert(name string, dns []string, addrs []netip.Addr) (KeyPair, error) {
	t := &x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		DNSNames:    dns,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, ip := range addrs {
		t.IPAddresses = append(t.IPAddresses, net.IP(ip.AsSlice()))
	}
	return a.ensureCert(name, t)
}

// ClientCert returns the client certificate stored under name. Kubernetes reads the user from its common name and the
// groups from its organizations. It is renewed like the certificates of ServerCert.
func (a *Authority) ClientCert(name, user string, groups ...string) (KeyPair, error) {
	return a.ensureCert(name, &x509.Certificate{
		Subject:     pkix.Name{CommonName: user, Organization: groups},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
}

// ensureCert returns a valid key pair that matches the template, and registers it for Renew and CurrentCert.
func (a *Authority) ensureCert(name string, t *x509.Certificate) (KeyPair, error) {
	a.writeMu.Lock()
	defer a.writeMu.Unlock()

	// Pass a copy, because issuing changes the template, which Renew uses again.
	p, err := a.readOrIssue(name, new(*t))
	if err != nil {
		return p, err
	}

	c, err := p.TLSCertificate()
	if err == nil {
		a.issued.Store(name, issuedCert{t, p, &c})
	}
	return p, err
}

// readOrIssue returns the stored key pair if it still matches the template, and otherwise issues a new one.
func (a *Authority) readOrIssue(name string, template *x509.Certificate) (KeyPair, error) {
	p, old, _, err := a.readPair(name)
	if err == nil && a.isReusable(old, template) {
		return p, nil
	}

	template.NotAfter = a.notAfter(a.Lifetime)
	// If the old certificate is not valid yet, the clock must be behind. Keep the old expiry, so that the new certificate
	// is still valid after the clock is corrected.
	if err == nil && a.now().Before(old.NotBefore) && old.NotAfter.After(template.NotAfter) {
		template.NotAfter = old.NotAfter
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return KeyPair{}, fmt.Errorf("make the key %s: %w", name, err)
	}
	return a.issue(name, template, key)
}

func (a *Authority) isReusable(old, want *x509.Certificate) bool {
	if old.CheckSignatureFrom(a.cert) != nil || a.needsRenewal(old) {
		return false
	}
	if a.Lifetime != leafLifetime && old.NotAfter.After(a.notAfter(a.Lifetime)) { // the user has shortened the lifetime
		return false
	}
	return old.Subject.CommonName == want.Subject.CommonName &&
		slices.Equal(old.Subject.Organization, want.Subject.Organization) &&
		slices.Equal(old.DNSNames, want.DNSNames) &&
		slices.EqualFunc(old.IPAddresses, want.IPAddresses, net.IP.Equal)
}

// issue signs a certificate for key, and stores both under name. It overwrites the template's SerialNumber and
// NotBefore. A CA certificate is self-signed.
func (a *Authority) issue(name string, template *x509.Certificate, key crypto.Signer) (KeyPair, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return KeyPair{}, fmt.Errorf("choose a serial number: %w", err)
	}

	template.SerialNumber = serial
	template.NotBefore = time.Unix(0, 0) // valid even on a machine whose clock resets at every boot
	parent := a.cert
	signer := a.key
	if template.IsCA {
		parent = template
		signer = key
	}

	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		return KeyPair{}, fmt.Errorf("issue the certificate %s: %w", name, err)
	}

	keyPEM, err := keyutil.MarshalPrivateKeyToPEM(key)
	if err != nil {
		return KeyPair{}, fmt.Errorf("encode the key %s: %w", name, err)
	}

	p := KeyPair{
		CertPEM: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		KeyPEM:  keyPEM,
		File:    a.pemPath(name),
	}
	return p, atomicfile.Write(p.File, slices.Concat(p.CertPEM, p.KeyPEM))
}

func (a *Authority) pemPath(name string) string { return filepath.Join(a.dir, name+".pem") }

func (a *Authority) readPair(name string) (KeyPair, *x509.Certificate, crypto.Signer, error) {
	p := KeyPair{File: a.pemPath(name)}
	data, err := os.ReadFile(p.File)
	if err != nil {
		return p, nil, nil, err
	}

	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			p.CertPEM = pem.EncodeToMemory(block)
		} else {
			p.KeyPEM = pem.EncodeToMemory(block)
		}
	}

	c, err := p.TLSCertificate()
	if err != nil {
		return p, nil, nil, err
	}
	return p, c.Leaf, c.PrivateKey.(crypto.Signer), nil
}
