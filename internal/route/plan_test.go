package route

import (
	"net/netip"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

func TestBackendsAreThoseOfTheClusterIP(t *testing.T) {
	i := newIngress(t, "a", "x.example.com Prefix / web")
	svc := newService("web", "10.244.1.5", "10.244.2.5", "10.244.1.6")
	b := svc.Slices[0].Backends
	b[1].NodeName = "node2"
	b[2].Ready = false
	on := func(policy model.TrafficPolicy) []string {
		svc := *svc
		svc.InternalTrafficPolicy = policy
		s := snapshot(i).Edit(func(e *model.Editor) { e.SetService(&svc) }).ForNode(&model.Node{Name: "node1"})
		var addrs []string
		for _, b := range New(s).Pools()[0].Backends {
			addrs = append(addrs, b.Addr.String())
		}
		return addrs
	}
	if got := strings.Join(on(model.Cluster), " "); got != "10.244.1.5:8080 10.244.2.5:8080" {
		t.Errorf("policy Cluster: %s", got)
	}
	if got := strings.Join(on(model.Local), " "); got != "10.244.1.5:8080" {
		t.Errorf("policy Local: %s", got)
	}
}

func TestAHeadlessServiceIsABackendToo(t *testing.T) {
	svc := newService("web", "10.244.1.5")
	svc.ClusterIPs, svc.Headless, svc.Proxied = nil, true, false
	s := snapshot(newIngress(t, "a", "x.example.com Prefix / web")).Edit(func(e *model.Editor) { e.SetService(svc) })
	if n := len(New(s).Pools()[0].Backends); n != 1 {
		t.Errorf("%d backends", n)
	}
}

// TestAProxyIsNoBackend: a request to it would come back for ever.
func TestAProxyIsNoBackend(t *testing.T) {
	web := newService("web", "10.244.1.5", "172.30.0.11", "172.30.0.12")
	b := web.Slices[0].Backends
	b[0].Addr = netip.MustParseAddrPort("10.244.1.5:80") // a pod's port 80 is none of a node's
	b[1].Addr, b[2].Addr = netip.MustParseAddrPort("172.30.0.11:80"), netip.MustParseAddrPort("172.30.0.12:443")
	loop := newService("loop", "172.30.0.11")
	loop.Slices[0].Backends[0].Addr = netip.MustParseAddrPort("172.30.0.11:80")
	before := snapshot(newIngress(t, "a", "x.example.com Prefix / web", "x.example.com Prefix /loop loop")).Edit(
		func(e *model.Editor) {
			e.SetService(web)
			e.SetService(loop)
		})
	after := before.Edit(func(e *model.Editor) {
		e.SetNode(&model.Node{Name: "node1", Addrs: []netip.Addr{netip.MustParseAddr("172.30.0.11")}})
		e.SetNode(&model.Node{Name: "node2", Addrs: []netip.Addr{netip.MustParseAddr("172.30.0.12")}})
	})
	for _, p := range []*Plan{New(after), New(before).Next(after)} {
		pools := p.Pools()
		if len(pools[0].Backends) != 0 || pools[0].Verdict != model.Reject ||
			!strings.Contains(problems(p, "a"), "Ingress proxies themselves") {
			t.Errorf("the proxy is a backend\n%s", text(p))
		}
		if len(pools[1].Backends) != 1 || pools[1].Backends[0].Addr.String() != "10.244.1.5:80" ||
			len(pools[1].Excluded) != 2 {
			t.Errorf("not only the pod is left\n%s", text(p))
		}
	}
}

func TestTheFamilyWithBackendsCounts(t *testing.T) {
	svc := newService("web", "10.244.1.5")
	svc.ClusterIPs = []netip.Addr{netip.MustParseAddr("fd00::9"), netip.MustParseAddr("10.96.0.9")}
	s := snapshot(newIngress(t, "a", "x.example.com Prefix / web")).Edit(func(e *model.Editor) { e.SetService(svc) })
	if n := len(New(s).Pools()[0].Backends); n != 1 {
		t.Errorf("%d backends", n)
	}
}

func TestBackendsThatCannotBeAreProblemsOfTheirIngress(t *testing.T) {
	web := newService("web", "10.244.1.5")
	web.Ports = append(web.Ports, model.Port{Name: "dns", Protocol: model.UDP, Port: 53})
	alias := newService("alias")
	alias.Type, alias.ExternalName = model.TypeExternalName, "localhost"
	for _, c := range []struct {
		backend model.IngressBackend
		want    string
	}{
		{model.IngressBackend{Service: "web", Port: 80}, ""},
		{model.IngressBackend{Service: "web", PortName: "http"}, ""},
		{model.IngressBackend{Service: "web", Port: 81},
			"Service default/web has no TCP port 81; name one of its ports (80 http)"},
		{model.IngressBackend{Service: "web", PortName: "dns"},
			`Service default/web has no TCP port "dns"; name one of its ports (80 http)`},
		{model.IngressBackend{Service: "gone", Port: 80},
			"there is no Service default/gone, so requests for it get error 503; create it, or name another one"},
		{model.IngressBackend{Service: "alias", Port: 80},
			`Service default/alias is a name for "localhost", which only the node itself may reach; ` +
				"give it another externalName"},
		{model.IngressBackend{}, "requests get error 503, because only a Service can be a backend; name one"},
	} {
		bad, good := newIngress(t, "a", "bad.example.com Prefix / x"), newIngress(t, "b", "good.example.com Prefix / web")
		bad.Rules[0].Paths[0].Backend = c.backend
		s := model.EmptySnapshot().Edit(func(e *model.Editor) {
			e.SetIngress(bad)
			e.SetIngress(good)
			e.SetService(web)
			e.SetService(alias)
		})
		p := New(s)
		if got := problems(p, "a"); got != c.want {
			t.Errorf("%s: %q, want %q", c.backend, got, c.want)
		}
		if got := problems(p, "b"); got != "" || service(p, "good.example.com", "/") != "web" {
			t.Errorf("%s disturbs another Ingress: %q", c.backend, got)
		}
		if (c.want == "") != (len(p.Pool(lookup(p, "bad.example.com",
			table.Path{Normalized: "/"}).Rule.FirstPool()).Backends) > 0) {
			t.Errorf("%s: wrong backends", c.backend)
		}
	}
}

func TestCertificatesBySNI(t *testing.T) {
	own, wild, all := certificate("own.example.com"), certificate("*.example.com"), certificate("anything")
	a := newIngress(t, "a", "own.example.com Prefix / web", "tls own.example.com", "tls *.example.com",
		"plain.example.org Prefix / web")
	a.TLS[0].Certificate, a.TLS[0].Secret = own, "own"
	a.TLS[1].Certificate, a.TLS[1].Secret = wild, "wild"
	p := New(snapshot(a))
	name := func(c *table.TLSEntry) string {
		if c == nil {
			return "default"
		}
		return c.Secret
	}
	for host, want := range map[string]string{
		"own.example.com": "default/own", "other.example.com": "default/wild", "a.b.example.com": "default",
		"example.com":       "default",
		"plain.example.org": "default", "": "default", ".example.com": "default",
	} {
		if got := name(https(p).HostTLS(host)); got != want {
			t.Errorf("SNI %q gets %s, want %s", host, got, want)
		}
	}
	a.Rules = append(a.Rules, model.IngressRule{Host: "ruled.example.com"})
	if got := name(https(New(snapshot(a))).HostTLS("ruled.example.com")); got != "default/wild" {
		t.Errorf("a host with rules, whose Ingress has a certificate for its wildcard, gets %s", got)
	}
	for host, want := range map[string]bool{"own.example.com": true, "other.example.com": true,
		"plain.example.org": false} {
		if secure(p, host) != want {
			t.Errorf("Secure(%s) is not %t", host, want)
		}
	}
	rest := newIngress(t, "b", "default web", "tls")
	rest.TLS[0].Certificate, rest.TLS[0].Secret = all, "all"
	if got := name(https(New(snapshot(a, rest))).HostTLS("elsewhere.org")); got != "default/all" {
		t.Errorf("without hosts in TLS and rules: %s", got)
	}
}

func TestTLSWithoutHostsIsForThoseOfTheRules(t *testing.T) {
	i := newIngress(t, "a", "x.example.com Prefix / web", "y.example.com Prefix / web", "tls")
	i.TLS[0].Certificate, i.TLS[0].Secret = certificate("x.example.com"), "s"
	p := New(snapshot(i))
	if https(p).HostTLS("x.example.com") == nil || https(p).HostTLS("y.example.com") == nil || https(p).HostTLS("z.example.com") != nil {
		t.Error(text(p))
	}
	if got, want := problems(p,
		"a"),
		"the certificate in Secret s is for x.example.com, so the default certificate is used; create the Secret again with a certificate for host y.example.com"; got != want {
		t.Errorf("told %q", got)
	}
}

func TestAnIngressUsesItsCertificateForAllHostsThatItIsValidFor(t *testing.T) {
	i := newIngress(t, "a", "example.com Prefix / web", "www.example.com Prefix / web", "example.org Prefix / web",
		"tls example.com", "tls")
	for n, c := range []*model.Certificate{
		{Names: []string{"example.com", "www.example.com"}}, {Names: []string{"example.org"}},
	} {
		i.TLS[n].Certificate, i.TLS[n].Secret = c, c.Names[0]
	}
	p := New(snapshot(i))
	for host, secret := range map[string]string{
		"example.com": "default/example.com", "www.example.com": "default/example.com", "example.org": "default/example.org",
	} {
		if got := https(p).HostTLS(host); got == nil || got.Secret != secret || !secure(p, host) {
			t.Errorf("%s has %+v, want %s", host, got, secret)
		}
	}
	if got := problems(p, "a"); got != "" {
		t.Errorf("told %q", got)
	}
}

func TestACertificateForAnotherHostIsNotUsed(t *testing.T) {
	byDefault := certificate("default")
	for _, c := range []struct {
		host, name string // of the Ingress, and of its certificate
		used       bool
	}{
		{"shop.example.com", "shop.example.com", true},
		{"shop.example.com", "Shop.Example.COM", true},
		{"shop.example.com", "*.example.com", true},
		{"shop.example.com", "example.com", false},
		{"shop.example.com", "blog.example.com", false},
		{"a.shop.example.com", "*.example.com", false},
		{"*.example.com", "*.example.com", true},
		{"*.example.com", "shop.example.com", false},
		{"", "shop.example.com", true}, // rules for every host, without a default certificate
	} {
		spec := []string{c.host + " Prefix / web", "tls " + c.host}
		if c.host == "" {
			spec = []string{"default web", "tls"}
		}
		i := newIngress(t, "a", spec...)
		own := certificate(c.name)
		i.TLS[0].Certificate, i.TLS[0].Secret = own, "s"
		p := New(snapshot(i).Edit(func(e *model.Editor) { e.SetDefaultCertificate(byDefault, "") }))
		if c.host == "" {
			if got := https(p).Certificate(""); got != byDefault {
				t.Errorf("the certificate for %v comes before the default one", got.Names)
			}
			p = New(snapshot(i))
		}
		want := byDefault
		if c.used {
			want = own
		}
		if got := https(p).Certificate(strings.Replace(c.host, "*", "any", 1)); got != want {
			t.Errorf("host %q with a certificate for %s gets one for %v", c.host, c.name, got.Names)
		}
		if told := strings.Contains(problems(p, "a"), "so the default certificate is used"); told == c.used {
			t.Errorf("host %q with a certificate for %s: the problem is reported: %t", c.host, c.name, told)
		}
	}
}

func TestTheOlderIngressHasTheCertificate(t *testing.T) {
	a, b := newIngress(t, "a", "x.example.com Prefix /a web", "tls x.example.com"),
		newIngress(t, "b", "x.example.com Prefix /b web", "tls x.example.com")
	a.TLS[0].Certificate, a.TLS[0].Secret = certificate("x.example.com"), "one"
	b.TLS[0].Certificate, b.TLS[0].Secret = certificate("x.example.com"), "two"
	p := New(snapshot(b, a))
	if got := https(p).HostTLS("x.example.com").Secret; got != "default/one" {
		t.Errorf("it has %s", got)
	}
	if got := problems(p, "b"); !strings.Contains(got, "is that of the older Ingress default/a") {
		t.Errorf("told %q", got)
	}
}

func TestRedirectToHTTPS(t *testing.T) {
	for _, c := range []struct {
		redirect model.HTTPSRedirect
		tls      bool
		want     bool
	}{
		{model.RedirectTLSHosts, true, true}, {model.RedirectTLSHosts, false, false},
		{model.RedirectNever, true, false}, {model.RedirectAlways, false, true},
	} {
		i := newIngress(t, "a", "x.example.com Prefix / web")
		i.EditPolicy().HTTPSRedirect = c.redirect
		if c.tls {
			i.TLS = []model.IngressTLS{{Hosts: []string{"x.example.com"}}}
		}
		p := New(snapshot(i))
		if got := lookup(p, "x.example.com", table.Path{Normalized: "/"}).RedirectsToHTTPS(); got != c.want {
			t.Errorf("redirect %s, TLS %t: %t", c.redirect, c.tls, got)
		}
		if e := p.Explain("x.example.com", "/", true); e.RedirectsToHTTPS {
			t.Error("a request over HTTPS is redirected")
		}
	}
}

func TestAnEndpointChangesOnlyItsPool(t *testing.T) {
	before := snapshot(newIngress(t, "a", "x.example.com Prefix / web", "x.example.com Prefix /api api"))
	p := New(before)
	n := p.Next(before.Edit(func(e *model.Editor) { e.SetService(newService("api", "10.244.1.7")) }))
	name := func(s string) table.PoolName {
		return table.PoolName{Service: model.ServiceName{Namespace: "default", Name: s}, Port: 80}
	}
	if p.Pool(name("web")) != n.Pool(name("web")) || p.Pool(name("api")) == n.Pool(name("api")) {
		t.Error("not exactly the pool of the changed Service is new")
	}
	if hostNamed(p, "x.example.com") != hostNamed(n, "x.example.com") {
		t.Error("the host was planned anew")
	}
}

func TestTheVersionIncreasesWithEveryProblemButNotWithEndpoints(t *testing.T) {
	before := snapshot(newIngress(t, "a", "x.example.com Prefix / web"))
	p := New(before)
	for name, c := range map[string]struct {
		edit func(*model.Editor)
		want bool
	}{
		"an endpoint": {func(e *model.Editor) { e.SetService(newService("web", "10.244.1.9")) }, false},
		"its Service": {func(e *model.Editor) {
			e.DeleteService(model.ServiceName{Namespace: "default", Name: "web"})
		}, true},
		"an Ingress": {func(e *model.Editor) { e.SetIngress(newIngress(t, "a", "y.example.com Prefix / web")) }, true},
	} {
		if n := p.Next(before.Edit(c.edit)); n.IngressVersion() > p.IngressVersion() != c.want {
			t.Errorf("after a change of %s, version %d follows %d", name, n.IngressVersion(), p.IngressVersion())
		}
	}
}

func TestWithdrawKeepsAPoolThatIsReplacedAsAWhole(t *testing.T) {
	before := snapshot(newIngress(t, "a", "x.example.com Prefix / web"))
	p := New(before)
	for _, c := range []struct {
		addrs []string
		want  string
	}{
		{[]string{"10.244.1.9"}, "10.244.1.5:8080"},
		{[]string{"10.244.1.5", "10.244.1.9"}, "10.244.1.5:8080"},
		{nil, ""},
	} {
		next := p.Next(before.Edit(func(e *model.Editor) { e.SetService(newService("web", c.addrs...)) }))
		var got []string
		for _, b := range p.Withdraw(next).Pools()[0].Backends {
			got = append(got, b.Addr.String())
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("on the way to %v: %v", c.addrs, got)
		}
	}
}

func TestHeldServicesKeepTheirBackends(t *testing.T) {
	before := snapshot(newIngress(t, "a", "x.example.com Prefix / web"))
	p := New(before)
	next := p.Next(before.Edit(func(e *model.Editor) {
		e.SetService(newService("web", "10.244.1.9"))
		e.SetService(newService("new", "10.244.1.10"))
		e.SetIngress(newIngress(t, "b", "y.example.com Prefix / new"))
	}))
	held := next.HoldPools(func(model.ServiceName) bool { return true }, p)
	if got := held.Pool(lookup(p, "x.example.com",
		table.Path{Normalized: "/"}).Rule.FirstPool()).Backends[0].Addr.String(); got != "10.244.1.5:8080" {
		t.Errorf("the held Service has %s", got)
	}
	if n := len(held.Pool(lookup(held, "y.example.com", table.Path{Normalized: "/"}).Rule.FirstPool()).Backends); n != 0 {
		t.Errorf("a held Service that is new has %d backends", n)
	}
	if got := next.HoldPools(nil, p); text(got) != text(next) {
		t.Error("nothing held is not the plan itself")
	}
}

func TestExplainSaysWhyNotTheOthers(t *testing.T) {
	i := newIngress(t, "a",
		"www.foo.com Prefix /a/b deep", "www.foo.com Prefix /a a", "www.foo.com Exact /a/b/c exact",
		"www.foo.com Prefix /z z", "*.foo.com Prefix / wild", "default rest")
	p := New(snapshot(i, newIngress(t, "b", "(any) Prefix / any")))
	got := p.Explain("www.foo.com", "/a/b/c/d", false).String()
	want := `forwards to 10.244.1.5:8080 (Ingress default/a, prefix /a/b)
  not host *.foo.com: the name itself comes before a wildcard
  not rules without a host: host www.foo.com has rules of its own
  not exact /a/b/c -> default/exact:80 (Ingress default/a): the path does not match exactly
  not prefix /a -> default/a:80 (Ingress default/a): a longer path matches
  not prefix /z -> default/z:80 (Ingress default/a): the path does not have this prefix
  not default -> default/rest:80 (Ingress default/a): another rule matches the path
pool default/deep:80 forward
  backend 10.244.1.5:8080 on node1
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	for _, c := range []struct{ host, path, want string }{
		{"www.foo.com", "/a%5cb", "answers with error 400"},
		{"a.b.foo.org", "/", "forwards to 10.244.1.5:8080 (Ingress default/b, prefix /)"},
	} {
		if got := p.Explain(c.host, c.path, false).Outcome; !strings.HasPrefix(got, c.want) {
			t.Errorf("%s%s: %s", c.host, c.path, got)
		}
	}
}

func TestTextIsTheWholePlan(t *testing.T) {
	i := newIngress(t, "a", "shop.example.com Prefix / web", "shop.example.com Exact /cart cart",
		"*.example.com Prefix / web", "tls shop.example.com")
	i.EditPolicy().MaxBody = 1024
	i.TLS[0].Certificate, i.TLS[0].Secret = certificate("shop.example.com"), "shop"
	s := snapshot(i, newIngress(t, "b", "default gone", "tls x.example.org")).Edit(func(e *model.Editor) {
		e.DeleteService(model.ServiceName{Namespace: "default", Name: "gone"})
		cart := newService("cart", "10.244.1.7", "10.244.1.8")
		cart.Slices[0].Backends[1].Ready = false
		e.SetService(cart)
	})
	want := `host shop.example.com tls=default/shop names=shop.example.com until=0001-01-01
  exact /cart -> default/cart:80 (Ingress default/a) http=308 maxBody=1024
  prefix / -> default/web:80 (Ingress default/a) http=308 maxBody=1024
host x.example.org tls=default
host *.example.com
  prefix / -> default/web:80 (Ingress default/a) maxBody=1024
host (any)
  default -> default/gone:80 (Ingress default/b)
pool default/cart:80 forward
  backend 10.244.1.7:8080 on node1
  left out 10.244.1.8:8080 on node1: not ready
pool default/gone:80 reject
pool default/web:80 forward
  backend 10.244.1.5:8080 on node1
problem default/b: there is no Service default/gone, so requests for it get error 503; create it, or name another one
`
	if got := text(New(s)); got != want {
		t.Errorf("got\n%s", got)
	}
}
