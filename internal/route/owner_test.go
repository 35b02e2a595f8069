package route

import (
	"strings"
	"testing"

	"minato/internal/model"
)

// inNamespace returns the Ingress as one of another namespace. Its age stays.
func inNamespace(namespace string, i *model.Ingress) *model.Ingress {
	i.Name.Namespace = namespace
	return i
}

func TestAHostBelongsToTheNamespaceOfItsOldestIngress(t *testing.T) {
	alias := func(i *model.Ingress) *model.Ingress { i.Rules[0].IsAlias = true; return i }
	shares := func(i *model.Ingress) *model.Ingress { i.SharesHosts = true; return i }
	canary := func(i *model.Ingress) *model.Ingress { i.Canary = &model.Canary{}; return i }
	ours := newIngress(t, "b", "x.example.com Prefix / web")
	for name, c := range map[string]struct {
		theirs *model.Ingress
		want   string // where /evil goes
	}{
		"younger":                  {newIngress(t, "c", "x.example.com Prefix /evil evil"), "web"},
		"younger, sharing allowed": {shares(newIngress(t, "c", "x.example.com Prefix /evil evil")), "evil"},
		"older":                    {newIngress(t, "a", "x.example.com Prefix /evil evil"), "evil"},
		"older, but an alias":      {alias(newIngress(t, "a", "x.example.com Prefix /evil evil")), "web"},
		"older, but a canary":      {canary(newIngress(t, "a", "x.example.com Prefix /evil evil")), "web"},
		"older, but TLS alone":     {newIngress(t, "a", "y.example.com Prefix / evil", "tls x.example.com"), "web"},
		"another host":             {newIngress(t, "a", "*.example.com Prefix /evil evil"), "web"},
	} {
		p := New(snapshot(ours, inNamespace("theirs", c.theirs)))
		if got := service(p, "x.example.com", "/evil"); got != c.want {
			t.Errorf("%s: requests go to %s, want %s", name, got, c.want)
		}
		if tls := https(p).HostTLS("x.example.com"); tls != nil {
			t.Errorf("%s: the certificate is that of %s", name, tls.Source)
		}
	}
}

func TestRulesWithoutAHostBelongToNobody(t *testing.T) {
	p := New(snapshot(newIngress(t, "a", "(any) Prefix /a web"), inNamespace("other", newIngress(t, "b", "(any) Prefix /b api"))))
	if got := service(p, "x", "/a") + service(p, "x", "/b"); got != "webapi" {
		t.Errorf("requests go to %s", got)
	}
}

func TestBothSidesAreToldOfAHostThatIsTaken(t *testing.T) {
	ours := newIngress(t, "a", "x.example.com Prefix /app web")
	theirs := inNamespace("theirs", newIngress(t, "b", "x.example.com Prefix / evil"))
	more := inNamespace("theirs", newIngress(t, "c", "x.example.com Prefix / evil"))
	p := New(snapshot(ours, theirs, more))
	want := "Ingress theirs/b of another namespace has rules for host x.example.com too; they have no effect, because the " +
		"host belongs to this namespace"
	if got := problems(p, "a"); got != want {
		t.Errorf("the owner is told %q", got)
	}
	want = "this Ingress gets no requests for host x.example.com, which belongs to namespace default: Ingress default/a " +
		"had rules for it first; choose another host, or let namespaces share hosts with --share-hosts"
	for _, i := range []*model.Ingress{theirs, more} {
		if got := p.Findings(i.Name).Texts(); len(got) != 1 || got[0] != want {
			t.Errorf("%s is told %q", i.Name, got)
		}
	}
	want = "\n  not Ingress theirs/b: host x.example.com belongs to namespace default\n"
	if got := p.Explain("x.example.com", "/", false).String(); !strings.Contains(got, want) {
		t.Errorf("the explanation of error 404 is\n%s", got)
	}
}

func TestClientCertificatesWithoutAHostNeedTheOldestNamespace(t *testing.T) {
	younger := inNamespace("other", newIngress(t, "b", "(any) Prefix /b api"))
	younger.EditPolicy().TLS = &model.TLSPolicy{ClientAuth: &model.ClientAuth{Mode: model.ClientAuthRequired}}
	p := New(snapshot(newIngress(t, "a", "(any) Prefix /a web"), younger))
	told := strings.Join(p.Findings(younger.Name).Texts(), "; ")
	got := service(p, "x", "/a") + service(p, "x", "/b")
	if got != "web503" || !strings.Contains(told, "other namespaces") {
		t.Errorf("requests go to %s, and the owner is told %q", got, told)
	}
}
