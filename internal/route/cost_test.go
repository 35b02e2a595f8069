package route

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/table"
)

// manyHosts has n Ingresses, each with a host and a Service of its own.
func manyHosts(t testing.TB, n int) *model.Snapshot {
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		for k := range n {
			name := fmt.Sprintf("s%d", k)
			e.SetService(newService(name, "10.244.1.5"))
			e.SetIngress(newIngress(t, name, name+".example.com Prefix / "+name))
		}
	})
}

func TestFindingThePoolOfAPlainRequestAllocatesNothing(t *testing.T) {
	paths := newIngress(t, "paths", "tls paths.example.com")
	for k := range 100 {
		paths.Rules = append(paths.Rules, newIngress(t, "a", fmt.Sprintf("paths.example.com Prefix /p%d s1", k)).Rules...)
	}
	canary := newIngress(t, "canary", "s2.example.com Prefix / s3")
	canary.Canary = &model.Canary{Header: "X-New", Weight: 1, WeightTotal: 2}
	p := New(manyHosts(t, 5000).Edit(func(e *model.Editor) {
		for _, i := range []*model.Ingress{paths, canary, newIngress(t, "wild", "*.example.org Prefix / s1"),
			passing(newIngress(t, "passed", "passed.example.com Prefix / s1"))} {
			e.SetIngress(i)
		}
	}))
	pools := poolMap(p)
	for _, host := range []string{"s77.example.com", "s2.example.com", "paths.example.com", "any.example.org"} {
		for _, tls := range []bool{false, true} {
			allocs := testing.AllocsPerRun(10, func() {
				asked := 0 // a proxy's function has its request in a closure too
				path, _ := table.ParsePath("/p42/index.html")
				q := table.Request{Port: IngressPort(tls), SNI: "other.example.com", Host: table.NormalizeHost(host), Path: path}
				r := p.Lookup(q, func(string) string { asked++; return "" }).Rule
				pool := r.ChooseBackend(asked).ReadyPool(func(n table.PoolName) bool { return len(p.Pool(n).Backends) > 0 })
				_, found := pools.Get(pool)
				if _, err := r.RewritePath(path); err != nil || !found {
					t.Fatalf("%s has no pool: %v", host, err)
				}
			})
			if allocs != 0 {
				t.Errorf("%s, TLS %t: %v allocations", host, tls, allocs)
			}
		}
	}
}

func TestHoldAsksOnlyAboutChangedPools(t *testing.T) {
	s := manyHosts(t, 100)
	shown := New(s)
	planned := shown.Next(s.Edit(func(e *model.Editor) { e.SetService(newService("s1", "10.244.1.6")) }))
	for range 2 { // the Service is still held in the next round
		var asked []string
		shown = planned.HoldPools(func(n model.ServiceName) bool { asked = append(asked, n.Name); return true }, shown)
		if fmt.Sprint(asked) != "[s1]" || text(shown) != text(New(s)) {
			t.Errorf("it has asked about %v, and the plan is\n%s", asked, text(shown))
		}
	}
}

// poolMap has the pools as a proxy keeps them.
func poolMap(p *Plan) (m table.Map[table.PoolName, *Pool]) {
	for _, pool := range p.Pools() {
		m = m.Set(pool.Name, pool)
	}
	return m
}

// BenchmarkLookup measures the way from a host to its pool, for one host after the other.
func BenchmarkLookup(b *testing.B) {
	for _, n := range []int{1, 5000} {
		p := New(manyHosts(b, n))
		hosts, pools := make([]string, n), poolMap(p)
		for k := range hosts {
			hosts[k] = fmt.Sprintf("s%d.example.com", k*7919%n)
		}
		for _, to := range []string{"rule", "pool"} {
			b.Run(fmt.Sprintf("%s/%d", to, n), func(b *testing.B) {
				for k := 0; b.Loop(); k++ {
					if r := lookup(p, hosts[k%n], table.Path{Normalized: "/a/b"}).Rule; to == "pool" {
						pools.Get(r.ChooseBackend(k).Pool)
					}
				}
			})
		}
	}
}

// BenchmarkNext measures the cost of one change, which must not depend on the number of routes.
func BenchmarkNext(b *testing.B) {
	for _, n := range []int{10, 5000} {
		s := manyHosts(b, n)
		p := New(s)
		endpoint := s.Edit(func(e *model.Editor) { e.SetService(newService("s1", "10.244.1.6")) })
		route := s.Edit(func(e *model.Editor) { e.SetIngress(newIngress(b, "s1", "s1.example.com Exact / s1")) })
		for name, next := range map[string]*model.Snapshot{"endpoint": endpoint, "route": route} {
			b.Run(fmt.Sprintf("%s/%d", name, n), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					p.Next(next)
				}
			})
		}
	}
}

func TestARequestThatCouldTakeTooLongToMatchIsRejected(t *testing.T) {
	slow := "(" + strings.Repeat("[ab]{0,400}", 10) + "!)?" // about 8,000 steps
	expression := func(path string) *model.Ingress {
		return annotate(newIngress(t, "a", "x Prefix "+path+" web", "x Prefix / rest"), "use-regex", "true")
	}
	snippet := func(key, text string) *model.Ingress {
		return annotate(newIngress(t, "a", "x Prefix / web"), key, fmt.Sprintf(text, slow))
	}
	long := strings.Repeat("c", 1500)

	for name, c := range map[string]struct {
		ing  *model.Ingress
		want string // for a short path, a long one, a very long one, and a long one with several readings
	}{
		"an expression":   {expression("/" + slow), "web web 414 414"},
		"another prefix":  {expression("/other/" + slow), "rest rest rest rest"},
		"an ordinary one": {expression("/(.*)"), "web web web web"},
		"a condition":     {snippet("configuration-snippet", `if ($uri ~ "z%s") { return 404; }`), "web web 500 500"},
		"a location":      {snippet("server-snippet", `location ~ "z%s" { return 404; }`), "web web 500 500"},
	} {
		paths := []string{"/c", "/" + long, "/" + strings.Repeat(long, 10), "/" + long + ";x//y"}
		if got := answers(t, New(snapshot(c.ing)), strings.Join(paths, " ")); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestALongHeaderIsNotMatchedAgainstALargeExpression(t *testing.T) {
	canary := newIngress(t, "canary", "x Prefix / next")
	canary.Canary = &model.Canary{Header: "X-New", HeaderPattern: strings.Repeat("[ab]{0,400}", 10) + "!"}
	p := New(snapshot(newIngress(t, "a", "x Prefix / web"), canary))

	for length, want := range map[int]bool{100: false, 30_000: true} {
		header := func(string) string { return strings.Repeat("c", length) }
		req := table.Request{Port: IngressPort(false), Host: "x", Path: table.Path{Normalized: "/"}}
		if got := p.Lookup(req, header).Rule.IsTooCostly(); got != want {
			t.Errorf("rejecting a header of %d bytes is %t", length, got)
		}
	}
}

func TestComparingVeryManyMatchingExpressionsIsGivenUp(t *testing.T) {
	var paths []string
	for n := range 8000 {
		paths = append(paths, fmt.Sprintf("x Prefix /(q%d)? web", n))
	}
	p := New(snapshot(annotate(newIngress(t, "a", paths...), "use-regex", "true"),
		annotate(newIngress(t, "b", "x Prefix / web"), "limit-rps", "1")))
	if got := answer(t, p, "x/"); got != "414" {
		t.Errorf("got %s", got)
	}
}
