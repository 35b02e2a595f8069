package pki

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// redate gives a stored certificate other dates, relative to now.
func redate(t *testing.T, a *Authority, name string, from, until time.Duration) []byte {
	t.Helper()
	p, c, key, err := a.read(name)
	if err != nil {
		t.Fatal(err)
	}
	c.NotBefore, c.NotAfter = time.Now().Add(from), time.Now().Add(until)
	der, err := x509.CreateCertificate(rand.Reader, c, a.cert, key.(*ecdsa.PrivateKey).Public(), a.key)
	if err != nil {
		t.Fatal(err)
	}
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	if err := os.WriteFile(p.File, slices.Concat(cert, p.KeyPEM), 0o600); err != nil {
		t.Fatal(err)
	}
	return cert
}

func TestCertificateThatIsNotYetValidIsIssuedAgain(t *testing.T) {
	a := open(t, t.TempDir())
	server(t, a, "localhost")
	if early := redate(t, a, "api", time.Hour, leafLifetime); bytes.Equal(early, server(t, a, "localhost").CertPEM) {
		t.Error("it was kept")
	}
}

func TestAuthorityIsNeverReplacedSilently(t *testing.T) {
	a := open(t, t.TempDir())
	server(t, a, "localhost")
	if old := redate(t, a, "ca", -time.Hour, time.Hour); !bytes.Equal(old, open(t, a.dir).CertPEM()) {
		t.Error("an authority in its last year was replaced")
	}
	for want, spoil := range map[string]func(){
		"expired":          func() { redate(t, a, "ca", -2*time.Hour, -time.Hour) },
		"not valid before": func() { redate(t, a, "ca", time.Hour, 2*time.Hour) },
		"no such file":     func() { os.Remove(a.File()) },
	} {
		a = open(t, t.TempDir())
		server(t, a, "localhost")
		spoil()
		if _, err := Open(a.dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want %q, got %v", want, err)
		}
	}
}
