package ipam_test

import (
	"strings"
	"testing"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

func TestWhichServicesOfPolicyLocalShareAnAddress(t *testing.T) {
	const shared, own = "192.0.2.200", "192.0.2.201"
	type edits = []func(*model.Service)
	samePods := func(s *model.Service) { s.Selector = "app=web" }
	elsewhere := func(s *model.Service) { s.Name.Namespace = "shop" }
	direct := func(s *model.Service) { s.DSR = true }
	cluster := func(s *model.Service) { s.ExternalTrafficPolicy = model.Cluster }
	udp := func(s *model.Service) { s.Ports[0].Protocol = model.UDP }

	for _, c := range []struct {
		name           string
		both, younger  edits
		want, wantText string
	}{
		{"the same pods", edits{samePods}, nil, shared, ""},
		{"one chart in two namespaces", edits{samePods}, edits{elsewhere}, own, ""},
		{"the same, with policy Cluster", edits{samePods, cluster}, edits{elsewhere}, shared, ""},
		{"the same, on request", edits{samePods}, edits{elsewhere, asks(shared)}, shared, ""},
		{"the same, as an existing pair", edits{samePods}, edits{elsewhere, has(shared)}, shared, ""},
		{"other pods", nil, edits{asks(shared)}, "", "the same selector or direct server return"},
		{"direct server return", edits{direct}, nil, shared, ""},
		{"only for one", nil, edits{direct}, own, ""},
		{"in two namespaces", edits{direct}, edits{elsewhere}, own, ""},
		{"in two namespaces, on request", edits{direct}, edits{elsewhere, asks(shared)}, shared, ""},
		{"the older with UDP", edits{direct, udp}, edits{port(81)}, shared, ""},
		{"the younger with UDP", edits{direct}, edits{udp, asks(shared)}, "", "ports of default/b would get no traffic"},
	} {
		older := balancer("a", append(edits{shares("key"), local, has(shared)}, c.both...)...)
		younger := balancer("b", append(append(edits{shares("key"), local, port(81)}, c.both...), c.younger...)...)
		p := ipam.Allocate(snapshot(pools(pool("two", shared, own)), older, younger), nil)

		if got := strings.Join(given(p), "; "); got != "a "+shared+"; b "+c.want {
			t.Errorf("%s: %s, want b to get %q", c.name, got, c.want)
		}
		if got := p.Decisions[1].Problem.String(); !strings.Contains(got, c.wantText) || got != "" && c.wantText == "" {
			t.Errorf("%s: b is told %q, want %q", c.name, got, c.wantText)
		}
	}

	older := balancer("a", shares("key"), local, samePods)
	younger := balancer("b", shares("key"), local, samePods, port(81), elsewhere)
	p := ipam.Allocate(snapshot(pools(pool("one", shared, shared)), older, younger), nil)
	if got := p.Decisions[1].Problem.Fix; !strings.Contains(got, "shared with another namespace only on request") {
		t.Errorf("without another address, b is told %q", got)
	}
}
