package server

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/test/kit/dnstest"
)

// withServices adds Services, given as NAMESPACE/NAME, to a snapshot.
func withServices(s *model.Snapshot, names ...string) *model.Snapshot {
	return s.Edit(func(e *model.Editor) {
		for i, text := range names {
			namespace, name, _ := strings.Cut(text, "/")
			e.SetNamespace(namespace, true)
			e.SetService(&model.Service{
				Name:       model.ServiceName{Namespace: namespace, Name: name},
				ClusterIPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 97, byte(i >> 8), byte(i)})},
			})
		}
	})
}

func shopWorld() *model.Snapshot {
	s := withServices(world(), "shop/productcatalogservice", "shop/boutique-cartservice", "dev/go-api", "other/db",
		"default/nas-api", "default/api-v2", "redis/redis")
	return s.Edit(func(e *model.Editor) {
		e.SetService(&model.Service{Name: model.ServiceName{Namespace: "default", Name: "unready"}, Headless: true})
	})
}

// outsideNames stands for the internet and a node's search domain in a Corefile. It needs no sockets, so that tests can
// use a fake clock.
const outsideNames = `template IN A . {; match ^(go.dev|(api.)?example.com|nas.(default.)?corp).$; ` +
	`answer "{{ .Name }} A 192.0.2.1"; fallthrough; }; ` +
	`template ANY ANY broken {; rcode SERVFAIL; }; ` +
	`template ANY ANY . {; match ^([^.]+|.*[.](corp|com|dev|shop|default|other|redis|nowhere|unready)).$; ` +
	`rcode NXDOMAIN; fallthrough; }`

// pod imitates the resolver of a pod.
type pod struct {
	t      *testing.T
	server *Server
	addr   netip.Addr
	search []string
	// sees reports whether a query goes to server. Otherwise it goes to replica.
	sees    func(name string) bool
	replica *Server
}

// newPod returns a pod in a namespace of shopWorld. directives are added to the Corefile.
func newPod(t *testing.T, namespace, directives string) *pod {
	t.Helper()
	newServer := func() *Server {
		s, err := New(Config{Table: testTable(t, shopWorld()), Addrs: testZone.NameserverAddrs, Log: discard})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.forwarder.Close)
		applyCorefile(t, s, ". {; kubernetes cluster.local; "+directives+"; "+outsideNames+"; }")
		return s
	}

	return &pod{
		t: t, server: newServer(), replica: newServer(), addr: netip.MustParseAddr("10.244.9.9"),
		search: []string{namespace + ".svc.cluster.local.", "svc.cluster.local.", "cluster.local.", "corp."},
		sees:   func(string) bool { return true },
	}
}

// query sends one query, and reports whether it gets an answer.
func (p *pod) query(name string, qtype uint16) bool {
	server := p.server
	if !p.sees(name) {
		server = p.replica
	}
	r := responder{server: server, counters: new(socketCounters), client: p.addr, receivedAt: time.Now()}
	return replyHasAnswers(r.respond(nil, pack(p.t, dnstest.Question(name, qtype)), maxUDPSize))
}

// lookUp searches for a name as glibc does with ndots:5, and reports whether it resolves.
func (p *pod) lookUp(name string) bool {
	candidates := []string{name}
	if !strings.HasSuffix(name, ".") {
		candidates = nil
		for _, domain := range append(slices.Clone(p.search), "") {
			candidates = append(candidates, name+"."+domain)
		}
	}

	for _, candidate := range candidates {
		hasIPv4 := p.query(candidate, mdns.TypeA)
		hasIPv6 := p.query(candidate, mdns.TypeAAAA)
		if hasIPv4 || hasIPv6 {
			return true
		}
	}
	return false
}

// keepLookingUp looks up each name five times, two seconds apart.
func (p *pod) keepLookingUp(names ...string) {
	for range 5 {
		for _, name := range names {
			p.lookUp(name)
		}
		synctest.Sleep(2 * time.Second)
	}
}

// wantFailures compares the server's failed names with lines of the form "SERVICE xCOUNT SIMILAR".
func (p *pod) wantFailures(want ...string) {
	p.t.Helper()
	names, _ := p.server.FailedNames()

	var got []string
	for _, n := range names {
		line := fmt.Sprintf("%s x%d", n.Service, n.Count)
		if n.Similar.Name != "" {
			line += " " + n.Similar.String()
		}
		got = append(got, line)
	}
	if !slices.Equal(got, want) {
		p.t.Errorf("failed names: got %q, want %q", got, want)
	}
}

func onlyClusterNames(name string) bool { return strings.HasSuffix(name, ".cluster.local.") }

func TestLookupsOfMissingServicesAreReported(t *testing.T) {
	const catalog = "shop/productcatalog x5 shop/productcatalogservice"
	for _, c := range []struct{ namespace, name, want string }{
		{"shop", "productcatalog", catalog},
		{"shop", "ProductCatalog.shop", catalog},
		{"default", "productcatalog.shop", catalog},
		{"default", "productcatalog.shop.svc", catalog},
		{"default", "productcatalog.shop.svc.cluster.local", catalog},
		{"shop", "boutique-cart", "shop/boutique-cart x5 shop/boutique-cartservice"},
		{"default", "wbe.default.svc.cluster.local.", "default/wbe x5 default/web"},
		{"default", "db", "default/db x5 other/db"},
		{"default", "jaeger", "default/jaeger x5"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPod(t, c.namespace, "")
				p.keepLookingUp(c.name)
				p.wantFailures(c.want)
			})
		})
	}
}

func TestNamesThatResolveAreNoFailures(t *testing.T) {
	for _, c := range []struct{ namespace, name, directives string }{
		{"default", "web", ""},
		{"dev", "web.default", ""},
		{"dev", "web.default.svc.cluster.local", ""},
		{"default", "example.com", ""},
		{"default", "go.dev", ""},
		{"dev", "go.dev", ""},
		{"default", "nas", ""},
		{"other", "nas.default", ""},
		{"default", "wbe", "rewrite name exact wbe.corp web.default.svc.cluster.local"},
		{"default", "wbe", "rewrite name exact wbe.default.svc.cluster.local web.default.svc.cluster.local"},
		{"default", "wbe", `template IN A svc.cluster.local {; match ^wbe\.; answer "{{ .Name }} A 192.0.2.9"; ` +
			"fallthrough; }"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPod(t, c.namespace, c.directives)
				if !p.lookUp(c.name) {
					t.Fatal("the name does not resolve")
				}
				p.wantFailures()

				p.keepLookingUp(c.name)
				p.wantFailures()
			})
		})
	}
}

func TestOtherFailuresAreNoMissingServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPod(t, "default", "")
		p.keepLookingUp("unready", "db-0.unready", "redis-0.redis", "nothere.example.com", "web.nowhere")
		for range 5 {
			p.query("web.default.svc.cluster.local.", mdns.TypeAAAA)
			p.query("_grpc._tcp.web.default.svc.cluster.local.", mdns.TypeSRV)
			p.query("wbe.default.svc.cluster.local.", mdns.TypeTXT)
		}

		// The name may exist in the search domain whose server is down.
		p.search = append(p.search, "broken.")
		p.keepLookingUp("printer")
		p.wantFailures()
	})
}

func TestASeparateSearchForIPv6ProvesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPod(t, "default", "")
		p.lookUp("nas")
		p.query("nas.", mdns.TypeAAAA)
		p.wantFailures()
	})
}

func TestASearchForIPv6BeforeOneForIPv4ProvesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPod(t, "default", "")
		p.query("nas.default.svc.cluster.local.", mdns.TypeAAAA)
		p.query("nas.", mdns.TypeAAAA)
		p.lookUp("nas")
		p.wantFailures()
	})
}

func TestOnlyHostnamesAreRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPod(t, "default", "")
		p.keepLookingUp("run`this`", "my_db")
		p.wantFailures("default/my_db x5")
	})
}

func TestAnUnrelatedSuccessDoesNotHideAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPod(t, "default", "")
		p.keepLookingUp("api", "api.example.com")
		p.wantFailures("default/api x5 default/api-v2")
	})
}

func TestAReplicaThatSeesNoEndOfASearchNeedsASimilarService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPod(t, "shop", "")
		p.sees = onlyClusterNames
		p.search = append(p.search, "other.svc.cluster.local.")

		for range 3 {
			p.lookUp("productcatalog")
		}
		p.wantFailures() // an upstream may still answer

		p.keepLookingUp("productcatalog", "go.dev", "nas", "db")
		p.wantFailures("shop/productcatalog x8 shop/productcatalogservice")
	})
}

func TestAReplicaRemembersOneSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPod(t, "default", "")
		p.sees = onlyClusterNames
		p.lookUp("nas")
		synctest.Sleep(time.Minute)
		p.wantFailures() // one lookup is too little, although default/nas-api is similar

		p.query("nas.default.svc.cluster.local.", mdns.TypeA)
		p.sees = func(string) bool { return true }
		p.query("nas.corp.", mdns.TypeA)

		p.sees = onlyClusterNames
		for range 20 {
			p.keepLookingUp("nas")
		}
		p.wantFailures()
	})
}

func TestAFailedNameEnds(t *testing.T) {
	t.Run("after the retention", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			p := newPod(t, "default", "")
			p.keepLookingUp("jaeger")
			names, _ := p.server.FailedNames()
			want := observed.Tally{Count: 5, FirstAge: 10 * time.Second, LastAge: 2 * time.Second}
			if len(names) != 1 || names[0].Tally != want || names[0].Client != p.addr {
				t.Errorf("got %+v, want %+v from %s", names, want, p.addr)
			}

			synctest.Sleep(observed.Retention)
			p.lookUp("jaeger")
			p.wantFailures("default/jaeger x1")

			synctest.Sleep(observed.Retention)
			p.wantFailures()
		})
	})

	t.Run("when the Service exists", func(t *testing.T) {
		p := newPod(t, "default", "")
		p.lookUp("jaeger")
		p.wantFailures("default/jaeger x1")

		if err := p.server.cfg.Table.Publish(t.Context(), withServices(shopWorld(), "default/jaeger"), nil); err != nil {
			t.Fatal(err)
		}
		p.wantFailures()
	})

	t.Run("when a search domain gets the name", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			p := newPod(t, "default", "")
			p.lookUp("api")
			p.wantFailures("default/api x1 default/api-v2")

			p.search = append(p.search, "example.com.")
			synctest.Sleep(time.Minute)
			p.lookUp("api")
			p.wantFailures()
		})
	})
}

func TestFloodsPushOutNoFailedName(t *testing.T) {
	p := newPod(t, "default", "")
	p.lookUp("jaeger")
	if _, incomplete := p.server.FailedNames(); incomplete {
		t.Error("the report is incomplete before the flood")
	}

	flood := *p
	flood.addr = netip.MustParseAddr("10.244.9.10")
	for i := range 5000 {
		flood.query(fmt.Sprintf("name%d.default.svc.cluster.local.", i), mdns.TypeA)
	}
	neighbor := *p
	neighbor.addr = netip.MustParseAddr("10.244.9.11")
	neighbor.lookUp("loki")

	for range 5000 {
		flood.addr = flood.addr.Next()
		flood.query("name.default.svc.cluster.local.", mdns.TypeA)
	}
	endpoint := *p
	endpoint.addr = netip.MustParseAddr("10.244.1.1")
	endpoint.lookUp("zipkin")

	p.wantFailures("default/jaeger x1", "default/loki x1", "default/zipkin x1")
	if _, incomplete := p.server.FailedNames(); !incomplete {
		t.Error("the report does not say that entries were rejected")
	}
}

func TestNamesThatResolveLeaveRoomForAFailure(t *testing.T) {
	p := newPod(t, "default", `template IN A corp {; match ^host; answer "{{ .Name }} A 192.0.2.9"; fallthrough; }`)
	for i := range 100 {
		p.lookUp(fmt.Sprint("host", i))
	}
	p.lookUp("jaeger")

	p.wantFailures("default/jaeger x1")
	if _, incomplete := p.server.FailedNames(); incomplete {
		t.Error("the report is incomplete")
	}
}

func TestTheSearchForSimilarServicesIsSpreadOverReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var services []string
		for i := range 10_000 {
			services = append(services, fmt.Sprint("shop/service", i))
		}
		p := newPod(t, "shop", "")
		if err := p.server.cfg.Table.Publish(t.Context(), withServices(shopWorld(), services...), nil); err != nil {
			t.Fatal(err)
		}
		p.keepLookingUp("cart", "productcatalog")

		if names, incomplete := p.server.FailedNames(); len(names) != 2 || !incomplete {
			t.Errorf("the first report has %+v, incomplete %t; want two names, and incomplete", names, incomplete)
		}
		p.wantFailures("shop/cart x5 shop/boutique-cartservice", "shop/productcatalog x5 shop/productcatalogservice")
	})
}

func TestFailedNamesInAnExtraDomain(t *testing.T) {
	p := newPod(t, "default", "kubernetes kube")
	p.server.cfg.Table.SetOptions(dns.Options{ExtraDomains: []string{"\x04kube\x00"}})
	p.search = []string{"default.svc.kube.", "svc.kube.", "kube."}

	p.lookUp("wbe")
	p.lookUp("nothere.com")
	p.wantFailures("default/wbe x1 default/web")
}
