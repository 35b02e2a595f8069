package route

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

func answering(i *model.Ingress, status int) *model.Ingress {
	i.EditPolicy().StaticResponse = &model.StaticResponse{Status: status}
	return i
}

// answer is the status that the proxy itself gives. Otherwise it is the Service, followed by "+" and the Ingress of
// each guard.
func answer(t *testing.T, p *Plan, url string) string {
	t.Helper()
	r := routeOf(t, p, url)
	switch {
	case r.FailsClosed():
		return "503"
	case r.Policy.StaticResponse != nil:
		return fmt.Sprint(r.Policy.StaticResponse.Status)
	}

	host, written, _ := strings.Cut(url, "/")
	path, _ := table.ParsePath("/" + written)
	text := r.FirstPool().Service.Name
	for _, guard := range lookup(p, host, path).Guards {
		text += "+" + guard.Source.Name
	}
	return text
}

func TestAnAnswerProtectsEveryReadingOfItsPath(t *testing.T) {
	for _, status := range []int{403, 404, 444, 301, 200} {
		p := New(snapshot(newIngress(t, "a", "x Prefix / web"),
			answering(newIngress(t, "b", "x Prefix /metrics web"), status)))
		for _, path := range []string{"/metrics%2Fx", "/metrics%2fx", "/metrics;x", "/%256detrics"} {
			if got := answer(t, p, "x"+path); got != fmt.Sprint(status) {
				t.Errorf("%s: %s, want %d", path, got, status)
			}
		}
	}
}

func TestAnAnswerWithAnUnknownExpressionClosesWhatItMayMatch(t *testing.T) {
	for written, want := range map[string]string{ // for /admin/x, /admi and /other
		"/admin(?!/public)": "503 web web", "/(?!public)": "503 503 503", "/admin?(?=/)": "503 503 503",
		"/admin(?!/a|/b)": "503 web web", "/a(?!b)|/other": "503 503 503", `/admin\((?!x)|/other`: "503 503 503",
	} {
		refusing := answering(newIngress(t, "b", "x Prefix "+written+"(?R) web"), 403) // only PCRE has recursion
		refusing.UseRegex = true
		p := New(snapshot(newIngress(t, "a", "x Prefix / web"), refusing))
		got := answer(t, p, "x/admin/x") + " " + answer(t, p, "x/admi") + " " + answer(t, p, "x/other")
		if got != want || !p.Findings(refusing.Name).Has(model.Closed) {
			t.Errorf("%s: %s, want %s; closes %t", written, got, want, p.Findings(refusing.Name).Has(model.Closed))
		}
	}
}

func TestAWeakerProtectionIsNoWayAroundAStrongerOne(t *testing.T) {
	office := ranges("192.0.2.0/24")
	health := newIngress(t, "b", "x Prefix /admin/health health")
	health.EditPolicy().Access = &model.AccessControl{Allow: office}
	for want, allow := range map[string]bool{"admin admin admin": true, "admin+b admin+b health+a": false} {
		admin := withPassword(newIngress(t, "a", "x Prefix /admin admin"))
		if allow {
			admin.EditPolicy().Access.Allow = office
		}
		p := New(snapshot(admin, health))
		if got := answers(t, p, "/admin/;/health /admin/health;x /admin//health"); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

// answers returns the answer for each of several paths of the host x.
func answers(t *testing.T, p *Plan, paths string) string {
	t.Helper()
	var all []string
	for path := range strings.FieldsSeq(paths) {
		all = append(all, answer(t, p, "x"+path))
	}
	return strings.Join(all, " ")
}

func TestOnlyTwoPasswordsCannotBeCombined(t *testing.T) {
	password := func(secret string) *model.AccessControl {
		return &model.AccessControl{Basic: &model.BasicAuth{Secret: secret}}
	}
	server := func(host string, allow ...string) *model.AccessControl {
		return &model.AccessControl{External: &model.ExternalAuth{Host: host}, Allow: ranges(allow...)}
	}

	for name, c := range map[string]struct {
		root, admin *model.AccessControl
		want        string
	}{
		"two passwords":           {password("one"), password("two"), "400"},
		"two servers":             {server("one"), server("two"), "web+b"},
		"a password and a server": {password("one"), server("two"), "web+b"},
		"one server with two queries": {server("one"), &model.AccessControl{
			External: &model.ExternalAuth{Host: "one", Path: model.Template{{Literal: "/?group=admins"}}}}, "web+b"},
		"one server with two allowlists": {server("one", "10.0.0.0/8"), server("one", "192.0.2.0/24"), "web+b"},
	} {
		root, admin := newIngress(t, "a", "x Prefix / web"), newIngress(t, "b", "x Prefix /admin admin")
		root.EditPolicy().Access, admin.EditPolicy().Access = c.root, c.admin
		if got := answer(t, New(snapshot(root, admin)), "x/admin;x"); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestAHiddenProtectedPathKeepsItsChecksAndIsReported(t *testing.T) {
	for _, c := range []struct {
		open, protected, path, want string
		reported                    bool
	}{
		{"/(.*)", "/api", "/api/1", "web+b", true},
		{"/(.*)", "/api", "/API", "web+b", true},
		{"/(.*)", "/api", "/other", "web", true},
		{"/(.*)", "/", "/other", "web+b", true},
		{"/(.*)(/|$)(.*)(.*)", "/(api|x)/[0-9]+", "/api/1", "web+b", true},
		{"/api/(.*)", "/api", "/api/1", "web+b", true},
		{`/.*\.js`, "/api", "/api/users.js", "web+b", true},
		{"/api/v[0-9]+/health", "/api/v1", "/api/v1/health", "web+b", true},
		{"/blog/(.*)(.*)", `/.*\.php`, "/blog/a.php", "web+b", false},
		{"/(?!static)(.*)", "/api", "/api/1", "web+b", false},
		{"/(.*)", "/admin", "/admin/1", "api", false},
		{"/shop(/|$)(.*)", "/api", "/shop", "web", false},

		// An open rule below a protected one stays open.
		{"/api/health(.*)", "/api", "/api/health", "web", false},
		{"/api/[^/]+/avatar", "/api", "/api/7/avatar", "web", false},
		{"/(web|api)/health", "/api", "/api/health", "web", false},
		{`/.*\.js`, "/", "/a/b.js", "web", false},
		{"/()$", "/", "/", "web", false},
		{"/(?!admin)(.*)", "/", "/shop", "web", false},
		{"/(api/(?!admin).*)", "/api", "/api/x", "web", false},
		{"/(css|js|img|fonts|login|health|docs|static|api/public)", "/api", "/api/public", "web", false},
	} {
		open := rewriting(newIngress(t, "a", "x Prefix "+c.open+" web"), "/", "1")
		api := withPassword(newIngress(t, "b", "x Prefix "+c.protected+" api"))
		p := New(snapshot(open, api))
		if got := answer(t, p, "x"+c.path); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}

		// Migrating changes what happens to the requests, so the finding is not one that ingress-nginx shares.
		isReport := func(f model.Finding) bool { return f.Code == model.PathHidden && !f.AlsoInReplaced }
		for _, i := range []*model.Ingress{open, api} {
			if slices.ContainsFunc(p.Findings(i.Name), isReport) != c.reported {
				t.Errorf("%+v: %s is told %q", c, i.Name, p.Findings(i.Name).Texts())
			}
		}
		if got := problems(New(snapshot(withPassword(open), api)), "b"); got != "" {
			t.Errorf("%+v: with the same protection for both, it is told %q", c, got)
		}
	}
}

func TestEveryKindOfHiddenCheckApplies(t *testing.T) {
	api := func() *model.Ingress { return newIngress(t, "b", "x Prefix /api api") }
	for name, c := range map[string]struct {
		hidden *model.Ingress
		want   string // for /api/x, /api/secret and /other
	}{
		"a rate limit":   {annotate(api(), "limit-rps", "1"), "web+b web+b web"},
		"a closed rule":  {protected(api(), false), "503 503 web"},
		"a response":     {answering(api(), 403), "403 403 web"},
		"only body size": {annotate(api(), "proxy-body-size", "1k"), "web web web"},
		"a snippet": {annotate(api(), "configuration-snippet", "if ($uri ~ secret) { return 404; }"),
			"web 404 web"},
	} {
		p := New(snapshot(rewriting(newIngress(t, "a", "x Prefix /(.*) web"), "/", "1"), c.hidden))
		if got := answers(t, p, "/api/x /api/secret /other"); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestASpellingThatOnlyAProtectedRewriteLeadsToPassesItsChecks(t *testing.T) {
	p := New(snapshot(newIngress(t, "a", "x Prefix / web", "x Prefix /shop$ shop"),
		withPassword(rewriting(newIngress(t, "b", "x Prefix /staff/(.*) web"), "/", "1")),
		rewriting(newIngress(t, "c", "x Prefix /files/(.*) files"), "/", "1"),
		onlyFor(newIngress(t, "d", "x Prefix /docs docs"), "10.0.0.0/8")))

	// Only /staff/shop leads to the path /shop of web. The other spellings lead where their readings do.
	got := answers(t, p, "/shop;x /other;x /a%2Fb /files/a%2Fb /files/Icon%0D /files/a;x//b")
	if want := "web+b web web files files files"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAProtectedRewriteInASnippetCountsToo(t *testing.T) {
	staff := annotate(newIngress(t, "b", "x Prefix /staff web"), "configuration-snippet", "rewrite ^/staff/(.*) /$1 break;")
	p := New(snapshot(newIngress(t, "a", "x Prefix / web", "x Exact /shop shop"), withPassword(staff)))
	if got := answer(t, p, "x/shop;x"); got != "web+b" {
		t.Errorf("got %s", got)
	}
}

func TestAnotherNamespaceGuardsNoRuleWithoutAHost(t *testing.T) {
	other := withPassword(newIngress(t, "b", "(any) Prefix / theirs"))
	other.Name.Namespace = "other"
	p := New(snapshot(rewriting(newIngress(t, "a", "(any) Prefix /(.*) web", "(any) Prefix /shop$ shop"), "/", "1"), other))
	if got := answer(t, p, "x/shop;x"); got != "web" {
		t.Errorf("got %s", got)
	}
}

func TestTheHeaderOfACanaryOpensNoHiddenPath(t *testing.T) {
	canary := newIngress(t, "c", "x Prefix /api/(.*) next")
	canary.Canary = &model.Canary{Header: "X-New", Cookie: "new"}
	api := withPassword(newIngress(t, "b", "x Prefix /api api"))
	open := rewriting(newIngress(t, "a", "x Prefix /api/(.*) web"), "/", "1")
	wider := rewriting(newIngress(t, "d", "x Prefix /(.*)(.*)(.*) web"), "/", "1")

	for _, p := range []*Plan{New(snapshot(open, api, canary)), New(snapshot(open, api, canary, wider))} {
		for _, value := range []string{"", "always", "never"} {
			req := table.Request{Port: IngressPort(false), Host: "x", Path: table.Path{Normalized: "/api/x"}}
			if guards := p.Lookup(req, func(string) string { return value }).Guards; len(guards) != 1 {
				t.Errorf("with the value %q, the guards are %v", value, guards)
			}
		}
	}
}

func TestTheDefaultBodySizeOfATakenOverClassGuardsNothing(t *testing.T) {
	for class, want := range map[*model.ProxyConfig]string{nil: "files+a", {Class: "nginx"}: "files"} {
		root := annotate(newIngress(t, "a", "x Prefix / web"), "proxy-body-size", "1m")
		root.TakenOver, root.TakenOverConfig = class != nil, class
		p := New(snapshot(root, annotate(newIngress(t, "b", "x Prefix /p/[^/]+/uploads files"), "use-regex", "true")))
		if got := answer(t, p, "x/p/a%2Fb/uploads"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestAHiddenExactPathProtectsOnlyItself(t *testing.T) {
	p := New(snapshot(rewriting(newIngress(t, "a", "x Prefix /(.*) web"), "/", "1"),
		withPassword(newIngress(t, "b", "x Exact /api api"))))
	if got := answers(t, p, "/api /api/x"); got != "web+b web" {
		t.Errorf("got %s", got)
	}
}

func TestAHiddenExceptionStaysOpen(t *testing.T) {
	p := New(snapshot(rewriting(newIngress(t, "a", "x Prefix /(.*)(.*)(.*) web"), "/", "1"),
		withPassword(newIngress(t, "b", "x Prefix /api api")), newIngress(t, "c", "x Prefix /api/health api")))
	if got := answers(t, p, "/api/x /api/health"); got != "web+b web" {
		t.Errorf("got %s", got)
	}
}

func TestANewerIngressProtectsThePathOfAnOlderOneOnlyInItsNamespace(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*model.Ingress)
		want   string
	}{
		"the same namespace": {func(*model.Ingress) {}, "web+b"},
		"a taken-over class": {func(i *model.Ingress) { i.TakenOver = true }, "web"},
		"a redirect": {func(i *model.Ingress) {
			i.EditPolicy().StaticResponse = &model.StaticResponse{Status: 301, Location: model.Template{{Literal: "/"}}}
		}, "web"},
		"another namespace": {func(i *model.Ingress) { i.Name.Namespace, i.SharesHosts = "other", true }, "web"},
	} {
		newer := withPassword(newIngress(t, "b", "x Prefix /admin admin"))
		c.change(newer)
		p := New(snapshot(newIngress(t, "a", "x Prefix /admin web"), newer))
		if got := answer(t, p, "x/admin"); got != c.want || !p.Findings(newer.Name).Has(model.PathTaken) {
			t.Errorf("%s: %s, want %s; its owner is told %q", name, got, c.want, p.Findings(newer.Name).Texts())
		}
	}
}

func TestPassthroughDoesNotBypassTheChecksOfANewerIngress(t *testing.T) {
	p := New(snapshot(passing(newIngress(t, "a", "x Prefix / web")), withPassword(newIngress(t, "b", "x Prefix / other"))))
	if r := https(p).PassthroughRule("x"); !r.FailsClosed() {
		t.Errorf("connections get the rule %s", r)
	}
}

func TestAGuardAppliesBeforeItsUpdateIsPublished(t *testing.T) {
	open := rewriting(newIngress(t, "a", "x Prefix /(.*) web"), "/", "1")
	before := New(snapshot(open))
	after := before.Next(snapshot(open, withPassword(newIngress(t, "b", "x Prefix /api api"))))
	got := answer(t, before.Withdraw(after), "x/api") + " " + answer(t, after.Withdraw(before), "x/api")
	if got != "web+b web+b" {
		t.Errorf("while the guard is added and removed: %s", got)
	}
}
