package route

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

func externalName(name, target string, ports ...model.Port) *model.Service {
	return &model.Service{Name: model.ServiceName{Namespace: "apps", Name: name}, Type: model.TypeExternalName,
		ExternalName: target, Ports: ports}
}

func TestPoolsOfExternalNames(t *testing.T) {
	web := model.Port{Name: "web", Protocol: model.TCP, Port: 80, TargetPort: "5000"}
	for _, c := range []struct {
		target string
		pool   table.PoolName
		want   string
	}{
		{"NAS.example", table.PoolName{Port: 443}, "nas.example:443"},
		{"nas.example", table.PoolName{Port: 80}, "nas.example:5000"},
		{"192.0.2.9", table.PoolName{PortName: "web"}, "192.0.2.9:5000"},
		{"nas.example", table.PoolName{PortName: "other"}, `has no port "other"`},
		{"nas.example", table.PoolName{Port: 80, NoExternalNames: true}, "--disable-svc-external-name"},
		{"localhost.", table.PoolName{Port: 80}, "only the node itself"},
		{"127.0.0.2.", table.PoolName{Port: 80}, "only the node itself"},
		{"169.254.0.9", table.PoolName{Port: 80}, "only the node itself"},
	} {
		svc := externalName("nas", c.target, web)
		c.pool.Service = svc.Name
		p := planPool(c.pool, model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetService(svc) }))
		if p.Ready() == (p.Problem != nil) || !strings.Contains(p.External.String()+p.Problem.OrZero().Text, c.want) {
			t.Errorf("%s as %+v: %s %s", c.target, c.pool, p.External, p.Problem)
		}
	}
}

func TestANamespaceCannotAnswerForATopLevelDomain(t *testing.T) {
	for _, c := range []struct {
		namespace, target    string
		takenOver, isService bool
	}{
		{"apps", "example.com", false, false},
		{"apps", "example.com", true, true},
		{"com", "example.com", false, true},
		{"apps", "example.com.svc.cluster.local", false, true},
		{"apps", "example.monitoring", false, true},
	} {
		svc := externalName("site", c.target)
		svc.Name.Namespace = c.namespace
		snapshot := model.EmptySnapshot().Edit(func(e *model.Editor) {
			e.SetService(svc)
			e.SetService(&model.Service{Name: model.ServiceName{Namespace: "com", Name: "example"}})
			e.SetService(&model.Service{Name: model.ServiceName{Namespace: "monitoring", Name: "example"}})
		})

		pool := planPool(table.PoolName{Service: svc.Name, Port: 80, SearchesNamespaces: c.takenOver}, snapshot)
		got := New(snapshot).Resolve(pool.AddrToResolve(), model.TCP, "cluster.local", true)
		if got.IsService != c.isService {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func TestServiceUpstreamUsesTheClusterIP(t *testing.T) {
	clusterIP := []netip.Addr{netip.MustParseAddr("10.96.0.9")}
	pods := []*model.BackendSlice{{Backends: []model.Backend{
		{Addr: netip.MustParseAddrPort("10.244.0.1:9000"), Protocol: model.TCP, Ready: true, Serving: true}}}}
	for want, svc := range map[string]model.Service{
		"10.96.0.9:80":    {ClusterIPs: clusterIP, Slices: pods},
		"10.244.0.1:9000": {Headless: true, Slices: pods},
		"":                {ClusterIPs: clusterIP},
	} {
		svc.Name, svc.Ports = model.ServiceName{Namespace: "apps", Name: "web"}, []model.Port{{Protocol: model.TCP, Port: 80}}
		got, name := "", table.PoolName{Service: svc.Name, Upstream: model.Upstream{UseClusterIP: true}}
		for _, b := range planPool(name, model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetService(&svc) })).Backends {
			got += b.Addr.String()
		}
		if got != want {
			t.Errorf("the backends are %q, want %q", got, want)
		}
	}
}

func TestLocateAnswersLikeTheDNSOfTheCluster(t *testing.T) {
	pods := []*model.BackendSlice{{Backends: []model.Backend{
		{Addr: netip.MustParseAddrPort("10.244.0.1:9000"), Protocol: model.TCP, Hostname: "sso-0", Ready: true,
			Serving: true},
		{Addr: netip.MustParseAddrPort("10.244.0.2:9000"), Protocol: model.TCP, Ready: true, Serving: true},
		{Addr: netip.MustParseAddrPort("10.244.0.3:9000"), Protocol: model.TCP, Hostname: "sso-2"}}}}
	ports := []model.Port{{Protocol: model.TCP, Port: 80}}
	plan := New(model.EmptySnapshot().Edit(func(e *model.Editor) {
		for _, svc := range []*model.Service{
			{Name: model.ServiceName{Namespace: "auth", Name: "sso"}, Ports: ports, Slices: pods},
			{Name: model.ServiceName{Namespace: "auth", Name: "bare"}, Headless: true, Slices: pods},
			externalName("outpost", "sso.auth.svc.cluster.local."), externalName("nas", "NAS.example"),
			externalName("loop", "loop.apps.svc"),
		} {
			e.SetService(svc)
		}
	}))
	const both = "[10.244.0.1:9000 10.244.0.2:9000]"
	for _, c := range []struct {
		host   string
		port   uint16
		search bool
		want   string
	}{
		{"sso.auth.svc", 80, false, both},
		{"sso.auth.svc", 81, false, "[]"},
		{"outpost.apps.svc.cluster.local", 80, false, both},
		{"bare.auth.svc", 81, false, "[10.244.0.1:81 10.244.0.2:81]"},
		{"sso-0.bare.auth.svc.cluster.local", 81, false, "[10.244.0.1:81]"},
		{"10-244-0-2.bare.auth.svc", 81, false, "[10.244.0.2:81]"},
		{"sso-2.bare.auth.svc", 81, false, "[]"},
		{"missing.auth.svc", 80, true, "[]"},
		{"loop.apps.svc", 80, false, "[]"},
		{"nas.apps.svc", 80, false, "nas.example:80"},
		{"sso.auth", 80, true, both},
		{"sso-0.bare.auth", 81, true, "[10.244.0.1:81]"},
		{"sso.auth", 80, false, "sso.auth:80"},
		{"sso.auth.", 80, true, "sso.auth.:80"},
		{"other.auth", 80, true, "other.auth:80"},
	} {
		l := plan.Resolve(ExternalAddr{c.host, c.port}, model.TCP, "cluster.local", c.search)
		got := fmt.Sprint(l.Addrs)
		if l.External.Host != "" {
			got = l.External.String()
		}
		if got != c.want {
			t.Errorf("%s:%d, search %t: %s", c.host, c.port, c.search, got)
		}
	}
}

// The Node objects list only some addresses of their machines, and the health check port answers at all of them.
func TestAPortOfEveryNodeIsInnerAtAnyAddress(t *testing.T) {
	p := New(snapshot().Edit(func(e *model.Editor) {
		e.SetNode(&model.Node{Name: "node1", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")}})
		e.SetService(&model.Service{Name: model.ServiceName{Namespace: "a", Name: "lb"}, HealthCheckNodePort: 31000})
	}))
	if !p.IsNodeAddr(netip.MustParseAddr("10.0.0.1")) {
		t.Fatal("the plan knows no node")
	}
	for at, want := range map[string]bool{"10.0.0.1:31000": true, "192.168.5.1:31000": true, "192.168.5.1:31001": false} {
		if got := p.IsInternalPort(netip.MustParseAddrPort(at), false); got != want {
			t.Errorf("%s: inner is %t, want %t", at, got, want)
		}
	}
}

func TestNoIngressLeadsToAnInternalGateway(t *testing.T) {
	at := netip.MustParseAddrPort("10.96.0.9:80")
	for kind, want := range map[model.ServiceType]bool{model.TypeClusterIP: true, model.TypeLoadBalancer: false} {
		p := New(snapshot().Edit(func(e *model.Editor) {
			e.SetService(&model.Service{Name: model.ServiceName{Namespace: "a", Name: "front"}, GatewayUID: "g",
				Type: kind, ClusterIPs: []netip.Addr{at.Addr()}, Ports: []model.Port{{Port: at.Port()}}})
		}))
		if got := p.IsInternalPort(at, false); got != want {
			t.Errorf("%v: inner is %t, want %t", kind, got, want)
		}
	}
}
