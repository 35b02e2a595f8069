package route

import (
	"net/netip"
	"strings"
	"testing"

	"minato/internal/model"
)

// passing is the Ingress with the annotation ssl-passthrough.
func passing(i *model.Ingress) *model.Ingress {
	i.Passthrough = true
	return i
}

// passed is the Service that ends the TLS of a connection, "closed", or "proxy" if the proxy ends it.
func passed(p *Plan, name string) string {
	switch r := p.PassthroughRule(IngressPort(true), name); {
	case r == nil:
		return "proxy"
	case r.FailsClosed():
		return "closed"
	default:
		return r.FirstPool().Service.Name
	}
}

func TestTheBackendOfTheRootEndsTheTLSOfTheWholeHost(t *testing.T) {
	redirecting := newIngress(t, "d", "x.example.com")
	redirecting.Rules[0] = model.IngressRule{Host: "www.x.example.com", IsAlias: true, RedirectTo: "x.example.com"}
	regex := passing(newIngress(t, "regex", "regex.example.com Prefix /(.*) web"))
	regex.UseRegex = true
	p := New(snapshot(
		regex, newIngress(t, "a", "x.example.com Prefix / web", "open.example.com Prefix / web"),
		passing(newIngress(t, "b", "x.example.com Prefix /api api", "*.wild.example.com Prefix / wild",
			"deep.example.com Prefix /deep web", "(any) Prefix / any")),
		passing(newIngress(t, "c", "default.example.com", "default rest")), passing(redirecting),
	))
	for name, want := range map[string]string{
		"x.example.com": "web", "a.wild.example.com": "wild", "a.b.wild.example.com": "proxy", "default.example.com": "rest",
		"open.example.com": "proxy", "deep.example.com": "proxy", "www.x.example.com": "proxy", "regex.example.com": "proxy",
		"unknown": "proxy", "": "proxy",
	} {
		if got := passed(p, name); got != want {
			t.Errorf("%q: TLS ends at %s, want %s", name, got, want)
		}
	}
	if got := service(p, "x.example.com", "/api"); got != "api" {
		t.Errorf("without TLS, /api goes to %s", got)
	}
	for _, host := range []string{"host deep.example.com", "rules without a host"} {
		if want := "ssl-passthrough has no effect for " + host; !strings.Contains(problems(p, "b"), want) {
			t.Errorf("the owner is not told: %s", want)
		}
	}
	if got := problems(p, "a") + problems(p, "c") + problems(p, "d"); got != "" {
		t.Errorf("others are told: %s", got)
	}
}

// TestPassthroughOpensNothing: only addresses can be checked without reading requests.
func TestPassthroughOpensNothing(t *testing.T) {
	lists := &model.AccessControl{Allow: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}
	password := &model.AccessControl{Basic: &model.BasicAuth{}}
	for name, c := range map[string]struct {
		root, admin *model.AccessControl
		admins      string // the Service of path /admin
		want        string
	}{
		"nothing is protected": {nil, nil, "web", "web"},
		"addresses":            {lists, nil, "web", "web"},
		"a password":           {password, nil, "web", "closed"},
		"addresses for a path of the same Service":  {nil, lists, "web", "closed"},
		"a password for a path of the same Service": {nil, password, "web", "closed"},
		"a password for another Service":            {nil, password, "admin", "web"},
	} {
		root, admin := passing(newIngress(t, "a", "x Prefix / web")), newIngress(t, "b", "x Prefix /admin "+c.admins)
		root.EditPolicy().Access, admin.EditPolicy().Access = c.root, c.admin
		p := New(snapshot(root, admin))
		if got := passed(p, "x"); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
		if r := p.PassthroughRule(IngressPort(true), "x"); c.want == "web" && r.Policy.Access != c.root {
			t.Errorf("%s: access %+v", name, r.Policy.Access)
		}
		if told := strings.HasPrefix(problems(p, "a"), "TLS connections are closed"); told != (c.want == "closed") {
			t.Errorf("%s: the owner is told %q", name, problems(p, "a"))
		}
	}
	closed := New(snapshot(passing(newIngress(t, "a", "x Prefix / web")), protected(newIngress(t, "b", "x Prefix /b b"), true)))
	if got := passed(closed, "x"); got != "closed" {
		t.Errorf("protection of the whole host: %s", got)
	}
}

func TestPassthroughIsExplained(t *testing.T) {
	i := passing(newIngress(t, "a", "x Prefix / web", "x Prefix /api api", "tls x"))
	i.TLS[0].Certificate, i.TLS[0].Secret = certificate("y"), "other" // which no client sees
	p := New(snapshot(i))
	want := `host x tls=passthrough
  passthrough -> default/web:80 (Ingress default/a)
  prefix /api -> default/api:80 (Ingress default/a) http=308
  prefix / -> default/web:80 (Ingress default/a) http=308
`
	if got := text(p); !strings.HasPrefix(got, want) || strings.Contains(got, "problem") {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	want = `forwards to 10.244.1.5:8080 (Ingress default/a, passthrough)
  not prefix /api -> default/api:80 (Ingress default/a): the backend terminates TLS, so the proxy cannot read the path
  not prefix / -> default/web:80 (Ingress default/a): the backend terminates TLS, so the proxy cannot read the path
pool default/web:80 forward
  backend 10.244.1.5:8080 on node1
`
	if got := p.Explain("x", `/api\`, true).String(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	got := p.Explain("x", "/api", false)
	if !got.RedirectsToHTTPS ||
		!strings.Contains(got.String(), "not passthrough -> default/web:80 (Ingress default/a): only for HTTPS") {
		t.Errorf("without TLS:\n%s", got)
	}
}
