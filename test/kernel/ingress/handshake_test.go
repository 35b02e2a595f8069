//go:build linux

package ingress_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/ocsp"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"minato/test/kit/netnstest"
)

// issued returns a certificate with its chain. Without a parent, it is that of a CA.
func issued(t *testing.T, parent *tls.Certificate, name string, responders ...string) *tls.Certificate {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	c := &tls.Certificate{PrivateKey: key, Leaf: &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{name},
		Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour), OCSPServer: responders,
		IsCA: parent == nil, BasicConstraintsValid: true}}
	if parent == nil {
		parent = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c.Leaf, parent.Leaf, key.Public(), parent.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	c.Certificate = append([][]byte{der}, parent.Certificate...)
	c.Leaf, _ = x509.ParseCertificate(der)
	return c
}

// secretWith has a chain at a key, and the private key.
func secretWith(name, key string, c *tls.Certificate) *corev1.Secret {
	private, _ := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	data := map[string][]byte{}
	for _, der := range c.Certificate {
		data[key] = append(data[key], pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	if key != "tls.crt" {
		return &corev1.Secret{ObjectMeta: object(name), Data: data}
	}
	data["tls.key"] = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
	return &corev1.Secret{ObjectMeta: object(name), Type: corev1.SecretTypeTLS, Data: data}
}

// overTLS returns a function for the status of a request, or "closed". A stapled answer comes after it.
func (w *world) overTLS(port int32, host string, version uint16, own *tls.Certificate) func() string {
	return func() string {
		c, err := w.connect(visit{port: port})
		if err != nil {
			return err.Error()
		}
		defer c.Close()
		config := &tls.Config{ServerName: host, InsecureSkipVerify: true, MaxVersion: version}
		if own != nil {
			config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own, nil }
		}
		secure, start := tls.Client(c, config), make([]byte, len("HTTP/1.1 200"))
		fmt.Fprintf(secure, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", host)
		if _, err := io.ReadFull(secure, start); err != nil {
			return "closed"
		}
		return strings.TrimPrefix(string(start), "HTTP/1.1 ") + string(secure.OCSPResponse())
	}
}

func TestAClassWithItsOwnAddressHasItsOwnClientCertificatesAndVersions(t *testing.T) {
	ca := issued(t, nil, "CA")
	client, stranger := issued(t, ca, "client"), issued(t, issued(t, nil, "other CA"), "client")
	w := newWorldWith(t, settings("nginx,inner", "inner:ssl-protocols=TLSv1.3", "nginx:ssl-protocols=TLSv1.2"),
		secretWith("ca", "ca.crt", ca), newIngress("outside", "nginx", "site.test Prefix / web"),
		annotated(newIngress("inside", "inner", "site.test Prefix / web"), "auth-tls-secret", "default/ca"))
	w.serve("web", 1)
	inner := w.endpoints("inner")["https"]
	w.eventually("200", w.overTLS(inner, "site.test", tls.VersionTLS13, client))
	w.eventually("200", w.overTLS(443, "site.test", tls.VersionTLS12, nil))
	for n, c := range []struct {
		port    int32
		host    string
		version uint16
		own     *tls.Certificate
		want    string
	}{
		{inner, "site.test", tls.VersionTLS13, nil, "400"}, {inner, "site.test", tls.VersionTLS13, stranger, "400"},
		{inner, "site.test", tls.VersionTLS12, client, "closed"}, {443, "site.test", tls.VersionTLS13, stranger, "200"},
		{inner, "unknown.test", tls.VersionTLS12, nil, "closed"}, {inner, "unknown.test", tls.VersionTLS13, nil, "404"},
		{443, "unknown.test", tls.VersionTLS12, nil, "404"},
	} {
		if got := w.overTLS(c.port, c.host, c.version, c.own)(); got != c.want {
			t.Errorf("row %d, %s at port %d: %s, want %s", n+1, c.host, c.port, got, c.want)
		}
	}
}

func TestOnlyAClassThatAsksForItStaples(t *testing.T) {
	const responder = "192.0.2.80"
	ca := issued(t, nil, "CA")
	answer, err := ocsp.CreateResponse(ca.Leaf, ca.Leaf, ocsp.Response{SerialNumber: big.NewInt(1),
		ThisUpdate: time.Now(), NextUpdate: time.Now().Add(time.Hour)}, ca.PrivateKey.(*ecdsa.PrivateKey))
	if err != nil {
		t.Fatal(err)
	}
	secured := func(class, host string) *networkingv1.Ingress {
		i := newIngress(class, class, host+" Prefix / web")
		i.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{host}, SecretName: "tls"}}
		return i
	}
	w := newWorldWith(t, settings("nginx,inner,lab", "nginx:enable-ocsp=true", "inner:enable-ocsp=true"),
		secretWith("tls", "tls.crt", issued(t, ca, "*.shop.test", "http://"+responder)), secured("minato", "own.shop.test"),
		secured("nginx", "a.shop.test"), secured("inner", "a.shop.test"), secured("lab", "a.shop.test"))
	netnstest.Run(t, w.node, "ip", "address", "add", responder+"/32", "dev", "lo")
	l, err := w.node.Listen(t.Context(), "tcp", responder+":80")
	if err != nil {
		t.Fatal(err)
	}
	var asked atomic.Int32
	server := &http.Server{Handler: http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if _, err := ocsp.ParseRequest(body); err == nil && r.Header.Get("Content-Type") == "application/ocsp-request" {
			asked.Add(1)
			out.Write(answer)
		}
	})}
	go server.Serve(l)
	defer server.Close()
	w.serve("web", 1)
	inner, lab := w.endpoints("inner")["https"], w.endpoints("lab")["https"]
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		w.eventually("200"+string(answer), w.overTLS(443, "a.shop.test", version, nil))
		w.eventually("200"+string(answer), w.overTLS(inner, "a.shop.test", version, nil))
		for port, host := range map[int32]string{443: "own.shop.test", lab: "a.shop.test"} {
			w.eventually("200", w.overTLS(port, host, version, nil))
			if got := w.overTLS(port, host, version, nil)(); got != "200" {
				t.Errorf("%s at port %d: got %q, want 200 without a staple", host, port, got)
			}
		}
	}
	if got := asked.Load(); got != 1 {
		t.Errorf("the responder got %d requests, want 1", got)
	}
}
