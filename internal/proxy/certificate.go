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

// LoadOrCreateCertificate returns the self-signed default certificate, for hosts without their own. It is stored in
// file, so that a browser's security exception survives a restart. A new one is generated if the file is missing,
// expired or corrupt, as after a full disk. If file is empty, nothing is stored.
func LoadOrCreateCertificate(file string) (*tls.Certificate, error) {
	// The file holds both the certificate and its key.
	stored, err := tls.LoadX509KeyPair(file, file)
	if err == nil && time.Now().Before(stored.Leaf.NotAfter) {
		return &stored, nil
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

	cert, err := tls.X509KeyPair(data, data)
	return &cert, err
}

// generateSelfSignedCert returns a new self-signed certificate followed by its private key, PEM-encoded.
func generateSelfSignedCert(now time.Time) ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	maxSerial := new(big.Int).Lsh(big.NewInt(1), 120)
	serial, err := rand.Int(rand.Reader, maxSerial)
	if err != nil {
		return nil, err
	}

	const name = "minato ingress default certificate"
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: name},
		DNSNames:              []string{"ingress.local"},
		NotBefore:             now.Add(-time.Hour), // allow for clock skew
		NotAfter:              now.AddDate(10, 0, 0),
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

	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	return append(certPEM, keyPEM...), nil
}
