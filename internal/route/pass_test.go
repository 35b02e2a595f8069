package route

import (
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// takeOver gives an Ingress one snippet, in a class that was taken over.
func takeOver(i *model.Ingress, g *nginx.GlobalConfig, name, snippet string) *model.Ingress {
	s := nginx.ParseAnnotations(g, i.Name.Namespace, map[string]string{nginx.AnnotationPrefix + name: snippet})
	i.SetPolicy(s.Policy)
	i.ServerSettings.Snippet, i.Findings = s.ServerSnippet, s.Findings
	i.TakenOver, i.TakenOverConfig = true, &g.ProxyConfig
	return i
}

func plainClass() *nginx.GlobalConfig { return nginx.ParseConfigMap(model.ObjectName{}, nil) }

func TestProxyPassThatStaysClosed(t *testing.T) {
	forbids := plainClass()
	forbids.Flags.NoExternalNames = true
	key := func(name, value string) *nginx.GlobalConfig {
		return nginx.ParseConfigMap(model.ObjectName{}, map[string]string{name: value})
	}
	for _, c := range []struct {
		class         *nginx.GlobalConfig
		address, told string
	}{
		{plainClass(), "http://127.0.0.1:10254", "only the node"},
		{plainClass(), "http://[::ffff:169.254.0.9]/", "only the node"},
		{plainClass(), "http://localhost", "needs an address"},
		{plainClass(), "http://upstream_balancer", "needs an address"},
		{plainClass(), "http://unix:/tmp/socket", "needs an address"},
		{plainClass(), "http://$host.test", "without variables"},
		{plainClass(), "http://a.test$request_uri", "without variables"},
		{plainClass(), "http://a.test:70000", "not valid"},
		{plainClass(), "https://a.test; proxy_ssl_verify on", "proxy_ssl_verify"},
		{plainClass(), "http://a.test; auth_request /check", "auth_request"},
		{forbids, "http://a.test", "--disable-svc-external-name"},
		{key("http-snippet", "upstream a.test { server b.test; }"), "http://a.test", "an upstream"},
		{key("enable-modsecurity", "true"), "http://a.test", "protection"},
		{nil, "http://a.test", "does not support its directive proxy_pass"},
	} {
		i, snippet := newIngress(t, "a", "x Prefix / web"), "location /css { proxy_pass "+c.address+"; }"
		if c.class == nil {
			annotate(i, "server-snippet", snippet)
		} else {
			takeOver(i, c.class, "server-snippet", snippet)
		}
		p := New(snapshot(i))
		if got := outcomes(t, p, "/css /"); got != "503 web/" || !strings.Contains(problems(p, "a"), c.told) ||
			len(p.Pools()) != 1 {
			t.Errorf("%s: %s, with %d pools; told %q", c.address, got, len(p.Pools()), problems(p, "a"))
		}
	}
}

func TestProxyPassStaysInItsFolderAndKeepsProtection(t *testing.T) {
	const location = "location /css { proxy_pass http://theme.default.svc/public/; }"
	server := takeOver(newIngress(t, "a", "x Prefix / web"), plainClass(), "server-snippet", location)
	if got := outcomes(t, New(snapshot(server)), "/cssa /css../admin"); got != "theme/public/a 400" {
		t.Error(got)
	}
	for _, path := range []string{"/", "/other"} {
		nested := takeOver(newIngress(t, "a", "x Prefix "+path+" web"), plainClass(), "configuration-snippet", location)
		if got := outcomes(t, New(snapshot(withPassword(nested))), "/cssa"); got != "theme/public/a(protected)" {
			t.Errorf("beside the path %s: %s", path, got)
		}
	}
}

func TestProxyPassIsExplainedAndShown(t *testing.T) {
	for _, rule := range []string{"x Prefix / web", "x"} {
		p := New(snapshot(takeOver(newIngress(t, "a", rule), plainClass(), "server-snippet",
			"location /a { proxy_pass https://a.test/b; } location /c { proxy_pass http://gone.default.svc; }")))
		var text strings.Builder
		if err := p.WriteText(&text); err != nil {
			t.Fatal(err)
		}
		text.WriteString(p.Explain("x", "/a/1", false).String() + p.Explain("x", "/c", false).String())
		for _, want := range []string{"location /a {proxy_pass https://a.test/b}", "backend a.test:443 (proxy_pass)",
			"problem default/a: there is no Service default/gone", "forwards to a.test:443 (Ingress default/a, location /a)",
			"with the path /b/1",
			"error 503, because it cannot use the backend default/gone:80 (Ingress default/a, location /c)"} {
			if !strings.Contains(text.String(), want) {
				t.Errorf("no %q in\n%s", want, &text)
			}
		}
		if left := p.Next(model.EmptySnapshot()).Pools(); len(left) > 0 {
			t.Errorf("pool %s stays without its Ingress", left[0].Name)
		}
	}
}
