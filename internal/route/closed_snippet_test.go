package route

import (
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/source/nginx"
)

func adoptedWith(t *testing.T, keys map[string]string, annotation, snippet, rule string) *model.Ingress {
	return takeOver(newIngress(t, "a", rule), nginx.ParseConfigMap(model.ObjectName{}, keys), annotation, snippet)
}

func TestAClosedHostHasNoProxyPass(t *testing.T) {
	passing := func() *model.Ingress {
		return adoptedWith(t, nil, "server-snippet", "location /in { proxy_pass http://b.default.svc; }", "x Prefix /a a")
	}
	unknown, canary := passing(), newIngress(t, "canary", "x Prefix /a b")
	unknown.EditProtection().ConfigMapReasons = []string{"the ConfigMap has not been read"}
	canary.Canary, canary.ServerSettings.RequiresClientCertificate = &model.Canary{}, true
	canary.SetProtection(model.UnsupportedProtection{Annotations: []string{"auth-tls-secret"}, CoversWholeHosts: true})
	for want, plans := range map[string][]*Plan{
		"a/a b/in": {New(snapshot(passing()))},
		"503 404":  {New(snapshot(unknown)), New(snapshot(passing(), canary))},
	} {
		for n, p := range plans {
			if got := outcomes(t, p, "/a /in"); got != want {
				t.Errorf("plan %d gives %q, want %q", n, got, want)
			}
		}
	}
}

func TestMapsAndBlocksSeeAllValuesOfAHeader(t *testing.T) {
	keys := map[string]string{"http-snippet": "map $http_x_a $bad { default 0; ~evil 1; }", "block-referers": "~evil"}
	p := New(snapshot(adoptedWith(t, keys, "configuration-snippet", "if ($bad) { return 403; }", "x Prefix / a")))
	for header, refused := range map[string]bool{"http_x_a": true, "http_referer": true, "http_x_b": false} {
		values := map[string]string{header: "fine", table.AllValuesPrefix + header: "fine, evil"}
		r := p.Lookup(table.Request{Port: IngressPort(false), Host: "x", Path: table.Path{Normalized: "/"}},
			func(name string) string { return values[name] }).Rule
		if r.BlocksAll() != refused {
			t.Errorf("%s: %s", header, r)
		}
	}
}
