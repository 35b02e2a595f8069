package ingress

import (
	"regexp"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

// The tests of package route follow Ingresses through the whole plan. These are for the data that only the proxy reads.

// compile returns the table for an Ingress with the path /app and a default backend, after edit has changed it.
func compile(edit func(*model.Ingress)) table.Table {
	backend := model.IngressBackend{Service: "web"}
	i := &model.Ingress{Name: model.IngressName{Namespace: "default", Name: "a"}, Served: true, DefaultBackend: &backend,
		Rules: []model.IngressRule{{Host: "x", Paths: []model.IngressPath{{Path: "/app", Backend: backend}}}}}
	edit(i)
	c, _ := New().Next([]model.IngressChange{{Name: i.Name, New: i}})
	return c.AddPorts(table.Table{}, nil, nil, nil)
}

func ruleFor(routes table.Table, path string, value table.Variables) *table.Rule {
	return routes.Lookup(table.Request{Port: HTTPPort, Host: "x", Path: table.Path{Normalized: path}}, value).Rule
}

func TestThePathOfTheAffinityCookie(t *testing.T) {
	for _, c := range []struct {
		annotation    string
		regex         bool
		request, want string
	}{
		{"", false, "/app/x", "/app"}, {"", false, "/other", "/"}, {"", true, "/app/x", "/"},
		{"/own", true, "/app", "/own"},
	} {
		routes := compile(func(i *model.Ingress) {
			i.UseRegex, i.EditPolicy().Affinity = c.regex, &model.CookieAffinity{Path: c.annotation}
		})
		if got := ruleFor(routes, c.request, table.DefaultVariables).CookiePath; got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

func TestOnlyAdoptedIngressesSendHSTS(t *testing.T) {
	for adopted, want := range map[bool]string{true: "max-age=31536000; includeSubDomains", false: ""} {
		routes := compile(func(i *model.Ingress) { i.TakenOver = adopted })
		if got := ruleFor(routes, "/app", table.DefaultVariables).HSTS; got != want {
			t.Errorf("adopted %t: %q", adopted, got)
		}
	}
}

func TestBlockedUserAgentsAreRefusedOnEveryPath(t *testing.T) {
	routes := compile(func(i *model.Ingress) {
		i.TakenOverConfig = &model.ProxyConfig{
			BlockedHeaders: []model.HeaderDenyRule{{Variable: "http_user_agent", Pattern: regexp.MustCompile("bot")}}}
	})
	for agent, want := range map[string]bool{"a robot": true, "curl": false} {
		for _, path := range []string{"/app", "/other"} {
			r := ruleFor(routes, path, func(name string) string { return map[string]string{"http_user_agent": agent}[name] })
			if refused := r.Policy.StaticResponse != nil && r.Policy.StaticResponse.Status == 403; refused != want {
				t.Errorf("%s asks for %s: %s", agent, path, r)
			}
		}
	}
}
