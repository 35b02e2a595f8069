package explain_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
)

func secret(t *testing.T, name, host string, year int) string {
	public, key, keyErr := ed25519.GenerateKey(nil)
	c := &x509.Certificate{DNSNames: []string{host}, NotAfter: time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC)}
	leaf, leafErr := x509.CreateCertificate(rand.Reader, c, c, public, key)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err = errors.Join(keyErr, leafErr, err); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Secret, type: kubernetes.io/tls, metadata: {name: %s}, "+
		"stringData: {tls.crt: %q, tls.key: %q}}\n", name, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: leaf}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}))
}

func TestTheCertificateOfAnIngress(t *testing.T) {
	objects := string(common) + secret(t, "good", "*.example.com", 2031) + secret(t, "old", "shop.example.com", 2029) +
		secret(t, "other", "example.com", 2031)
	for _, c := range []struct{ tls, service, cause string }{
		{"{hosts: [shop.example.com], secretName: good}", "web", ""},
		{"{hosts: [shop.example.com], secretName: old}", "web", "Secret default/old expired on 2029-01-01"},
		{"{hosts: [shop.example.com], secretName: other}", "web", "is for example.com, not for shop.example.com"},
		{"{hosts: [shop.example.com], secretName: none}", "web", "Secret default/none is missing"},
		{"{hosts: [example.com], secretName: other}", "web", "names example.com, not shop.example.com"},
		{"", "web", "no Ingress has TLS for shop.example.com"},
		{"", "wbe", "wbe"}, // it also hits clients that do not verify
	} {
		w := world(t, fmt.Appendf(nil, `%s---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: shop}, spec: {ingressClassName: minato,
  tls: [%s], rules: [{host: shop.example.com,
  http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}]}}]}}`,
			objects, c.tls, c.service))
		w.Now = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
		r, err := trace.Explain(w, explain.Query{To: "https://shop.example.com/", From: "lan"})
		if err != nil || r.Fails() != (c.cause != "") || !strings.Contains(r.Cause, c.cause) {
			t.Errorf("%s: %s, because %q: %v", c.tls, r.Verdict, r.Cause, err)
		}
		expired := false
		for _, f := range check.Run(w, "").Findings {
			expired = expired || f.Code == model.CertificateExpired
		}
		if expired != strings.Contains(c.cause, "expired") {
			t.Errorf("%s: --all finds it expired: %t", c.tls, expired)
		}
	}
}
