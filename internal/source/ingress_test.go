package source_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/ingress"
)

// newTLSSecret holds a new certificate for a host.
func newTLSSecret(t *testing.T, name, host string) (o *corev1.Secret, keyText string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: host},
		DNSNames: []string{host}, NotAfter: time.Date(2040, 1, 2, 0, 0, 0, 0, time.UTC),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := key.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	return &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name}, Type: corev1.SecretTypeTLS,
		Data: map[string][]byte{
			"tls.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
			"tls.key": pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyDER}),
		},
	}, new(big.Int).SetBytes(private).String() // as %v would print it
}

func secret(t *testing.T, o *corev1.Secret) *source.SecretObject {
	t.Helper()
	s, ok := source.ConvertTLSSecret(o)
	if !ok || s.Problem != "" {
		t.Fatalf("not converted: %t %q", ok, s.Problem)
	}
	return s
}

func newIngress(name, secret string) *model.Ingress {
	class := "minato"
	return ingress.Convert(&networkingv1.Ingress{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
		Spec:       networkingv1.IngressSpec{IngressClassName: &class, TLS: []networkingv1.IngressTLS{{SecretName: secret}}},
	})
}

// withIngresses makes a Builder that has read everything, and has minato's class.
func withIngresses(secrets []*source.SecretObject, all ...*model.Ingress) *source.Builder {
	b := complete()
	b.Update(func(t *source.Batch) {
		t.IngressClasses.Replace([]*source.IngressClassObject{{Name: "minato", Served: true}})
		t.Secrets.Replace(secrets)
		t.Ingresses.Replace(all)
	})
	return b
}

var site = model.IngressName{Namespace: "default", Name: "site"}

func TestIngressesAreShownWhenClassesAndSecretsWereReadToo(t *testing.T) {
	b := complete()
	steps := []func(*source.Batch){
		func(b *source.Batch) { b.Ingresses.Replace([]*model.Ingress{newIngress("site", "")}) },
		func(b *source.Batch) {
			b.IngressClasses.Replace([]*source.IngressClassObject{{Name: "minato", Served: true}})
		},
	}
	for i, step := range steps {
		b.Update(step)
		if s := b.Current(); s.IngressesSynced || s.Ingress(site) != nil {
			t.Fatalf("after step %d there are Ingresses", i)
		}
	}
	b.Update(func(b *source.Batch) { b.Secrets.Replace(nil) })
	if s := b.Current(); !s.IngressesSynced || s.Ingress(site) == nil || !s.Ingress(site).Served {
		t.Errorf("known %t\n%s", s.IngressesSynced, text(s))
	}
}

func TestPassthroughNeedsItsFlag(t *testing.T) {
	for _, allowed := range []bool{false, true} {
		i := newIngress("site", "missing")
		i.Passthrough = true
		b := complete()
		b.Update(func(t *source.Batch) {
			t.Restrictions.SSLPassthrough = allowed
			t.IngressClasses.Replace([]*source.IngressClassObject{{Name: "minato", Served: true}})
			t.Secrets.Replace(nil)
			t.Ingresses.Replace([]*model.Ingress{i})
		})
		got := b.Current().Ingress(site)
		told := strings.Join(got.Findings.Texts(), "; ")
		if got.Passthrough != allowed || strings.Contains(told, "without the flag --ssl-passthrough") == allowed {
			t.Errorf("flag %t: passthrough %t, warnings %s", allowed, got.Passthrough, told)
		}
		if strings.Contains(told, "there is no Secret missing") == allowed {
			t.Errorf("flag %t: the Secret is only needed where TLS ends at the proxy: %s", allowed, told)
		}
	}
}

// As in ingress-nginx, the keys of a Secret matter, and not its type.
func TestCertificatesInSecretsOfAnyType(t *testing.T) {
	for _, kind := range []corev1.SecretType{corev1.SecretTypeTLS, corev1.SecretTypeOpaque, "example.com/mine", ""} {
		o, _ := newTLSSecret(t, "one", "one.example.com")
		o.Type = kind
		b := withIngresses(nil, newIngress("site", "one"))
		b.Update(func(b *source.Batch) { b.NamedSecrets.Set(source.ConvertNamedSecret(o)) })
		if i := b.Current().Ingress(site); i.TLS[0].Certificate == nil || len(i.Findings) > 0 {
			t.Errorf("type %q: %+v", kind, i)
		}
	}
}

func TestByteOrderMarksCostNoCertificateOfAChain(t *testing.T) {
	o, _ := newTLSSecret(t, "one", "one.example.com")
	issuer, _ := newTLSSecret(t, "two", "issuer.example.com")
	bom := []byte("\ufeff")
	o.Data["tls.key"] = slices.Concat(bom, o.Data["tls.key"])
	o.Data["tls.crt"] = slices.Concat(bom, o.Data["tls.crt"], bom, issuer.Data["tls.crt"])
	if chain := secret(t, o).Certificate.Chain; len(chain) != 2 {
		t.Errorf("the chain has %d certificates, want 2", len(chain))
	}
}

// However many entries of an Ingress need the default certificate, the Ingress says only once that it is missing.
func TestTheDefaultCertificateIsFollowed(t *testing.T) {
	first, _ := newTLSSecret(t, "wildcard", "*.example.com")
	name := model.NameOf(first)
	i := newIngress("site", "")
	i.TLS = append(i.TLS, i.TLS[0], i.TLS[0])
	b := complete()
	step := func(change func(*source.Batch), exists bool) *model.Certificate {
		t.Helper()
		b.Update(change)
		s := b.Current()
		var want []string
		if !exists {
			want = []string{"Secret default/wildcard, which --default-ssl-certificate names, cannot be used (there is no such " +
				"Secret), so clients get a certificate that they do not trust"}
		}
		if !slices.Equal(s.Ingress(site).Findings.Texts(), want) || s.DefaultCertificateProblem != strings.Join(want, "") ||
			exists != (s.DefaultCertificate != nil) {
			t.Errorf("the Secret exists: %t\n%s", exists, text(s))
		}
		return s.DefaultCertificate
	}
	step(func(b *source.Batch) {
		b.Restrictions.DefaultCertificate = name
		b.IngressClasses.Replace([]*source.IngressClassObject{{Name: "minato", Served: true}})
		b.Secrets.Replace(nil)
		b.Ingresses.Replace([]*model.Ingress{i})
	}, false)
	old := step(func(b *source.Batch) { b.Secrets.Set(secret(t, first)) }, true)
	renewed, _ := newTLSSecret(t, "wildcard", "*.example.com")
	if c := step(func(b *source.Batch) { b.Secrets.Set(secret(t, renewed)) }, true); c == old {
		t.Error("the old certificate is still the default one")
	}
	step(func(b *source.Batch) { b.Secrets.Delete(name) }, false)
}

func TestAChangedSecretChangesOnlyItsIngresses(t *testing.T) {
	one, _ := newTLSSecret(t, "one", "one.example.com")
	two, _ := newTLSSecret(t, "two", "two.example.com")
	b := withIngresses([]*source.SecretObject{secret(t, one), secret(t, two)}, newIngress("site", "one"),
		newIngress("other", "two"))
	before := b.Current()

	again := secret(t, one) // as a heartbeat would bring it
	b.Update(func(b *source.Batch) { b.Secrets.Set(again) })
	if b.Current() != before {
		t.Error("the same Secret made a revision")
	}
	renewed, _ := newTLSSecret(t, "one", "one.example.com")
	b.Update(func(batch *source.Batch) { batch.Secrets.Set(secret(t, renewed)) })
	after := b.Current()
	other := model.IngressName{Namespace: "default", Name: "other"}
	if after.Ingress(other) != before.Ingress(other) {
		t.Error("an Ingress of another Secret changed")
	}
	if c := after.Ingress(site).TLS[0].Certificate; c == nil || c == before.Ingress(site).TLS[0].Certificate {
		t.Error("the Ingress still has the old certificate")
	}
	b.Update(func(b *source.Batch) { b.Secrets.Delete(model.ObjectName{Namespace: "default", Name: "one"}) })
	if i := b.Current().Ingress(site); i.TLS[0].Certificate != nil || len(i.Findings) != 1 {
		t.Errorf("without its Secret: %+v", i)
	}
}

func TestKeysAreInNoText(t *testing.T) {
	o, key := newTLSSecret(t, "one", "one.example.com")
	s := secret(t, o)
	b := withIngresses([]*source.SecretObject{s}, newIngress("site", "one"))
	i := b.Current().Ingress(site)
	cert := i.TLS[0].Certificate
	for _, shown := range []string{text(b.Current()), fmt.Sprintf("%+v", i), fmt.Sprintf("%#v", *cert),
		fmt.Sprintf("%v", cert.Key), fmt.Sprintf("%+v", *s), fmt.Sprintf("%+v %+v", i.Policy(), i.Protection())} {
		if strings.Contains(shown, key) || strings.Contains(shown, "PrivateKey{Pub") {
			t.Errorf("the key is in: %s", shown)
		}
	}
	if cert.Key.Reveal() == nil {
		t.Error("the key is not there at all")
	}
}

func TestSecretsThatAreNoCertificate(t *testing.T) {
	good, _ := newTLSSecret(t, "one", "one.example.com")
	other, _ := newTLSSecret(t, "two", "two.example.com")
	for name, c := range map[string]struct {
		change func(*corev1.Secret)
		want   string
	}{
		"no key":      {func(s *corev1.Secret) { delete(s.Data, "tls.key") }, "tls.key is empty"},
		"no chain":    {func(s *corev1.Secret) { s.Data["tls.crt"] = nil }, "tls.crt is empty"},
		"no PEM":      {func(s *corev1.Secret) { s.Data["tls.crt"] = []byte("x") }, "PEM"},
		"another key": {func(s *corev1.Secret) { s.Data["tls.key"] = other.Data["tls.key"] }, "does not match"},
	} {
		o := good.DeepCopy()
		c.change(o)
		if s, ok := source.ConvertTLSSecret(o); !ok || s.Certificate != nil || !strings.Contains(s.Problem, c.want) {
			t.Errorf("%s: %t %+v", name, ok, s)
		}
	}
}
