package pki

import (
	"bytes"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func open(t *testing.T, dir string) *Authority {
	t.Helper()
	a, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func server(t *testing.T, a *Authority, names ...string) KeyPair {
	t.Helper()
	p, err := a.ServerCert("api", names, []netip.Addr{netip.MustParseAddr("127.0.0.1")})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestAuthorityCertificatesAndKeysAreKept(t *testing.T) {
	dir := t.TempDir()
	a := open(t, dir)
	cert := server(t, a, "localhost")
	key, err := a.SigningKey("tokens")
	if err != nil {
		t.Fatal(err)
	}

	b := open(t, dir)
	if !bytes.Equal(a.CertPEM(), b.CertPEM()) {
		t.Error("the authority changed")
	}
	if !bytes.Equal(cert.CertPEM, server(t, b, "localhost").CertPEM) {
		t.Error("the certificate changed")
	}
	if again, err := b.SigningKey("tokens"); err != nil || !again.Equal(key) {
		t.Errorf("the signing key changed, error %v", err)
	}
}

func TestCertificateIsIssuedAnewForOtherNames(t *testing.T) {
	a := open(t, t.TempDir())
	before := server(t, a, "localhost")
	after := server(t, a, "localhost", "kubernetes")
	if bytes.Equal(before.CertPEM, after.CertPEM) {
		t.Fatal("the certificate is the same")
	}
	_, cert, _, err := a.readPair("api")
	if err != nil || cert.VerifyHostname("kubernetes") != nil {
		t.Errorf("the stored certificate is not for the new name, error %v", err)
	}
}

func TestCertificateOfAnotherAuthorityIsReplaced(t *testing.T) {
	dir := t.TempDir()
	before := server(t, open(t, dir), "localhost")
	if err := os.Rename(open(t, t.TempDir()).File(), filepath.Join(dir, "ca.pem")); err != nil {
		t.Fatal(err)
	}
	if after := server(t, open(t, dir), "localhost"); bytes.Equal(before.CertPEM, after.CertPEM) {
		t.Error("a certificate that nobody trusts was kept")
	}
}

func TestCertificateInItsSecondHalfIsRenewed(t *testing.T) {
	a := open(t, t.TempDir())
	server(t, a, "localhost")
	_, cert, _, err := a.readPair("api")
	if err != nil {
		t.Fatal(err)
	}
	want := *cert
	if !a.isReusable(cert, &want) {
		t.Error("a fresh certificate is not good")
	}
	cert.NotAfter = time.Now().Add(leafLifetime/2 - time.Hour)
	if a.isReusable(cert, &want) {
		t.Error("a certificate in its second half is good")
	}
}

func TestKeysAreForTheirOwnerOnly(t *testing.T) {
	dir := t.TempDir()
	a := open(t, dir)
	server(t, a, "localhost")
	if _, err := a.SigningKey("tokens"); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 3 {
		t.Fatalf("got %v, %v", entries, err)
	}
	for _, e := range entries {
		if info, err := e.Info(); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s has the mode %v, error %v", e.Name(), info.Mode(), err)
		}
	}
}

func TestSpoiledAuthorityIsNotReplaced(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "ca.pem"), []byte("spoiled"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(dir); err == nil {
		t.Error("a new authority silently took the place of one that could not be read")
	}
}

func TestRenewFollowsTheClock(t *testing.T) {
	const year = leafLifetime / 2
	a := open(t, t.TempDir())
	server(t, a, "localhost")
	for _, tt := range []struct {
		jump                    time.Duration
		renewed, warned, broken bool
	}{{-40 * year, false, true, false}, {3 * year, true, false, false}, {9*year + year/2, true, true, false},
		{11 * year, false, false, true}, {0, false, false, false}} {
		a.now = func() time.Time { return time.Now().Add(tt.jump) }
		renewed, _ := a.Renew()
		warning, err := a.Check()
		if renewed != tt.renewed || (warning != "") != tt.warned || (err != nil) != tt.broken {
			t.Errorf("%+v: renewed %t, warning %q, error %v", tt, renewed, warning, err)
		}
	}
}
