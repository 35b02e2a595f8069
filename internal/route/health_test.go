package route

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

func TestAClassThatWasTakenOverAnswersProbes(t *testing.T) {
	for _, c := range []struct {
		flag, rule string
		adopted    bool
		path, want string
	}{
		{"", "y Prefix / web", true, "/healthz", "200"},
		{"", "y Prefix / web", false, "/healthz/a", "200"},
		{"", "(any) Prefix / web", true, "/healthz", "200"},
		{"", "(any) Prefix / web", false, "/healthz", "web"},
		{"", "(any) Exact /healthz web", true, "/healthz", "web"},
		{"", "x Prefix /a web", true, "/healthz", "404"},
		{"/up", "y Prefix / web", true, "/healthz", "404"},
		{"/up", "y Prefix / web", true, "/up", "200"},
	} {
		class := &model.ProxyConfig{Class: "nginx", Flags: model.ControllerFlags{HealthPath: c.flag}}
		i := newIngress(t, "a", c.rule)
		if c.adopted {
			i.TakenOverConfig = class
		}
		p := New(snapshot(i).Edit(func(e *model.Editor) { e.SetTakenOverConfigs([]*model.ProxyConfig{class}) }))
		got := service(p, "x", c.path)
		if got == "" {
			got = fmt.Sprint(lookup(p, "x", table.Path{Normalized: c.path}).Rule.Policy.StaticResponse.Status)
		}
		if explained := p.Explain("x", c.path, false).String(); got != c.want || !strings.Contains(explained, c.want) {
			t.Errorf("%+v: got %s, explained as %s", c, got, explained)
		}
	}
}
