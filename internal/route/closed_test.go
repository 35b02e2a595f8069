package route

import (
	"strings"
	"testing"

	"minato/internal/model"
)

func TestProtectionCoversItsHostsAndPathsOnly(t *testing.T) {
	p := New(snapshot(
		protected(newIngress(t, "a", "x.example.com Prefix /admin admin", "y.example.com Prefix / y"), false),
		newIngress(t, "b", "x.example.com Prefix / web", "x.example.com Prefix /admin/health health",
			"z.example.com Prefix / z"),
	))
	for url, want := range map[string]string{
		"x.example.com/admin": "503", "x.example.com/admin/": "503", "x.example.com/admin/users": "503",
		"y.example.com/": "503",
		"x.example.com/": "web", "x.example.com/administrator": "web", "x.example.com/admin/health": "health",
		"z.example.com/": "z",
	} {
		host, path, _ := strings.Cut(url, "/")
		if got := service(p, host, "/"+path); got != want {
			t.Errorf("%s: %s, want %s", url, got, want)
		}
	}
	if got := problems(p, "a"); !strings.Contains(got, "requests get error 503") ||
		!strings.Contains(got, "ask for: auth") {
		t.Errorf("its owner is told %q", got)
	}
	if got := problems(p, "b"); got != "" {
		t.Errorf("the owner of the other one is told %q", got)
	}
	e := p.Explain("x.example.com", "/admin", false)
	if !strings.HasPrefix(e.Outcome, "answers with error 503") || len(e.Advice) != 1 ||
		!strings.Contains(e.Advice[0], "ask for: auth") {
		t.Errorf("explained as %s", e)
	}
}

// The path is closed whichever Ingress is older.
func TestOneHostAndPathWithAndWithoutProtection(t *testing.T) {
	for _, c := range []struct{ open, closed, want string }{
		{"a", "b", "503"}, {"b", "a", "503"}, {"a-open", "a-protected", "503"}, {"a-z", "a-a", "503"},
	} {
		open := newIngress(t, c.open, "x.example.com Prefix / web")
		closed := protected(newIngress(t, c.closed, "x.example.com Prefix / web"), false)
		for _, all := range [][]*model.Ingress{{open, closed}, {closed, open}} {
			if got := service(New(snapshot(all[0])).Next(snapshot(all...)), "x.example.com", "/"); got != c.want {
				t.Errorf("open %s, protected %s: %s, want %s", c.open, c.closed, got, c.want)
			}
		}
	}
}

func TestProtectionOfAHostCoversAllItsPaths(t *testing.T) {
	other := newIngress(t, "c", "x.example.com Prefix /other other")
	other.Name.Namespace, other.SharesHosts = "elsewhere", true
	s := snapshot(
		protected(newIngress(t, "b", "x.example.com Prefix /mtls mtls"), true),
		newIngress(t, "a", "x.example.com Prefix / web", "y.example.com Prefix / web", "default rest"), other,
	)
	p := New(s)
	for url, want := range map[string]string{
		"x.example.com/mtls": "503", "x.example.com/": "503", "x.example.com/other": "503", "y.example.com/": "web",
	} {
		host, path, _ := strings.Cut(url, "/")
		if got := service(p, host, "/"+path); got != want {
			t.Errorf("%s: %s, want %s", url, got, want)
		}
	}
	if got := problems(p, "a"); !strings.Contains(got, "ask for: auth") {
		t.Errorf("the owner of the other paths is told %q", got)
	}
}

// TestProtectionCoversWhatOtherControllersMatch: a path that minato reads otherwise must not become open by that.
func TestProtectionCoversWhatOtherControllersMatch(t *testing.T) {
	loose := protected(newIngress(t, "a", "x.example.com Prefix /admin admin"), false)
	loose.Rules[0].Paths[0].Type = model.PathStringPrefix
	regex := protected(newIngress(t, "a", `x.example.com Prefix /(admin|secret)/.*\.php admin`), false)
	regex.UseRegex = true
	byOther := protected(newIngress(t, "a", "x.example.com Prefix /admin admin"), false)
	rewriting := newIngress(t, "c", "x.example.com Prefix /api(/|$)(.*) api")
	rewriting.UseRegex = true
	perl := protected(newIngress(t, "a", "x.example.com Prefix /(?!public).* admin"), false)
	perl.UseRegex = true
	rest := newIngress(t, "b", "x.example.com Prefix / web", "x.example.com Exact /admin/exact exact",
		"x.example.com Prefix /public/and/longer/than/it longer")
	for name, c := range map[string]struct {
		all  []*model.Ingress
		want map[string]string
	}{
		"a prefix that ends anywhere": {[]*model.Ingress{loose, rest}, map[string]string{
			"/administrator": "503", "/admin/x": "503", "/Admin": "web", "/": "web", "/admin/exact": "exact"}},
		"a regular expression": {[]*model.Ingress{regex, rest}, map[string]string{
			"/admin/x.php": "503", "/SECRET/y.PHP": "503", "/admin/x.html": "web", "/": "web"}},
		"another Ingress with regular expressions": {[]*model.Ingress{byOther, rest, rewriting}, map[string]string{
			"/ADMIN": "503", "/admins": "503", "/admin/x": "503", "/": "web"}},
		"an expression with a look-ahead": {[]*model.Ingress{perl, rest}, map[string]string{
			"/x": "503", "/public": "web", "/public/and/longer/than/it": "longer"}},
	} {
		p := New(snapshot(c.all...))
		for path, want := range c.want {
			if got := service(p, "x.example.com", path); got != want {
				t.Errorf("%s: %s gives %s, want %s", name, path, got, want)
			}
		}
	}
}

func TestACanaryTakesNothing(t *testing.T) {
	main, canary := newIngress(t, "b", "x.example.com Prefix / web", "default web"), newIngress(t, "a",
		"x.example.com Prefix / canary", "x.example.com Exact /x canary", "y.example.com Prefix / canary", "default canary",
		"tls x.example.com")
	canary.Canary = &model.Canary{}
	for _, all := range [][]*model.Ingress{{main, canary}, {canary, main}} {
		p := New(snapshot(all[0])).Next(snapshot(all...))
		for url, want := range map[string]string{"x.example.com/": "web", "x.example.com/x": "web", "y.example.com/": "404"} {
			host, path, _ := strings.Cut(url, "/")
			if got := service(p, host, "/"+path); got != want {
				t.Errorf("%s: %s, want %s", url, got, want)
			}
		}
		if secure(p, "x.example.com") {
			t.Error("the canary has the certificate of the host")
		}
		if e := p.Explain("y.example.com", "/", false); len(e.Advice) != 1 || !strings.Contains(e.Advice[0], "is a canary") {
			t.Errorf("explained as %s", e)
		}
	}
	if !New(snapshot(canary)).Empty() {
		t.Error("a canary alone is something to serve")
	}
}
