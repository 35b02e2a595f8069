package route

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/source/nginx"
)

// annotate gives an Ingress annotations: names and values in turn.
func annotate(i *model.Ingress, pairs ...string) *model.Ingress {
	all := map[string]string{}
	for n := 0; n < len(pairs); n += 2 {
		all[nginx.AnnotationPrefix+pairs[n]] = pairs[n+1]
	}
	s := nginx.ParseAnnotations(nil, i.Name.Namespace, all)
	i.SetPolicy(s.Policy)
	i.UseRegex, i.ServerSettings.Snippet = s.UseRegex, s.ServerSnippet
	i.SetProtection(model.UnsupportedProtection{Annotations: s.FailClosedReasons,
		CoversWholeHosts: s.FailsWholeHostClosed})
	i.Findings = s.Findings
	return i
}

// outcomes returns for each target of host x a status, or the Service with the path that it gets.
func outcomes(t *testing.T, p *Plan, targets string) string {
	t.Helper()
	var all []string
	for target := range strings.FieldsSeq(targets) {
		escaped, query, _ := strings.Cut(target, "?")
		path, err := table.ParsePath(escaped)
		if err != nil {
			t.Fatal(err)
		}
		r := p.Lookup(table.Request{Port: IngressPort(false), Host: "x", Path: path}, func(name string) string {
			value, _ := table.QueryVariable(query, name)
			return value
		}).Rule
		switch {
		case r == nil:
			all = append(all, "404")
		case r.FailsClosed():
			all = append(all, "503")
		case r.Policy.StaticResponse != nil:
			all = append(all, fmt.Sprint(r.Policy.StaticResponse.Status))
		default:
			to, _ := r.RewritePath(path)
			all = append(all, r.FirstPool().Service.Name+to.Escaped+map[bool]string{true: "(protected)"}[r.RestrictsAccess()])
		}
	}
	return strings.Join(all, " ")
}

func TestAnUnknownDirectiveClosesOnlyWhatItCouldProtect(t *testing.T) {
	for _, c := range []struct{ annotation, snippet, want, names string }{ // for /, /?a=1, /lua and /b
		{"server-snippet", "location /lua { content_by_lua_block { f() } }", "a/ a/ 503 b/b", "content_by_lua_block"},
		{"server-snippet", "location /lua { include /etc/passwd; }", "a/ a/ 503 b/b", "include"},
		{"server-snippet", "if ($arg_a) { set_md5 $b c; }", "a/ 503 a/lua b/b", "set_md5"},
		{"server-snippet", "auth_request /check;", "503 503 503 503", "auth_request"},
		{"server-snippet", "if ($geoip2_country_code) { return 403; }", "503 503 503 503", "$geoip2_country_code"},
		{"server-snippet", "} server { deny all;", "503 503 503 503", "syntax"},
		{"configuration-snippet", "if ($arg_a) { proxy_pass http://other; }", "a/ 503 a/lua b/b", "proxy_pass"},
		{"configuration-snippet", "location /lua { root /; }", "a/ a/ 503 b/b", "root"},
		{"configuration-snippet", "access_by_lua_block { ngx.exit(403) }", "503 503 503 b/b", "access_by_lua_block"},
		{"configuration-snippet", "set $remote_addr 10.0.0.1;", "503 503 503 b/b", "$remote_addr"},
		{"configuration-snippet", "set $force_ssl_redirect true;", "503 503 503 b/b", "$force_ssl_redirect"},
		{"configuration-snippet", strings.Repeat("set $a b;", 2001), "503 503 503 b/b", "more than 2000"},
		{"configuration-snippet", "sub_filter a b; gzip on;", "a/ a/ a/lua b/b", "no effect: gzip"},
		{"configuration-snippet", "if ($pid) { add_header A b; }", "a/ a/ a/lua b/b", "no effect: if"},
		{"server-snippet", "location /lua { expires 1y; }", "a/ a/ a/lua b/b", "no effect: location"},
	} {
		a := annotate(newIngress(t, "a", "x Prefix / a"), c.annotation, c.snippet)
		p := New(snapshot(a, newIngress(t, "b", "x Prefix /b b")))
		got, told := outcomes(t, p, "/ /?a=1 /lua /b"), problems(p, "a")
		if got != c.want || !strings.Contains(told, c.names) ||
			p.Findings(a.Name).Has(model.Closed) != strings.Contains(got, "503") {
			t.Errorf("%.60s: %s, want %s; closes %t; told %q", c.snippet, got, c.want, p.Findings(a.Name).Has(model.Closed),
				told)
		}
	}
}

func TestSnippetsProtectEveryReadingOfAPath(t *testing.T) {
	web := annotate(newIngress(t, "a", "x Prefix / web"), "server-snippet", `
		location /metrics/ { return 403; }
		rewrite ^/side/(.*) /admin/$1;
		rewrite ^/to$ /$arg_path;
		rewrite ^/files(.*) /public/$1;`,
		"configuration-snippet", `if ($uri ~ ^/private/) { return 403; }`)
	p := New(snapshot(web, withPassword(newIngress(t, "b", "x Prefix /admin admin"))))
	for target, want := range map[string]string{
		"/metrics%2Fx": "403", "/metrics;a/x": "403", "/%256detrics/": "403", "/private%2Fx": "403", "/a%2Fb": "web/a%2Fb",
		"/side/x": "admin/admin/x(protected)", "/side%2Fx": "400", "/side/a%2Fb": "admin/admin/a%2Fb(protected)",
		"/to?path=admin": "admin/admin(protected)", "/to?path=admin;x": "400", "/to?path=metrics%2Fx": "400",
		"/to?path=a/../admin": "400", "/to?path=a/%2e%2e/admin": "admin/admin(protected)", "/files../admin": "400",
	} {
		if got := outcomes(t, p, target); got != want {
			t.Errorf("%s: %s, want %s", target, got, want)
		}
	}
}

func TestAPrefixWithASlashIsNoWayAroundALocation(t *testing.T) {
	i := annotate(newIngress(t, "a", "x Prefix /a/ web", "x Prefix /b/ web", "x Prefix /c web", "x Prefix /d/ web"),
		"server-snippet", "location /a { return 403; } location ~ ^/[bc] { return 410; }")
	if got := outcomes(t, New(snapshot(i)), "/a /a/x /b /c /c/x /d"); got != "403 web/a/x 410 web/c 410 web/d" {
		t.Error(got)
	}
}

func TestPathsShareWhatTheyInherit(t *testing.T) {
	i := annotate(newIngress(t, "a", "x Prefix /a web", "x Prefix /b web"), "server-snippet", "deny 192.0.2.1; break;")
	rules := New(snapshot(i)).Port(IngressPort(false)).Host("x").AllRules()
	if a, b := rules[0], rules[1]; a.Policy.Access == nil || a.Policy.Access != b.Policy.Access || a.ServerBlock == nil ||
		a.ServerBlock != b.ServerBlock {
		t.Errorf("%+v and %+v", a, b)
	}
}

func TestSnippetsStayInTheirNamespaceUnlessHostsAreShared(t *testing.T) {
	for shared, want := range map[bool]string{false: "b/b/x 404 404", true: "403 b/b/y b/b/y"} {
		a := annotate(newIngress(t, "a", "(any) Prefix /a a"), "configuration-snippet", "rewrite ^/a/2 /b/y last;",
			"server-snippet", "location /b/x { return 403; } rewrite ^/a/1 /b/y;")
		b := inNamespace("other", newIngress(t, "b", "(any) Prefix /b b"))
		a.SharesHosts, b.SharesHosts = shared, shared
		if got := outcomes(t, New(snapshot(a, b)), "/b/x /a/1 /a/2"); got != want {
			t.Errorf("shared %t: %s, want %s", shared, got, want)
		}
	}
}

func TestTheOldestServerSnippetCounts(t *testing.T) {
	for adopted, want := range map[bool]string{true: "403 b/b/2", false: "403 410"} {
		a := annotate(newIngress(t, "a", "x Prefix / a"), "server-snippet", "location /b/1 { return 403; }")
		b := annotate(newIngress(t, "b", "x Prefix /b b"), "server-snippet", "location /b/2 { return 410; }")
		a.TakenOver, b.TakenOver = adopted, adopted
		p := New(snapshot(a, b))
		if got := outcomes(t, p, "/b/1 /b/2"); got != want || strings.Contains(problems(p, "b"), "no effect") != adopted {
			t.Errorf("taken over %t: %s, want %s; told %q", adopted, got, want, problems(p, "b"))
		}
	}
}

func TestAnIngressWithoutPathsMayRedirect(t *testing.T) {
	for _, annotation := range []string{"server-snippet", "configuration-snippet"} {
		i := annotate(newIngress(t, "a", "x Prefix / a"), annotation, "rewrite ^/old https://new.test permanent;")
		i.Rules[0].Paths = nil
		if got := outcomes(t, New(snapshot(i)), "/old /other"); got != "301 404" {
			t.Errorf("%s: %s", annotation, got)
		}
	}
}

func TestWorkWithoutAnEndIsRefused(t *testing.T) {
	const endless = `/(a|aa)+(?!a)\1$` // no machine finishes it for this path
	path := "/" + strings.Repeat("a", 200) + "!"
	for name, i := range map[string]*model.Ingress{
		"path":      annotate(newIngress(t, "a", "x Prefix "+endless+" a", "x Prefix / web"), "use-regex", "true"),
		"location":  annotate(newIngress(t, "a", "x Prefix / web"), "server-snippet", "location ~ "+endless+" { deny all; }"),
		"condition": annotate(newIngress(t, "a", "x Prefix / web"), "server-snippet", "if ($uri !~ "+endless+") { break; }"),
		"variable": annotate(newIngress(t, "a", "x Prefix / web"), "server-snippet",
			"set $a $uri;"+strings.Repeat("set $a $a$a;", 100)),
	} {
		if got := outcomes(t, New(snapshot(i)), path); got != "500" {
			t.Errorf("%s: %.20s", name, got)
		}
	}
}

func TestASnippetThatRefusesClosesPassthrough(t *testing.T) {
	for snippet, closed := range map[string]bool{"add_header A b;": false, "deny all;": true,
		"location /admin { return 403; }": true} {
		i := passing(annotate(newIngress(t, "a", "x Prefix / web"), "server-snippet", snippet))
		if got := New(snapshot(i)).PassthroughRule(IngressPort(true), "x").FailsClosed(); got != closed {
			t.Errorf("%s: closed %t", snippet, got)
		}
	}
}

func TestExplainAndTheTextFollowSnippets(t *testing.T) {
	p := New(snapshot(annotate(newIngress(t, "a", "x Prefix / web"),
		"server-snippet", "location = /dav { return 301 $scheme://$host/remote; } rewrite ^/old /new?a=b;",
		"configuration-snippet", "if ($http_user_agent ~ bot) { return 403; }")))
	for path, parts := range map[string][]string{
		"/dav": {"redirects to http://x/remote with status 301 (Ingress default/a, location = /dav)", "a snippet decides"},
		"/old": {"with the path /new", "the query is ?a=b", "depends on $http_user_agent, and"},
	} {
		for _, want := range parts {
			if got := p.Explain("x", path, false).String(); !strings.Contains(got, want) {
				t.Errorf("%s: %q is missing in:\n%s", path, want, got)
			}
		}
	}
	var text strings.Builder
	const want = "serverSnippet={rewrite ^/old to /new; location = /dav {return 301 ${scheme}://${host}/remote}} " +
		"snippet={if ($http_user_agent ~ bot) {return 403}}"
	if err := p.WriteText(&text); err != nil || !strings.Contains(text.String(), want) {
		t.Errorf("%v:\n%s", err, &text)
	}
}
