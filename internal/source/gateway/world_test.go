package gateway_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

// object returns a document of the Gateway API. name is "NAME" or "NAMESPACE/NAME", with "@YEAR" for its age.
func object(kind, name, spec string) string {
	return fmt.Sprintf("{apiVersion: gateway.networking.k8s.io/v1, kind: %s, %s, spec: {%s}}", kind, metadata(name), spec)
}

func metadata(name string) string {
	name, year, aged := strings.Cut(name, "@")
	namespace, name, qualified := strings.Cut(name, "/")
	if !qualified {
		namespace, name = "default", namespace
	}
	if !aged {
		year = "2020"
	}
	return fmt.Sprintf(`metadata: {namespace: %s, name: %s, uid: %[2]s, creationTimestamp: "%s-01-01T00:00:00Z"}`,
		namespace, name, year)
}

func core(kind, name, rest string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: %s, %s, %s}", kind, metadata(name), rest)
}

func service(name, ports string) string {
	return core("Service", name, "spec: {clusterIP: None, ports: ["+ports+"]}")
}

func gateway(name, listeners string, more ...string) string {
	return object("Gateway", name, strings.Join(append(more, "gatewayClassName: minato, listeners: ["+listeners+"]"), ", "))
}

// front returns the Service in front of a Gateway in the namespace default.
func front(gateway, uid, ports string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Service, metadata: {name: %s, ownerReferences: [{apiVersion: x/v1, "+
		"kind: Gateway, name: x, uid: %s, controller: true}]}, spec: {clusterIP: None, ports: [%s]}}",
		model.GatewayService(model.ObjectName{Name: gateway}).Name, uid, ports)
}

func grant(name, fromKind, fromNamespace, to string) string {
	return object("ReferenceGrant", name, fmt.Sprintf(
		"from: [{group: gateway.networking.k8s.io, kind: %s, namespace: %s}], to: [{group: '', %s}]",
		fromKind, fromNamespace, to))
}

var class = object("GatewayClass", "minato", "controllerName: "+model.GatewayController)

// keyPair returns a certificate and its key as PEM.
func keyPair(t testing.TB) (certificate, key string) {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, _ := x509.MarshalPKCS8PrivateKey(private)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
}

func secret(t testing.TB, name string) string {
	certificate, key := keyPair(t)
	return core("Secret", name,
		fmt.Sprintf("type: kubernetes.io/tls, stringData: {tls.crt: %q, tls.key: %q}", certificate, key))
}

func authority(t testing.TB, name string) string {
	certificate, _ := keyPair(t)
	return core("ConfigMap", name, fmt.Sprintf("data: {ca.crt: %q}", certificate))
}

// fill gives a Builder exactly these documents.
func fill(t testing.TB, b *source.Builder, documents ...string) *model.Snapshot {
	t.Helper()
	var o filesource.Objects
	if err := o.Parse("test", []byte(strings.Join(documents, "\n---\n"))); err != nil {
		t.Fatal(err)
	}
	o.Populate(b)
	s := b.Current()
	if len(s.Quarantined) > 0 {
		t.Fatal(s.Quarantined)
	}
	return s
}

func textOf(s *model.Snapshot) string {
	var b strings.Builder
	_ = s.WriteText(&b) // a Builder takes everything
	return b.String()
}
