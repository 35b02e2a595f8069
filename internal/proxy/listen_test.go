package proxy

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/poll"
)

// newCertificate makes a certificate for names, and the pool that trusts it.
func newCertificate(t *testing.T, names ...string) (*model.Certificate, *x509.CertPool) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), DNSNames: names, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(leaf)
	return &model.Certificate{Chain: [][]byte{der}, Key: model.HidePrivateKey(key), Names: names, NotAfter: leaf.NotAfter},
		pool
}

func withTLS(c *model.Certificate, hosts ...string) func(*model.Ingress) {
	return func(i *model.Ingress) { i.TLS = []model.IngressTLS{{Hosts: hosts, Secret: "s", Certificate: c}} }
}

func TestCertificateBySNI(t *testing.T) {
	w := start(t, nil)
	one, trustOne := newCertificate(t, "one.example.com")
	wild, trustWild := newCertificate(t, "*.example.com")
	w.change(w.serve("one.example.com", saying(t, "one")), withTLS(one, "one.example.com"))
	w.change(w.serve("two.example.com", saying(t, "two")), withTLS(wild, "*.example.com"))
	for url, trust := range map[string]*x509.CertPool{
		"https://one.example.com/": trustOne, "https://two.example.com/": trustWild, "https://three.example.com/": trustWild,
	} {
		do(t, w.client(true, trust), "GET", url, nil)
	}
	byDefault, _ := newCertificate(t, "elsewhere.org")
	for _, want := range [][]byte{w.cfg.DefaultCertificate.Certificate[0], byDefault.Chain[0]} {
		c, err := tls.Dial("tcp", w.secure, &tls.Config{ServerName: "elsewhere.org", InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if got := c.ConnectionState().PeerCertificates[0]; !bytes.Equal(got.Raw, want) {
			t.Errorf("an unknown name gets the certificate of %v", got.DNSNames)
		}
		w.edit(func(e *model.Editor) { e.SetDefaultCertificate(byDefault, "") })
	}
}

func TestACertificateIsReplacedWhileConnectionsGoOn(t *testing.T) {
	w := start(t, nil)
	old, trustOld := newCertificate(t, "x.example.com")
	i := w.change(w.serve("x.example.com", saying(t, "x")), withTLS(old, "x.example.com"))
	before := w.client(true, trustOld)
	do(t, before, "GET", "https://x.example.com/", nil)
	renewed, trustNew := newCertificate(t, "x.example.com")
	w.change(i, withTLS(renewed, "x.example.com"))
	if got := do(t, w.client(true, trustNew), "GET", "https://x.example.com/", nil); got != "200 x" {
		t.Errorf("a new connection: %s", got)
	}
	if got := do(t, before, "GET", "https://x.example.com/", nil); got != "200 x" {
		t.Errorf("on the old connection: %s", got)
	}
}

func TestSNIChoosesTheCertificateAndHostTheRoute(t *testing.T) {
	w := start(t, nil)
	one, trust := newCertificate(t, "one.example.com")
	w.change(w.serve("one.example.com", saying(t, "one")), withTLS(one, "one.example.com"))
	w.serve("two.example.com", saying(t, "two"))
	c, err := tls.Dial("tcp", w.secure, &tls.Config{ServerName: "one.example.com", RootCAs: trust})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.Write([]byte("GET / HTTP/1.1\r\nHost: two.example.com\r\nConnection: close\r\n\r\n"))
	c.SetDeadline(time.Now().Add(wait))
	if got, err := io.ReadAll(c); err != nil || !strings.HasSuffix(string(got), "two") {
		t.Errorf("%q %v", got, err)
	}
}

func TestAClientWithoutAHandshakeDoesNotHoldUpTheEnd(t *testing.T) {
	w := start(t, nil)
	w.serve("x", saying(t, "x"))
	c, err := net.Dial("tcp", w.secure)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := w.get("https://x/"); got != "200 x" { // it was accepted after the silent one
		t.Error(got)
	}
	w.stop() // fails if it takes too long
}

func TestOldTLSIsRefused(t *testing.T) {
	w := start(t, nil)
	w.serve("x", saying(t, "x"))
	c, err := tls.Dial("tcp", w.secure,
		&tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS11, MinVersion: tls.VersionTLS10})
	if err == nil {
		c.Close()
		t.Error("TLS 1.1 is spoken")
	}
}

func TestThePortsAreTakenOnlyWhileThereIsAnIngress(t *testing.T) {
	var changes atomic.Int32
	w := start(t, func(c *Config) { c.OnChange = func() { changes.Add(1) } })
	if _, known := w.ListenPorts(); known || w.Listening() || w.Problem() != "" {
		t.Errorf("at first: known %t, listening %t, problem %q", known, w.Listening(), w.Problem())
	}
	i := w.serve("x", saying(t, "x"))
	w.edit(func(e *model.Editor) { e.DeleteIngress(i.Name) })
	poll.Until(t, "no listening any more", func() bool {
		at, known := w.ListenPorts()
		return known && at == route.Ports{}
	})
	poll.Until(t, "the port to be free", func() bool {
		l, err := net.Listen("tcp", w.plain)
		if err == nil {
			l.Close()
		}
		return err == nil
	})
	if n := changes.Load(); n != 2 {
		t.Errorf("told of %d changes, want 2", n)
	}
	w.serve("x", saying(t, "again"))
	if got := w.get("http://x/"); got != "200 again" {
		t.Error(got)
	}
}

func TestATakenPortIsAProblemUntilItIsFree(t *testing.T) {
	var other net.Listener
	w := start(t, func(c *Config) {
		var err error
		if other, err = net.Listen("tcp", netip.AddrPortFrom(loopback, c.Ports.HTTP).String()); err != nil {
			t.Fatal(err)
		}
	})
	w.edit(func(e *model.Editor) {
		e.SetIngress(&model.Ingress{Name: model.IngressName{Namespace: "d", Name: "i"}, Served: true,
			DefaultBackend: &model.IngressBackend{Service: "s", Port: 80}})
	})
	poll.Until(t, "the problem", func() bool { return w.Problem() != "" })
	if p := w.Problem(); w.Listening() || !strings.Contains(p, "another program has "+w.plain) {
		t.Errorf("listening %t: %s", w.Listening(), p)
	}
	if l, err := net.Listen("tcp", w.secure); err != nil {
		t.Errorf("the other port is kept: %v", err)
	} else {
		l.Close()
	}
	other.Close()
	poll.Until(t, "listening", func() bool { return w.Listening() && w.Problem() == "" })
}

func TestWherePortsAreSharedATakenOneIsReplaced(t *testing.T) {
	w := start(t, func(c *Config) {
		c.SharedNetns = true
		l, err := net.Listen("tcp", netip.AddrPortFrom(loopback, c.Ports.HTTP).String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
	})
	w.serve("x", saying(t, "x"))
	at, known := w.ListenPorts()
	if !known || at.HTTP == 0 || at.HTTP == w.cfg.Ports.HTTP || at.HTTPS != w.cfg.Ports.HTTPS {
		t.Errorf("it listens at %v, and should at %v", at, w.cfg.Ports)
	}
	w.plain = netip.AddrPortFrom(loopback, at.HTTP).String()
	if got := w.get("http://x/"); got != "200 x" {
		t.Error(got)
	}
}

func TestThePortsForTheServiceInFrontAreServedEvenIfTheUsualOnesAreTaken(t *testing.T) {
	var other net.Listener
	for _, taken := range []bool{false, true} {
		w := start(t, func(c *Config) {
			c.SharedNetns, c.ProxyServicePorts = true, freePorts(t)
			if !taken {
				return
			}
			var err error
			if other, err = net.Listen("tcp", netip.AddrPortFrom(loopback, c.Ports.HTTP).String()); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { other.Close() })
		})
		w.serve("x", saying(t, "x"))
		want := w.cfg.Ports
		if taken {
			want.HTTP = w.cfg.ProxyServicePorts.HTTP
		} else if got := w.get("http://x/"); got != "200 x" {
			t.Errorf("at the usual port: %s", got)
		}
		if at, known := w.ListenPorts(); !known || at != want {
			t.Errorf("taken %t: it listens at %v, want %v", taken, at, want)
		}
		w.plain = netip.AddrPortFrom(loopback, w.cfg.ProxyServicePorts.HTTP).String()
		w.secure = netip.AddrPortFrom(loopback, w.cfg.ProxyServicePorts.HTTPS).String()
		for _, url := range []string{"http://x/", "https://x/"} {
			if got := w.get(url); got != "200 x" {
				t.Errorf("taken %t: %s: %s", taken, url, got)
			}
		}
		w.stop()
	}
}

func TestTheUsualPortsAreServedEvenIfThoseForTheServiceInFrontAreTaken(t *testing.T) {
	w := start(t, func(c *Config) {
		c.SharedNetns, c.ProxyServicePorts = true, freePorts(t)
		other, err := net.Listen("tcp", netip.AddrPortFrom(loopback, c.ProxyServicePorts.HTTP).String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { other.Close() })
	})
	w.serve("x", saying(t, "x"))
	if got := w.get("http://x/"); got != "200 x" {
		t.Error(got)
	}
}

func TestNothingIsServedBeforeIngressesAreKnown(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", saying(t, "x"))
	partial := model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetComplete() })
	if err := w.Withdraw(t.Context(), partial); err != nil {
		t.Fatal(err)
	}
	if err := w.Publish(t.Context(), partial, nil); err != nil {
		t.Fatal(err)
	}
	if got := w.get("http://" + strings.TrimPrefix(i.Name.Name, "i-") + "/"); got != "200 x" {
		t.Errorf("a snapshot without Ingresses has taken them away: %s", got)
	}
}

func TestHeldServicesKeepTheirBackends(t *testing.T) {
	w := start(t, nil)
	w.serve("x", saying(t, "old"))
	next := w.snapshot.Edit(func(e *model.Editor) { e.SetService(newService("x", saying(t, "new"))) })
	for _, c := range []struct {
		held func(model.ServiceName) bool
		want string
	}{{func(model.ServiceName) bool { return true }, "200 old"}, {nil, "200 new"}} {
		w.Withdraw(t.Context(), next)
		w.Publish(t.Context(), next, c.held)
		if got := w.get("http://x/"); got != c.want {
			t.Errorf("%s, want %s", got, c.want)
		}
	}
}

func TestTheDefaultCertificateIsMadeOnce(t *testing.T) {
	file := filepath.Join(t.TempDir(), "default.pem")
	one, err := LoadOrCreateCertificate(file)
	if err != nil {
		t.Fatal(err)
	}
	two, err := LoadOrCreateCertificate(file)
	if err != nil || !one.Leaf.Equal(two.Leaf) {
		t.Errorf("another one the second time: %v", err)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v %v", info.Mode(), err)
	}
	if err := os.WriteFile(file, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	fresh, err := LoadOrCreateCertificate(file)
	if err != nil {
		t.Fatalf("of a broken file: %v", err)
	}
	if kept, err := LoadOrCreateCertificate(file); err != nil || !fresh.Leaf.Equal(kept.Leaf) {
		t.Errorf("the one made for a broken file is not kept: %v", err)
	}
}
