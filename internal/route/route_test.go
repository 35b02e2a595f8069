package route

import (
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

// rewriting returns an Ingress whose paths are rewritten. parts alternate between literals and groups.
func rewriting(i *model.Ingress, parts ...string) *model.Ingress {
	for n, p := range parts {
		if n%2 == 0 {
			i.EditPolicy().Rewrite = append(i.Policy().Rewrite, model.TemplatePart{Literal: p})
		} else {
			i.EditPolicy().Rewrite = append(i.Policy().Rewrite, model.TemplatePart{Variable: p})
		}
	}
	return i
}

// TestSurprisesOfIngressNginx has the behaviours that its users rely on, mostly without knowing.
func TestSurprisesOfIngressNginx(t *testing.T) {
	regex := newIngress(t, "a", "x.example.com Prefix /u[A-Z] letters")
	regex.UseRegex = true
	other := newIngress(t, "b", "x.example.com Exact /HEAD head", "y.example.com Exact /HEAD head")
	p := New(snapshot(regex, other))
	for url, want := range map[string]string{
		"x.example.com/uuid/1":   "letters", // expressions match beginnings, in any case
		"x.example.com/headers":  "head",    // and so do all other paths of the host, whatever their type
		"x.example.com/x/../UUI": "letters", // after the path was brought into its normal form
		"x.example.com/1":        "404",
		"y.example.com/headers":  "404", // another host is as it is written
	} {
		host, path, _ := strings.Cut(url, "/")
		if got := service(p, host, "/"+path); got != want {
			t.Errorf("%s: %s, want %s", url, got, want)
		}
	}
	rewritten := rewriting(newIngress(t, "a", "x.example.com Prefix /[abc] web"), "/uuid")
	if got := service(New(snapshot(rewritten, other)), "x.example.com", "/headers"); got != "head" {
		t.Errorf("rewrite-target implies use-regex, but /headers goes to %s", got)
	}
}

func TestRedirectsApplyToPathsWithoutARule(t *testing.T) {
	root := newIngress(t, "a", "x.example.com Prefix /app app")
	root.EditPolicy().AppRoot = "/app"
	expressions := rewriting(newIngress(t, "a", "x.example.com Prefix /app(.*) app"), "/", "1")
	expressions.EditPolicy().AppRoot = "/app"
	moved := newIngress(t, "a", "x.example.com")
	moved.EditPolicy().StaticResponse = &model.StaticResponse{Status: 301,
		Location: model.Template{{Literal: "https://example.org"}}}
	younger := newIngress(t, "b", "x.example.com Prefix / web")
	for _, c := range []struct {
		name        string
		all         []*model.Ingress
		first, page string // for "/" and "/page"
	}{
		{"app-root", []*model.Ingress{root}, "${scheme}://${http_host}/app", "404"},
		{"app-root beside expressions", []*model.Ingress{expressions}, "${scheme}://${http_host}/app", "404"},
		{"permanent-redirect without a path", []*model.Ingress{moved}, "https://example.org", "https://example.org"},
		{"another Ingress has the path", []*model.Ingress{root, younger}, "web", "web"},
		{"another Ingress has the path", []*model.Ingress{moved, younger}, "web", "web"},
	} {
		p := New(snapshot(c.all...))
		for path, want := range map[string]string{"/": c.first, "/page": c.page} {
			got := service(p, "x.example.com", path)
			if r := lookup(p, "x.example.com", table.Path{Normalized: path}).Rule; r != nil && r.Policy.StaticResponse != nil {
				got = r.Policy.StaticResponse.Location.String()
			}
			if got != want {
				t.Errorf("%s: %s leads to %s, want %s", c.name, path, got, want)
			}
		}
	}
}

func TestAMissingSlashIsAddedByARedirect(t *testing.T) {
	free := newIngress(t, "a", "x.example.com Prefix /app/ app", "x.example.com Prefix / web")
	free.Rules[0].Paths[0].Type = model.PathStringPrefix
	typed := newIngress(t, "a", "x.example.com Exact /app/ app", "x.example.com Prefix / web")
	adopted := newIngress(t, "a", "x.example.com Prefix /app/ app", "x.example.com Prefix / web")
	adopted.TakenOver = true
	taken := newIngress(t, "b", "x.example.com Exact /app mine")
	for name, c := range map[string]struct {
		all  []*model.Ingress
		want string
	}{
		"ImplementationSpecific":           {[]*model.Ingress{free}, "301"},
		"Exact, as the API says":           {[]*model.Ingress{typed}, "web"},
		"Prefix, taken from ingress-nginx": {[]*model.Ingress{adopted}, "301"},
		"the path has its own rule":        {[]*model.Ingress{free, taken}, "mine"},
	} {
		p := New(snapshot(c.all...))
		r := lookup(p, "x.example.com", table.Path{Normalized: "/app"}).Rule
		got := r.FirstPool().Service.Name
		if a := r.Policy.StaticResponse; a != nil {
			got = "301"
			if to := a.Location.String(); a.Status != 301 || to != "${scheme}://${http_host}/app/${is_args}${args}" {
				t.Errorf("%s: answer %d to %s", name, a.Status, to)
			}
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
		if got := service(p, "x.example.com", "/app/"); got != "app" {
			t.Errorf("%s: /app/ goes to %s", name, got)
		}
	}
}

func TestAStartMatchesPartsOfElements(t *testing.T) {
	i := newIngress(t, "a", "x Prefix /foo start", "x Prefix /foo/bar elements", "x Prefix / all")
	i.Rules[0].Paths[0].Type = model.PathStringPrefix
	p := New(snapshot(i))
	for path, want := range map[string]string{
		"/foobar": "start", "/foo/x": "start", "/foo/barista": "start", "/foo/bar/x": "elements", "/fo": "all",
	} {
		if got := service(p, "x", path); got != want {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
}

func TestRewrite(t *testing.T) {
	for _, c := range []struct {
		path    string
		target  []string
		request string
		want    string // "400" if the result would be ambiguous
	}{
		{"/api(/|$)(.*)", []string{"/", "2"}, "/api/v1/users", "/v1/users"},
		{"/api(/|$)(.*)", []string{"/", "2"}, "/API", "/"},
		{"/api(/.*)", []string{"", "1"}, "/api/x", "/x"},
		{"/old", []string{"/new"}, "/old/deep/path", "/new"},
		{"/same", []string{"/same"}, "/same/deep", "/same/deep"}, // the target is the path: nothing to rewrite
		{"/a/(.*)", []string{"/b/", "1", "x"}, "/a/c", "/b/cx"},
		{"/a/(.*)", []string{"/", "1"}, "/a/%E6%B8%AF%20b%3Fc%23", "/%E6%B8%AF%20b%3Fc%23"},
		{"/a/(.*)", []string{"/", "1"}, "/a/x%2Fy%25", "/x%2Fy%25"},
		{"/a/(.*)", []string{"/", "9"}, "/a/b", "/"}, // no such group
		{"/a/x(.*)", []string{"/", "1"}, "/a/x../secret", "400"},
		{"/a/x(.*)", []string{"/b/", "1"}, "/a/x../secret", "400"},
		{"/a/(.*)", []string{"/b/../", "1"}, "/a/x", "/x"},
	} {
		p := New(snapshot(rewriting(newIngress(t, "a", "x Prefix "+c.path+" web"), c.target...)))
		path, err := table.ParsePath(c.request)
		if err != nil {
			t.Fatal(err)
		}
		r := lookup(p, "x", path).Rule
		if r == nil {
			t.Errorf("%s: no route", c.request)
			continue
		}
		to, err := r.RewritePath(path)
		got := to.Escaped
		if err != nil {
			got = "400"
		}
		if got != c.want {
			t.Errorf("%s with %s to %v: %s, want %s", c.request, c.path, c.target, got, c.want)
		}
	}
}

func TestAnExpressionThatIsNotSupportedMatchesNothing(t *testing.T) {
	i := newIngress(t, "a", `x Prefix /secret\K.* web`, "x Prefix /public other")
	i.UseRegex = true
	p := New(snapshot(i))
	if got := service(p, "x", "/secret") + service(p, "x", "/public"); got != "404other" {
		t.Errorf("requests go to %s", got)
	}
	if got := problems(p, "a"); !strings.Contains(got, "not a regular expression that minato supports") {
		t.Errorf("its owner is told %q", got)
	}
}

func TestAliasesYieldToRealHosts(t *testing.T) {
	i := newIngress(t, "a", "x.example.com Prefix / web")
	i.Rules = append(i.Rules, model.IngressRule{Host: "y.example.com", Paths: i.Rules[0].Paths, IsAlias: true},
		model.IngressRule{Host: "www.x.example.com", IsAlias: true, RedirectTo: "x.example.com"})
	p := New(snapshot(i))
	if got := service(p, "y.example.com", "/"); got != "web" {
		t.Errorf("the alias goes to %s", got)
	}
	r := lookup(p, "www.x.example.com", table.Path{Normalized: "/a"}).Rule
	const there = "${scheme}://x.example.com${request_uri}"
	if a := r.Policy.StaticResponse; a == nil || a.Status != 308 || a.Location.String() != there {
		t.Errorf("www: %s", r)
	}
	p = p.Next(snapshot(i, newIngress(t, "b", "y.example.com Prefix /b mine", "www.x.example.com Prefix / mine")))
	if got := service(p, "y.example.com", "/") + service(p, "www.x.example.com", "/"); got != "404mine" {
		t.Errorf("hosts with rules of their own go to %s", got)
	}
	if got := problems(p, "a"); !strings.Contains(got, "the alias y.example.com has no effect") {
		t.Errorf("its owner is told %q", got)
	}
}

func TestCanaries(t *testing.T) {
	main := newIngress(t, "b", "x Prefix / web", "x Prefix /api api")
	canary := newIngress(t, "c", "x Prefix / new", "x Prefix /gone new")
	canary.Canary = &model.Canary{Header: "X-New", Cookie: "new", Weight: 20, WeightTotal: 100}
	second, foreign := newIngress(t, "d", "x Prefix / second"), newIngress(t, "e", "x Prefix /api evil")
	second.Canary, foreign.Canary, foreign.Name.Namespace = &model.Canary{}, &model.Canary{Weight: 100,
		WeightTotal: 100}, "other"
	p := New(snapshot(main, canary, second, foreign))
	if got := problems(p, "c"); !strings.Contains(got, `no requests for path "/gone"`) {
		t.Errorf("the canary is told %q", got)
	}
	if got := problems(p, "d"); !strings.Contains(got, "already has the canary default/c") {
		t.Errorf("the second canary is told %q", got)
	}
	for _, c := range []struct {
		path, header, cookie string
		random               int
		want                 string
	}{
		{"/", "always", "never", 99, "new"}, {"/", "never", "always", 0, "web"}, {"/", "other", "always", 99, "new"},
		{"/", "", "never", 0, "web"}, {"/", "", "", 19, "new"}, {"/", "", "", 20, "web"},
		{"/api", "always", "always", 0, "api"}, // an Ingress of another namespace takes nothing
	} {
		q := table.Request{Port: IngressPort(false), Host: "x", Path: table.Path{Normalized: c.path}}
		r := p.Lookup(q, func(variable string) string {
			return map[string]string{"http_X-New": c.header, "cookie_new": c.cookie}[variable]
		}).Rule
		if got := r.ChooseBackend(c.random).Pool.Service.Name; got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestExplainTellsOfDefaultBackendsAndMirrors(t *testing.T) {
	i := newIngress(t, "a", "x Prefix / web")
	policy := i.EditPolicy()
	policy.DefaultBackend.Service, policy.CustomErrors = "errors", []int{404, 503}
	i.EditPolicy().Mirrors = []model.Mirror{{Server: "http://test"}}
	s := snapshot(i)
	p := New(s)
	if got := problems(p, "a"); !strings.Contains(got, "there is no Service default/errors") {
		t.Errorf("without the default backend, its owner is told %q", got)
	}
	for _, c := range []struct {
		web  []string // ready endpoints
		want string
	}{
		{[]string{"10.244.1.5"}, "to 10.244.1.5:8080 (Ingress default/a, prefix /); " +
			"errors 404,503 are answered by default/errors; a copy goes to http://test"},
		{nil, "to 10.244.1.9:8080 (Ingress default/a, prefix /); " +
			"that is the default backend default/errors, because no other one is ready"},
	} {
		p = p.Next(s.Edit(func(e *model.Editor) {
			e.SetService(newService("errors", "10.244.1.9"))
			e.SetService(newService("web", c.web...))
		}))
		if e := p.Explain("x", "/", false); !strings.HasSuffix(e.Outcome, c.want) {
			t.Errorf("backends %v: %s, want %s", c.web, e.Outcome, c.want)
		}
	}
	if got := text(p); !strings.Contains(got, "defaultBackend=errors errors=404,503 mirror=http://test") {
		t.Errorf("the plan is\n%s", got)
	}
}

// TestTheClientCannotChooseWhoLetsItIn: with auth-url at "$host", and rules for every host, it would.
func TestTheClientCannotChooseWhoLetsItIn(t *testing.T) {
	i := newIngress(t, "a", "(any) Prefix / web", "x Prefix / web")
	i.EditPolicy().Access = &model.AccessControl{External: &model.ExternalAuth{}}
	p := New(snapshot(i))
	if got := service(p, "evil.example.com", "/") + service(p, "x", "/"); got != "503web" {
		t.Errorf("requests go to %s", got)
	}
}

// TestRestrictionsHoldForEveryReadingOfAPath is like the test for closed routes, with access control that works.
func TestRestrictionsHoldForEveryReadingOfAPath(t *testing.T) {
	i := newIngress(t, "a", "x Prefix /admin admin")
	i.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{}}
	p := New(snapshot(i, newIngress(t, "b", "x Prefix / web")))
	for _, path := range []string{"/admin%2Fusers", "/admin;x=1", "/%2561dmin/x"} {
		if got := service(p, "x", path); got != "admin" {
			t.Errorf("%s goes to %s", path, got)
		}
	}
}

func TestADollarSignInAPathIsNoVariable(t *testing.T) {
	i := newIngress(t, "a", "x.example.com Prefix /$host/ app")
	i.Rules[0].Paths[0].Type = model.PathStringPrefix
	a := lookup(New(snapshot(i)), "x.example.com", table.Path{Normalized: "/$host"}).Rule.Policy.StaticResponse
	value := func(name string) string { return "<" + name + ">" }
	if got, want := new(model.Expander).Expand(a.Location, value),
		"<scheme>://<http_host>/$host/<is_args><args>"; got != want {
		t.Errorf("redirected to %s, want %s", got, want)
	}
}
