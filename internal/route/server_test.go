package route

import (
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

func withAlias(i *model.Ingress, alias string) *model.Ingress {
	i.Rules = append(i.Rules, model.IngressRule{Host: alias, IsAlias: true})
	return i
}

func withPassword(i *model.Ingress) *model.Ingress {
	i.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{Secret: "users"}}
	return i
}

func routeOf(t *testing.T, p *Plan, url string) *table.Rule {
	t.Helper()
	return resultOf(t, p, url).Rule
}

func resultOf(t *testing.T, p *Plan, url string) table.Result {
	t.Helper()
	host, path, _ := strings.Cut(url, "/")
	parsed, err := table.ParsePath("/" + path)
	r := lookup(p, host, parsed)
	if err != nil || r.Rule == nil {
		t.Fatalf("%s has no route: %v\n%s", url, err, text(p))
	}
	return r
}

func TestAnAliasHasAllIngressesOfItsHost(t *testing.T) {
	site := withAlias(newIngress(t, "a", "x.example.com Prefix / web"), "y.example.com")
	admin := withPassword(newIngress(t, "b", "x.example.com Prefix /admin admin", "tls x.example.com"))
	admin.TLS[0].Certificate = certificate("*.example.com")
	canary := newIngress(t, "c", "x.example.com Prefix / new")
	canary.Canary = &model.Canary{Weight: 100, WeightTotal: 100}
	p := New(snapshot(site)).Next(snapshot(site, admin, canary))
	if r := routeOf(t, p, "y.example.com/admin/x"); r.FirstPool().Service.Name != "admin" || r.Policy.Access == nil {
		t.Errorf("/admin at the alias: %s", r)
	}
	if r := routeOf(t, p, "y.example.com/"); r.MainBackend().Pool.Service.Name != "new" {
		t.Errorf("the canary gets nothing at the alias: %s", r)
	}
	if https(p).Certificate("y.example.com") != admin.TLS[0].Certificate {
		t.Error("the alias lacks the certificate of its host")
	}
	mutual := protected(newIngress(t, "d", "x.example.com Prefix /mtls mtls"), true)
	if got := service(p.Next(snapshot(site, mutual)), "y.example.com", "/"); got != "503" {
		t.Errorf("the alias of a closed host leads to %s", got)
	}
	if got := service(p.Next(snapshot(site)), "y.example.com", "/admin"); got != "web" {
		t.Errorf("without the second Ingress, /admin at the alias leads to %s", got)
	}
}

func TestACanaryForAnAliasVerifiesItsBackends(t *testing.T) {
	site := withAlias(newIngress(t, "a", "x.example.com Prefix / web"), "y.example.com")
	site.EditPolicy().Upstream.Protocol = model.HTTPS
	site.EditPolicy().TLS = &model.TLSPolicy{BackendTLS: &model.BackendTLS{Verify: true, ServerName: "web.internal"}}
	canary := newIngress(t, "c", "y.example.com Prefix / new")
	canary.Canary = &model.Canary{Weight: 100, WeightTotal: 100}
	p := New(snapshot(site, canary))

	want := routeOf(t, p, "x.example.com/").FirstPool().Upstream
	if got := routeOf(t, p, "y.example.com/").MainBackend().Pool; got.Service.Name != "new" || got.Upstream != want {
		t.Errorf("the alias leads to %+v, want the canary with %+v", got, want)
	}
}

func TestAnAliasBelongsToOneHost(t *testing.T) {
	two := withAlias(newIngress(t, "a", "n.example.com Prefix / n", "m.example.com Prefix / m"), "y.example.com")
	other := withAlias(newIngress(t, "b", "o.example.com Prefix /o o"), "y.example.com")
	p := New(snapshot(two, other))
	if got := service(p, "y.example.com", "/o"); got != "m" {
		t.Errorf("the alias leads to %s, want the host that comes first in the alphabet", got)
	}
	if got := problems(p, "b"); !strings.Contains(got, "gives it to host m.example.com") {
		t.Errorf("the other Ingress is told %q", got)
	}
}

func TestAnAliasShowsNothingOfAForeignHost(t *testing.T) {
	foreign := inNamespace("other", withAlias(newIngress(t, "b", "x.example.com Prefix /own own"), "y.example.com"))
	p := New(snapshot(newIngress(t, "a", "x.example.com Prefix / web"), foreign))
	if got := service(p, "y.example.com", "/") + service(p, "y.example.com", "/own"); got != "404own" {
		t.Errorf("the alias leads to %s", got)
	}
}

func TestAppRootCountsForTheWholeHost(t *testing.T) {
	app, deep := newIngress(t, "b", "x Prefix /app app"), newIngress(t, "c", "x Prefix /longer deep")
	app.EditPolicy().AppRoot, deep.EditPolicy().AppRoot = "/app", "/longer"
	web := withAlias(newIngress(t, "a", "x Prefix / web"), "y")
	for want, all := range map[string][]*model.Ingress{
		"redirects to /app with status 302":    {web, app},
		"redirects to /longer with status 302": {web, app, deep},
		"${http_host}/app ":                    {withAlias(newIngress(t, "a", "x Prefix /web web"), "y"), app},
	} {
		for _, host := range []string{"x", "y"} {
			if got := New(snapshot(all...)).Explain(host, "/", false).Outcome; !strings.Contains(got, want) {
				t.Errorf("host %s: %s, want %s", host, got, want)
			}
		}
	}
	if web.Policy().AppRoot != "" {
		t.Error("the plan has changed an Ingress")
	}
}

func TestSettingsOfAHostReachItsOtherIngresses(t *testing.T) {
	web, secure := newIngress(t, "a", "x Prefix / web"), newIngress(t, "b", "x Prefix /secure secure")
	secure.EditPolicy().Upstream.Protocol = model.HTTPS
	verifying := protected(newIngress(t, "c", "x Prefix /c c"), false)
	verifying.ServerSettings.VerifiesBackends = true
	p := New(snapshot(web, secure, verifying))
	if got := service(p, "x", "/") + service(p, "x", "/secure"); got != "web503" {
		t.Errorf("beside proxy-ssl-verify: %s", got)
	}
	if got := problems(p, "b"); !strings.Contains(got, "annotations of Ingress default/c") {
		t.Errorf("the other Ingress is told %q", got)
	}
	for certificates, want := range map[bool]string{true: "503", false: "web"} {
		canary := protected(newIngress(t, "c", "x Prefix / new"), true)
		canary.Canary, canary.ServerSettings.RequiresClientCertificate = &model.Canary{}, certificates
		if got := service(New(snapshot(web, canary)), "x", "/"); got != want {
			t.Errorf("a canary with client certificates %t: %s, want %s", certificates, got, want)
		}
	}
	framed := newIngress(t, "c", "x Prefix /c c")
	framed.ServerSettings.Snippet = &model.Snippet{}
	framed.ServerSettings.Snippet.Headers = []model.Header{{Name: "X-Frame-Options",
		Value: model.Template{{Literal: "DENY"}}}}
	if r := routeOf(t, New(snapshot(web, framed)), "x/"); len(r.Policy.ResponseHeaders) != 1 {
		t.Errorf("the headers of a server-snippet are missing: %v", r.Policy.ResponseHeaders)
	}
}

func TestANamespaceClosesForeignRulesWithoutAHostOnlyIfHostsAreShared(t *testing.T) {
	for shared, want := range map[bool]string{true: "503", false: "web"} {
		mutual := inNamespace("other", protected(newIngress(t, "b", "(any) Prefix /mtls mtls"), true))
		mutual.SharesHosts = shared
		if got := service(New(snapshot(newIngress(t, "a", "(any) Prefix / web"), mutual)), "x", "/"); got != want {
			t.Errorf("shared %t: %s, want %s", shared, got, want)
		}
	}
}

func TestACanaryOfADefaultBackendIsReported(t *testing.T) {
	canary := newIngress(t, "b", "default new")
	canary.Canary = &model.Canary{Weight: 50, WeightTotal: 100}
	p := New(snapshot(newIngress(t, "a", "default web"), canary))
	if got := problems(p, "b"); !strings.Contains(got, "no requests") {
		t.Errorf("it is told %q", got)
	}
}

func TestChallengesGetNoRedirectAndNoAuthentication(t *testing.T) {
	const acme = model.ACMEChallengePath
	i := withPassword(newIngress(t, "a", "x Prefix / web", "x Prefix "+acme+"/ solver",
		"x Prefix "+acme+"/../../up up", "y Prefix / web", "tls x y"))
	policy := i.EditPolicy()
	policy.Access.Allow, policy.Access.External = ranges("192.0.2.0/24"), &model.ExternalAuth{Host: "auth"}
	i.EditPolicy().HTTPSRedirect = model.RedirectAlways
	p := New(snapshot(i))
	r := resultOf(t, p, "x"+acme+"/token")
	if a := r.Rule.Policy.Access; r.RedirectsToHTTPS() || a.Basic != nil || a.External != nil || len(a.Allow) != 1 {
		t.Errorf("a challenge has %v, want only the list of addresses", RuleAttributes(hostNamed(p, "x"), r.Rule))
	}
	for _, url := range []string{
		"y" + acme + "/token", // no rule for it
		"x/up", "x" + acme + "/../../admin", "x" + acme + "/%2e%2e/%2e%2e/admin", "x" + acme + "/%252e%252e/%252e%252e/admin",
		"x" + acme + ";x/token", "x" + acme + "%2Ftoken", "x/%252Ewell-known/acme-challenge/token",
	} {
		if r := resultOf(t, p, url); !r.RedirectsToHTTPS() || r.Rule.Policy.Access.Basic == nil {
			t.Errorf("%s has only %v", url, RuleAttributes(hostNamed(p, url[:1]), r.Rule))
		}
	}
}
