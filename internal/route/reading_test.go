package route

import (
	"net/netip"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

// specific makes an Ingress one of a class that was taken over, with paths of the type ImplementationSpecific.
func specific(i *model.Ingress) *model.Ingress {
	i.TakenOver = true
	for _, r := range i.Rules {
		r.Paths[0].Type = model.PathStringPrefix
	}
	return i
}

func onlyFor(i *model.Ingress, clients string) *model.Ingress {
	i.EditPolicy().Access = &model.AccessControl{Allow: []netip.Prefix{netip.MustParsePrefix(clients)}}
	return i
}

func TestImplementationSpecificIsAPrefixThatOpensNothing(t *testing.T) {
	for _, host := range []string{"x", "(any)"} {
		root := func() *model.Ingress { return newIngress(t, "a", host+" Prefix / web") }
		api := func() *model.Ingress { return specific(newIngress(t, "b", host+" Prefix /api api")) }
		own := api()
		own.TakenOver = false
		const office = "10.0.0.0/8"
		for name, c := range map[string]struct {
			first, second *model.Ingress
			want          string // for /api/x and /api-keys
			differs       bool
		}{
			"open":                {root(), api(), "api web", false},
			"the class minato":    {root(), own, "api api", false},
			"a protected root":    {onlyFor(root(), office), api(), "api web", false},
			"a protected path":    {root(), onlyFor(api(), office), "api api", true},
			"the same protection": {onlyFor(root(), office), onlyFor(api(), office), "api web", false},
			"two protections":     {onlyFor(root(), "192.0.2.0/24"), onlyFor(api(), office), "api web+b", true},
			"an answer":           {root(), answering(api(), 403), "403 403", true},
			"a younger Prefix": {specific(newIngress(t, "a", host+" Prefix /api web", host+" Prefix / web")),
				onlyFor(newIngress(t, "b", host+" Prefix /api api"), office), "api web", true},
		} {
			p := New(snapshot(c.first, c.second))
			if got := answer(t, p, "x/api/x") + " " + answer(t, p, "x/api-keys"); got != c.want {
				t.Errorf("%s, %s: got %s, want %s", host, name, got, c.want)
			}
			if got := problems(p, "b"); strings.Contains(got, "unlike in ingress-nginx") != c.differs {
				t.Errorf("%s, %s: the problems are %q", host, name, got)
			}
			if r := routeOf(t, p, "x/api/x"); !r.BlocksAll() && p.Pool(r.FirstPool()) == nil {
				t.Errorf("%s, %s: the pool of %s is not planned", host, name, r)
			}
		}
	}
}

func TestOddNamesPassIfAllReadingsHaveOneRule(t *testing.T) {
	p := New(snapshot(newIngress(t, "a", "x Prefix / web", "x Prefix /files files"),
		onlyFor(newIngress(t, "b", "x Prefix /admin admin", "x Prefix /files/private admin"), "10.0.0.0/8")))
	for want, paths := range map[string]string{
		"web":   "/Icon%0D /%5Cname /a%09b%0A /a%7F",
		"files": "/files/mnt-my%5Cx2ddisk.mount /files/%0D%0A /files/a.%5C.b",
		"admin": "/admin/a%5Cb /files/private/Icon%0D",
		"400": "/admin%5Cx /admin%0D /ad%09min /admin%0Ax /ad%09min%0Bx /%5Cadmin /%5Chost/admin /files%5Cx " +
			"/files/private%5Cx /files/%0Aprivate /files/private;a%0D /files/%2570rivate%0D",
	} {
		for path := range strings.FieldsSeq(paths) {
			if got := answer(t, p, "x"+path); got != want {
				t.Errorf("%s: got %s, want %s", path, got, want)
			}
		}
	}
}

// Ingresses whose names begin with the same letter have the same age.
func TestTheChoicesOfNginxOpenNothing(t *testing.T) {
	taken := func(name string, rules ...string) *model.Ingress {
		i := newIngress(t, name, rules...)
		i.TakenOver = true
		return i
	}
	withTLS, tenant, traefik := taken("c", "default other"), taken("c", "(any) Prefix / tenant"),
		specific(taken("b", "x Prefix /api api"))
	withTLS.TLS = []model.IngressTLS{{Hosts: []string{"x"}}}
	tenant.Name.Namespace, traefik.FromOtherController = "tenant", true
	longer := specific(taken("c", "(any) Prefix /admin. tenant"))
	longer.Name.Namespace = "tenant"
	certified := func(ca string, i *model.Ingress) *model.Ingress {
		i.EditPolicy().TLS = &model.TLSPolicy{
			ClientAuth: &model.ClientAuth{Secret: model.ObjectName{Name: ca}, Mode: model.ClientAuthRequired}}
		return i
	}
	const root, server, office = "x Prefix / web", "server-snippet", "10.0.0.0/8"
	for name, c := range map[string]struct {
		path, want string
		all        []*model.Ingress
	}{
		"a catch-all with a certificate": {"/z", "web", []*model.Ingress{taken("a", root), withTLS}},
		"a catch-all before a younger namespace": {"/z", "rest",
			[]*model.Ingress{taken("a", "(any) Prefix / web"), taken("b", "default rest"), tenant}},
		"the same with expressions": {"/z", "rest", []*model.Ingress{
			annotate(taken("a", "(any) Prefix / web"), "use-regex", "true"), taken("b", "default rest"), tenant}},
		"a longer beginning of another namespace": {"/admin.php", "admin", []*model.Ingress{
			taken("a", "(any) Prefix / web"), onlyFor(specific(taken("b", "(any) Prefix /admin admin")), office), longer}},
		"a refusal that only ingress-nginx reads": {"/apple", "403", []*model.Ingress{
			onlyFor(annotate(specific(taken("a1", "(any) Prefix /app web")), server, "add_header X y;"), office),
			annotate(taken("a2", "(any) Prefix /b web"), server, "return 403;"), tenant}},
		"the class minato on the host": {"/admin", "403", []*model.Ingress{
			annotate(taken("a1", root), server, "add_header X y;"), newIngress(t, "c", "x Prefix /c c"),
			annotate(taken("a2", "x Prefix /b b"), server, "location /admin { deny all; }")}},
		"an odd rule": {"/a%5Cb", "400",
			[]*model.Ingress{taken("a", root), onlyFor(taken("b", `x Prefix /a\b web`), office)}},
		"the class of another program": {"/api-keys", "api", []*model.Ingress{taken("a", root), traefik}},
	} {
		if got := answer(t, New(snapshot(c.all...)), "x"+c.path); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
	twoCAs := New(snapshot(certified("one", taken("a1", "x Prefix /a web")),
		certified("two", annotate(taken("a2", "x Prefix /b web"), server, "location /p { return 200; }"))))
	if r := lookup(twoCAs, "x", table.Path{Normalized: "/p"}).Rule; r != nil {
		t.Errorf("the snippet of a host with two CAs runs: %s", r)
	}
	one, two := certified("one", taken("a1", "x Prefix /a web")), certified("two", taken("a2", "x Prefix /b web"))
	one.FromOtherController, two.FromOtherController = true, true
	if r := routeOf(t, New(snapshot(one, two)), "x/b"); !r.FailsClosed() {
		t.Errorf("in the class of another program, the first CA opens %s", r)
	}
	for name, c := range map[string]struct {
		first, second *model.Ingress
		closed        bool
	}{
		"a list":       {onlyFor(taken("a1", root), office), taken("a2", root), false},
		"two lists":    {onlyFor(taken("a1", root), office), onlyFor(taken("a2", root), "192.0.2.0/24"), true},
		"two Services": {taken("a1", root), taken("a2", "x Prefix / two", "x Prefix /admin two"), true},
		"a snippet": {annotate(taken("a1", root), server, "deny all;"),
			annotate(taken("a2", "x Prefix /b web"), server, "add_header X y;"), true},
	} {
		c.first.Passthrough = true
		all := []*model.Ingress{c.first, c.second}
		if len(c.second.Rules) > 1 {
			all = append(all, onlyFor(taken("a0", "x Prefix /admin two"), office))
		}
		if r := New(snapshot(all...)).Port(443).PassthroughRule("x"); !r.RestrictsAccess() || r.FailsClosed() != c.closed {
			t.Errorf("ssl-passthrough with %s: got %s", name, r)
		}
	}
}
