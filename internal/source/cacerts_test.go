package source_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

// tlsSecrets returns Secrets whose names say what they have, in the namespaces default and other.
func tlsSecrets(t *testing.T) (text string) {
	public, private, _ := ed25519.GenerateKey(nil)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, _ := x509.MarshalPKCS8PrivateKey(private)
	c := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	for name, data := range map[string]string{
		"ca": fmt.Sprintf("ca.crt: %q", c), "key": fmt.Sprintf("tls.crt: %q, tls.key: %q", c, key),
		"damaged": fmt.Sprintf("ca.crt: %q", c+c[:100]), "badlist": fmt.Sprintf("ca.crt: %q, ca.crl: nothing", c),
	} {
		for _, namespace := range []string{"default", "other"} {
			text += fmt.Sprintf("---\n{apiVersion: v1, kind: Secret, metadata: {namespace: %s, name: %s}, stringData: {%s}}\n",
				namespace, name, data)
		}
	}
	return text
}

// tlsHost has the Ingresses a and b for the paths /a and /b of one host. Annotations are written NAME=VALUE.
type tlsHost struct {
	class, key string // the class nginx is taken over, with one key in its ConfigMap
	a, b       string
	sameAge    bool // otherwise a is older
	hostless   bool // the rules have no host, and b is in the namespace other
}

func (h tlsHost) snapshot(t *testing.T) *model.Snapshot {
	text := tlsSecrets(t) + "---\n{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, " +
		"spec: {controller: minato.io/ingress}}\n"
	for name, annotations := range map[string]string{"a": h.a, "b": h.b} {
		written, namespace, host, path := "", "default", "x", name
		for a := range strings.FieldsSeq(annotations) {
			key, value, _ := strings.Cut(a, "=")
			if written += fmt.Sprintf("nginx.ingress.kubernetes.io/%s: %q, ", key, value); key == "canary" {
				path = "a"
			}
		}
		if h.hostless {
			host, namespace = "", map[string]string{"a": "default", "b": "other"}[name]
		}
		year := 2020
		if name == "b" && !h.sameAge {
			year++
		}
		text += fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress,
 metadata: {namespace: %s, name: %s, annotations: {%s}, creationTimestamp: "%d-01-01T00:00:00Z"},
 spec: {ingressClassName: %s, tls: [{hosts: [x]}], rules: [{host: %q, http: {paths: [
  {path: /%s, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`, namespace, name, written, year, h.class, host, path)
	}
	b := source.NewBuilder()
	b.Update(func(b *source.Batch) { b.Restrictions.TakeOverClass, b.Restrictions.TakeOverDefaults = "nginx", h.key })
	var objects filesource.Objects
	if err := objects.Parse("test", []byte(text)); err != nil {
		t.Fatal(err)
	}
	objects.Populate(b)
	return b.Current()
}

func TestWhatTheAnnotationsForTLSProtectAndClose(t *testing.T) {
	const ca, crossing = "auth-tls-secret=default/ca ", "allow-cross-namespace-resources=true"
	const verify = "backend-protocol=HTTPS proxy-ssl-verify=on proxy-ssl-name=db "
	const grpc = "backend-protocol=GRPCS proxy-ssl-verify=on proxy-ssl-name=db proxy-ssl-secret=default/ca"
	for _, c := range []struct {
		tlsHost
		want, says string // for /a and /b: closed, open, verified, or the mode for client certificates
	}{
		{tlsHost{class: "minato", b: ca}, "on on", "clientCertificate=on clientCA=default/ca"},
		{tlsHost{class: "nginx", a: ca + "auth-tls-verify-client=Off"}, "on on", "clients need a certificate"},
		{tlsHost{class: "nginx", a: ca + "ssl-redirect=false"}, "on on", "over plain HTTP without a client certificate"},
		{tlsHost{class: "minato", a: ca + "ssl-redirect=false"}, "on on", "http=403"},
		{tlsHost{class: "nginx", a: ca + "auth-tls-error-page=/help"}, "on on", "get error 400"},
		{tlsHost{class: "nginx", b: ca + "canary=true"}, "on none", ""},
		{tlsHost{class: "nginx", b: "auth-tls-secret=default/none canary=true"}, "closed none", "no such Secret"},
		{tlsHost{class: "nginx", a: "auth-tls-secret=default/none"}, "closed closed", "no such Secret"},
		{tlsHost{class: "nginx", a: "auth-tls-secret=default/key"}, "closed closed", "no key ca.crt"},
		{tlsHost{class: "nginx", a: "auth-tls-secret=default/damaged"}, "closed closed", "ca.crt is invalid"},
		{tlsHost{class: "nginx", a: "auth-tls-secret=default/badlist"}, "closed closed", "ca.crl is invalid"},
		{tlsHost{class: "nginx", a: "auth-tls-secret=ca"}, "closed closed", "write the namespace"},
		{tlsHost{class: "nginx", a: ca + "auth-tls-match-cn=CN=("}, "closed closed", "auth-tls-match-cn"},
		{tlsHost{class: "nginx", a: "auth-tls-secret=other/ca"}, "closed closed", "another namespace"},
		{tlsHost{class: "nginx", key: crossing, a: "auth-tls-secret=other/ca"}, "on on", ""},
		{tlsHost{class: "minato", key: crossing, a: "auth-tls-secret=other/ca"}, "closed closed", "another namespace"},
		{tlsHost{class: "nginx", a: "auth-tls-verify-client=on"}, "open open", "no effect without auth-tls-secret"},
		{tlsHost{class: "minato", a: "auth-tls-verify-client=on"}, "closed closed", "needs auth-tls-secret"},
		{tlsHost{class: "minato", a: ca, b: ca}, "on on", ""},
		{tlsHost{class: "nginx", a: ca + "auth-tls-verify-client=optional", b: ca}, "optional optional", "older Ingress"},
		{tlsHost{class: "nginx", a: ca + "auth-tls-verify-client=optional", b: ca, sameAge: true}, "on on", ""},
		{tlsHost{class: "nginx", a: ca, b: ca + "auth-tls-verify-client=optional", sameAge: true}, "on on", "unlike minato"},
		{tlsHost{class: "minato", a: ca + "auth-tls-verify-client=optional", b: ca}, "optional closed", "older Ingress"},
		{tlsHost{class: "minato", a: ca, hostless: true}, "on open", "(Ingress other/b)\n"},
		{tlsHost{class: "nginx", a: ca, hostless: true}, "on open", "unlike in ingress-nginx"},

		{tlsHost{class: "minato", a: verify + "proxy-ssl-secret=default/ca", b: "backend-protocol=HTTPS"},
			"verified verified", "verify=db ca=default/ca"},
		{tlsHost{class: "minato", a: verify + "proxy-ssl-secret=default/ca", b: "backend-protocol=HTTPS", hostless: true},
			"verified open", ""},
		{tlsHost{class: "minato", a: grpc}, "verified open", ""},
		{tlsHost{class: "nginx", a: grpc}, "open open", "GRPCS"},
		{tlsHost{class: "nginx", a: verify}, "open open", "no effect without proxy-ssl-secret"},
		{tlsHost{class: "minato", a: verify}, "closed open", "needs proxy-ssl-secret"},
		{tlsHost{class: "nginx", a: verify + "proxy-ssl-secret=default/key"}, "open open", "are not verified"},
		{tlsHost{class: "minato", a: verify + "proxy-ssl-secret=default/key"}, "closed open", "no key ca.crt"},
		{tlsHost{class: "nginx", a: "proxy-ssl-secret=other/ca"}, "closed open", "another namespace"},
		{tlsHost{class: "minato", a: "proxy-ssl-secret=default/none"}, "open open", "no client certificate"},

		{tlsHost{class: "nginx", key: "ssl-protocols=TLSv1.2,TLSv1.3"}, "closed closed", "ssl-protocols"},
		{tlsHost{class: "minato", key: "ssl-protocols=TLSv1.2,TLSv1.3"}, "open open", ""},
	} {
		plan := route.New(c.snapshot(t))
		_, clients := plan.TLSOptions(route.IngressPort(true), "x")
		state := func(path string) string {
			r := plan.Explain("x", path, true).Rule
			if r == nil {
				return "none"
			}
			asked := plan.Lookup(table.Request{Port: 443, Host: "x", Path: table.Path{Normalized: path}},
				table.DefaultVariables).TLSSettings
			switch backends, _ := r.FirstPool().Upstream.TLS.Get(); {
			case r.FailsClosed():
				return "closed"
			case clients != nil && asked != nil && asked.ClientAuth == clients:
				return string(clients.Mode)
			case backends.Verify:
				return "verified"
			}
			return "open"
		}
		var text strings.Builder
		plan.WriteText(&text)
		if got := state("/a") + " " + state("/b"); got != c.want || !strings.Contains(text.String(), c.says) {
			t.Errorf("%+v: %s\n%s", c, got, &text)
		}
	}
}

func TestExplainMentionsClientCertificates(t *testing.T) {
	const ca = "auth-tls-secret=default/ca "
	for _, c := range []struct {
		annotations string
		https       bool
		want        string
	}{
		{ca, true, "if the client certificate is from a CA in Secret default/ca"},
		{ca + "auth-tls-match-cn=CN=a", true, "its subject must match CN=a"},
		{ca + "auth-tls-match-cn=CN=a", false, "error 403"},
		{ca + "ssl-redirect=false", false, "error 403"},
		{ca + "ssl-redirect=false auth-tls-verify-client=optional", false, "not checked over plain HTTP"},
	} {
		plan := route.New(tlsHost{class: "minato", a: c.annotations}.snapshot(t))
		if got := plan.Explain("x", "/a", c.https).Outcome; !strings.Contains(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestACanaryWithItsOwnProtectionGetsNoRequests(t *testing.T) {
	const canary, office = "canary=true canary-weight=50 ", "allowlist-source-range=192.0.2.0/24"
	for host, wantUnused := range map[tlsHost]bool{
		{class: "minato", b: canary + office}:                                        true,
		{class: "minato", a: "allowlist-source-range=0.0.0.0/0", b: canary + office}: true,
		{class: "minato", a: office, b: canary + "auth-url=https://sso.test/"}:       true,
		{class: "minato", a: office, b: canary + office}:                             false,
		{class: "minato", a: office, b: canary}:                                      false,
		{class: "nginx", b: canary + office}:                                         false,
	} {
		snapshot := host.snapshot(t)
		snapshot = snapshot.Edit(func(e *model.Editor) { // give the canary a Service of its own
			b := *snapshot.Ingress(model.IngressName{Namespace: "default", Name: "b"})
			path := b.Rules[0].Paths[0]
			path.Backend.Service = "new"
			b.Rules = []model.IngressRule{{Host: "x", Paths: []model.IngressPath{path}}}
			e.SetIngress(&b)
		})

		plan := route.New(snapshot)
		findings := strings.Join(plan.Findings(model.IngressName{Namespace: "default", Name: "b"}).Texts(), "\n")
		isUnused := len(plan.Explain("x", "/a", true).Rule.Backends) == 1
		if isUnused != wantUnused || strings.Contains(findings, "cannot have its own") != wantUnused {
			t.Errorf("%+v: the canary is unused: %t\n%s", host, isUnused, findings)
		}
	}
}

func TestOnlySecretsThatAnIngressMayUseAreRequested(t *testing.T) {
	s := tlsHost{class: "nginx", a: "auth-tls-secret=default/ca proxy-ssl-secret=other/ca"}.snapshot(t)
	got := source.CertificateSecretRefs(s.Ingress(model.IngressName{Namespace: "default", Name: "a"}))
	if !slices.Equal(got, []model.ObjectName{{Namespace: "default", Name: "ca"}}) {
		t.Errorf("%v", got)
	}
}
