package tenants

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/source"
	"minato/test/kit/filesource"
	"minato/test/kit/testenv"
)

var pairs = flag.Int("pairs", 10_000, "number of random pairs of namespaces")

// TestNoNamespaceChangesTheRoutesOfAnother has the exceptions of docs/design/decisions/0008-owners-of-hosts.md.
func TestNoNamespaceChangesTheRoutesOfAnother(t *testing.T) {
	var common filesource.Objects
	if err := common.Parse("base", []byte(base(t))); err != nil {
		t.Fatal(err)
	}
	compared := map[string]int{}
	for seed := range testenv.PropertyTestRounds(*pairs) {
		random := rand.New(rand.NewPCG(uint64(seed), 48))
		a, b := &tenant{Rand: random, name: "a", year: 2020}, &tenant{Rand: random, name: "b", year: 2021}
		for _, n := range []*tenant{a, b} {
			n.class = n.one("minato", "nginx")
			for i := range 1 + n.IntN(2) {
				n.ingress(fmt.Sprint("i", i))
			}
		}
		if seed%4 == 0 {
			a.gateway(targetOfA, targetOfA)
			a.route()
			b.year = 2019 + 2*b.IntN(2) // age gives no right to a Gateway
			b.meddle()
		}
		policy := model.IngressPolicy{TakeOverClass: "nginx", TakeOverConfigMap: "none", SSLPassthrough: true,
			TakeOverDefaults: "allow-snippet-annotations=true\nannotations-risk-level=Critical"}
		if random.IntN(2) == 0 {
			policy.DefaultCertificate = model.ObjectName{Namespace: "admin", Name: "tls"}
		}
		objects, builder := common, source.NewBuilder()
		builder.Update(func(b *source.Batch) { b.Restrictions.IngressPolicy = policy })
		add := func(n *tenant) *model.Snapshot {
			if err := objects.Parse(n.name, []byte(n.text.String())); err != nil {
				t.Fatal(err, n.text.String())
			}
			objects.Populate(builder)
			return builder.Current()
		}
		before := route.New(add(a))
		if difference := compare(before, before.Next(add(b)), a, b, compared); difference != "" {
			t.Fatalf("seed %d, default certificate %q: %s\n%s%s", seed, policy.DefaultCertificate, difference, &a.text, &b.text)
		}
	}
	t.Log("compared requests:", compared)
	for _, kind := range []string{"Ingress", "HTTPRoute"} {
		if compared[kind] < testenv.PropertyTestRounds(*pairs) {
			t.Errorf("only %d requests have reached an %s", compared[kind], kind)
		}
	}
}

// compare returns the first request for a route of a whose outcome b has changed without a right.
func compare(before, after *route.Plan, a, b *tenant, compared map[string]int) (difference string) {
	for _, host := range []string{"x.test", "y.test", "z.test", "sso.corp.test", "other"} {
		for _, port := range []uint16{80, 443, targetOfA} {
			ingress, ruling := port != targetOfA, before.Port(port).Host(host)
			if ruling == nil || ingress && b.takesHost(a, host, ruling) {
				continue
			}
			anyHost := ingress && ruling.Name == ""
			if anyHost && b.regex && a.class == "nginx" && b.class == "nginx" {
				continue
			}
			old, now := connectionOf(before, port, host), connectionOf(after, port, host)
			if ingress && b.anyHost && before.DefaultCertificate(host) == nil && now.certificate == "b" &&
				old.certificate == "" {
				now.certificate = old.certificate
			}
			if !reflect.DeepEqual(old, now) {
				return fmt.Sprintf("connections for %s:%d were %+v, and are %+v", host, port, old, now)
			}
			for _, path := range []string{"/", "/app", "/APP", "/apple", "/app/v1/x", "/app;x", "/b", "/b%2Fx"} {
				parsed, _ := table.ParsePath(path)
				q := table.Request{Port: port, SNI: host, Host: host, Path: parsed}
				old, now := before.Lookup(q, table.DefaultVariables), after.Lookup(q, table.DefaultVariables)
				if old.Rule == nil || anyHost && (takesPath(parsed, b.claimOf(now), a.claimOf(old)) ||
					takesPath(parsed, protectedBeginning(after.Port(port).Host(host), parsed, now.Rule), a.claimOf(old))) {
					continue
				}
				compared[old.Rule.Source.Kind]++
				if old, now := outcomeOf(before, old), outcomeOf(after, now); !reflect.DeepEqual(old, now) {
					return fmt.Sprintf("%s:%d%s was\n%+v\nand is\n%+v", host, port, path, old, now)
				}
			}
		}
	}
	return ""
}

// takesHost reports whether the tenant names a host more exactly than the rules that had it. An alias counts less than
// the name itself.
func (t *tenant) takesHost(a *tenant, name string, ruling *table.Host) bool {
	_, domain, _ := strings.Cut(name, ".")
	return !slices.Contains(a.named, name) && slices.Contains(t.hosts, name) || ruling.Name == "" &&
		slices.Contains(t.hosts, "*."+domain)
}

// claimOf returns the rule by which the tenant has got a request. In a class that was taken over, its default backend
// serves its rule for "/".
func (t *tenant) claimOf(found table.Result) *table.Rule {
	r := cmp.Or(found.SnippetRule, found.Rule)
	if found.Rule != nil && found.Rule.Source.Namespace != r.Source.Namespace {
		r = found.Rule // the snippets ran for a reading that has lost
	}
	if r != nil && r.IsDefault && t.root && t.class == "nginx" {
		return &table.Rule{Source: r.Source, OriginalPath: "/"}
	}
	return r
}

// protectedBeginning returns the protected path that has brought a request to the namespace of a stricter rule; nil if
// there is none.
func protectedBeginning(h *table.Host, path table.Path, stricter *table.Rule) *table.Rule {
	if h.NativeVariant == nil || stricter == nil {
		return nil
	}
	r := h.NativeVariant.Rules.FirstMatch(path.Normalized, table.DefaultVariables)
	if r == nil || !r.RestrictsAccess() || r.Source.Namespace != stricter.Source.Namespace ||
		!stricter.AtLeastAsStrict(r) {
		return nil
	}
	return r
}

// takesPath reports whether a rule of b comes before one of a by its path.
func takesPath(path table.Path, b, a *table.Rule) bool {
	if b == nil || b.Source.Namespace != "b" {
		return false
	}
	plain := func(r *table.Rule) int { return strings.IndexByte(r.Path+"(", '(') }
	exact := func(r *table.Rule) bool { return r.Type == model.PathExact && r.Path == r.OriginalPath }
	switch {
	// a snippet or a redirect has answered
	case a.OriginalPath == "" && !a.IsDefault, a.Type == model.PathExact && !exact(a):
		return true
	case !a.MatchesPath(path.Normalized): // a had it only by another reading
		return true
	case a.IsDefault || b.IsDefault:
		return !b.IsDefault
	case a.Type == model.PathRegex && b.Type == model.PathRegex && a.ProxyConfig != nil && b.ProxyConfig != nil:
		return len(b.Path) > len(a.Path) || len(b.Path) == len(a.Path) && b.Path > a.Path
	}
	return !exact(a) && (exact(b) || plain(b) > max(1, plain(a)) || a.Type == model.PathRegex && b.Path == a.Path)
}

// connection is what a client sees before its first request.
type connection struct {
	certificate string // its namespace
	handshake   model.TLSOptions
	asks        bool
	passthrough string
}

func connectionOf(p *route.Plan, port uint16, host string) (c connection) {
	shown := p.Port(port).Certificate(host)
	if l := p.Port(port).Listener(host); l != nil && l.Spec != nil && l.Spec.Valid {
		shown = l.Spec.Certificates[0]
	}
	if shown != nil {
		c.certificate = shown.Names[0]
	}
	if r := p.PassthroughRule(port, host); r != nil {
		c.passthrough = r.String() + r.FailClosedReason
	}
	handshake, clients := p.TLSOptions(port, host)
	c.handshake, c.asks = handshake, clients.RequestsCertificate()
	return c
}

// outcome has all from which the proxy makes its answer and its outgoing requests.
type outcome struct {
	rule, closed string
	policy       model.RoutePolicy
	rewrite      model.Template
	backends     []table.Backend
	pools        []table.PoolReference
	security     *model.HostTLS
	redirected   bool
	server       route.Resolution // of auth-url
	ownServer    bool
}

func outcomeOf(p *route.Plan, found table.Result) outcome {
	r := found.Rule
	if r == nil {
		return outcome{}
	}
	// in a class that was taken over, one path has both types
	if r.ProxyConfig.IsTakenOver() && r.Type == model.PathStringPrefix {
		r = new(*r)
		r.Type = model.PathPrefix
	}
	o := outcome{rule: r.String(), closed: r.FailClosedReason, policy: *r.Policy, rewrite: r.Rewrite, backends: r.Backends,
		pools: r.Pools(), security: found.TLSSettings, redirected: found.RedirectsToHTTPS()}
	if a := r.Policy.Access; a != nil && a.External != nil {
		o.server = p.Resolve(route.ExternalAddr{Host: a.External.Host, Port: 80}, model.TCP, "", false)
		o.ownServer = p.HasHost("a", a.External.Host)
	}
	return o
}
