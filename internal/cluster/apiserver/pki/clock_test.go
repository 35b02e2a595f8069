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
	p, c, key, err := a.readPair(name)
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
		"expired":      func() { redate(t, a, "ca", -2*time.Hour, -time.Hour) },
		"no such file": func() { os.Remove(a.File()) },
	} {
		a = open(t, t.TempDir())
		server(t, a, "localhost")
		spoil()
		if _, err := Open(a.dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want %q, got %v", want, err)
		}
	}
}

func verify(t *testing.T, p KeyPair, caPEM []byte, at time.Time) {
	t.Helper()
	c, err := p.TLSCertificate()
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(caPEM)
	if _, err := c.Leaf.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: at}); err != nil {
		t.Errorf("at %v: %v", at, err)
	}
}

func bootIn1970(t *testing.T, dir string) *Authority {
	t.Helper()
	a, err := openWithClock(dir, func() time.Time { return time.Unix(9, 0) })
	if err != nil {
		t.Fatal(err)
	}
	if warning, err := a.Check(); err != nil || !strings.Contains(warning, "set the clock") {
		t.Errorf("warning %q, error %v", warning, err)
	}
	return a
}

func TestAuthorityThatIsNotYetValidKeepsItsClients(t *testing.T) {
	old := open(t, t.TempDir())
	server(t, old, "localhost")
	redate(t, old, "api", -time.Hour, leafLifetime)
	copied := redate(t, old, "ca", -time.Hour, caLifetime)
	a := bootIn1970(t, old.dir)
	if !a.Backdated || a.Created {
		t.Errorf("backdated %t, created %t", a.Backdated, a.Created)
	}
	p := server(t, a, "localhost")
	verify(t, p, a.CertPEM(), a.now())
	verify(t, p, copied, time.Now().Add(leafLifetime/2))
	a.now = time.Now
	if warning, err := a.Check(); warning != "" || err != nil {
		t.Errorf("after the clock was set: warning %q, error %v", warning, err)
	}
}

func TestAuthorityOf1970SurvivesTheRightTime(t *testing.T) {
	a := bootIn1970(t, t.TempDir())
	verify(t, server(t, a, "localhost"), a.CertPEM(), a.now())
	later := earliestValidTime.AddDate(5, 0, 0)
	a.now = func() time.Time { return later }
	if _, err := a.Renew(); err != nil {
		t.Fatal(err)
	}
	p, _ := a.CurrentCert("api")
	verify(t, p, a.CertPEM(), later)
}

func TestShorterLifetimeAppliesToOldCertificates(t *testing.T) {
	a := open(t, t.TempDir())
	server(t, a, "localhost")
	a.Lifetime = time.Hour
	short := server(t, a, "localhost")
	if _, c := a.CurrentCert("api"); time.Until(c.Leaf.NotAfter) > time.Hour {
		t.Errorf("it lasts until %v", c.Leaf.NotAfter)
	}
	if !bytes.Equal(short.CertPEM, server(t, a, "localhost").CertPEM) {
		t.Error("it was issued once more")
	}
}
