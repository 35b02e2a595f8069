package proxy

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"time"
)

// LoadOrCreateCertificate is the self-signed one for names without a certificate. It is kept in file, so that an
// exception in a browser outlives a restart. If the file is missing, expired, or damaged, as by a full disk, a new one
// is made. Without a file, it is not kept.
func LoadOrCreateCertificate(file string) (*tls.Certificate, error) {
	if c, err := tls.LoadX509KeyPair(file, file); err == nil && time.Now().Before(c.Leaf.NotAfter) {
		return &c, nil
	}

	data, err := generateSelfSignedCert(time.Now())
	if err != nil {
		return nil, fmt.Errorf("make the default certificate: %w", err)
	}

	if file != "" {
		if err := os.WriteFile(file, data, 0o600); err != nil {
			return nil, fmt.Errorf("keep the default certificate: %w", err)
		}
	}

	c, err := tls.X509KeyPair(data, data)
	return &c, err
}

// generateSelfSignedCert makes a certificate and its key as PEM.
func generateSelfSignedCert(now time.Time) ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	if err != nil {
		return nil, err
	}

	const name = "minato ingress default certificate"
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: name},
		DNSNames:              []string{"ingress.local"},
		NotBefore:             now.Add(-time.Hour),
		NotAfter:              now.AddDate(10, 0, 0), // clocks differ
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
	}

	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return nil, err
	}

	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}

	return append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})...), nil
}
