//go:build linux

package nginx

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"sync"
	"time"
)

// keys are a certificate and its key, as PEM.
type keys struct{ certificate, key string }

var (
	testCA = sync.OnceValue(func() keys {
		return issue(nil, &x509.Certificate{Subject: pkix.Name{CommonName: "test CA"}, IsCA: true})
	})
	// serverKeys are those of the Secret default/tls, of nginx and of the backends.
	serverKeys = sync.OnceValue(func() keys {
		return issue(testCA().pair(), &x509.Certificate{Subject: pkix.Name{CommonName: "app.test"},
			DNSNames: []string{"app.test", "*.app.test", "other.test", "backend.test"}})
	})
	clientKeys = sync.OnceValue(func() keys {
		return issue(testCA().pair(), &x509.Certificate{Subject: pkix.Name{CommonName: "client"}})
	})
)

// issue signs a certificate, which is valid now unless it says otherwise. Without an issuer, it signs itself.
func issue(issuer *tls.Certificate, c *x509.Certificate) keys {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: c, PrivateKey: key}
	}
	if c.NotAfter.IsZero() {
		c.NotBefore, c.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	}
	c.BasicConstraintsValid = true
	signed := must(x509.CreateCertificate(rand.Reader, c, issuer.Leaf, key.Public(), issuer.PrivateKey))
	return keys{string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))}))}
}

func (k keys) pair() *tls.Certificate {
	pair := must(tls.X509KeyPair([]byte(k.certificate), []byte(k.key)))
	return &pair
}

// data returns the content of a Secret.
func (k keys) data() map[string]string {
	return map[string]string{"tls.crt": k.certificate, "tls.key": k.key}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
