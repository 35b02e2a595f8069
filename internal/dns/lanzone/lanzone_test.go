package lanzone

import (
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/model"
)

type change = func(*model.Editor)

func object(kind, name string, created int64) model.ObjectMeta {
	namespace, name, _ := strings.Cut(name, "/")
	return model.ObjectMeta{Ref: model.ObjectRef{Kind: kind,
		ObjectName: model.ObjectName{Namespace: namespace, Name: name}},
		Created: time.Unix(created, 0)}
}

func addrs(list string) (all []netip.Addr) {
	for text := range strings.FieldsSeq(list) {
		all = append(all, netip.MustParseAddr(text))
	}
	return all
}

func service(name string, kind model.ServiceType, at string) change {
	return func(e *model.Editor) {
		e.SetService(&model.Service{Name: object("", name, 0).Ref.ObjectName, Type: kind, LoadBalancerAddrs: addrs(at)})
	}
}

func ingress(name string, created int64, at string, hosts ...string) change {
	o := object("", name, created)
	i := &model.Ingress{Name: o.Ref.ObjectName, Created: o.Created, Served: !strings.HasSuffix(name, "/foreign"),
		Addrs: addrs(at)}
	for _, host := range hosts {
		i.Rules = append(i.Rules, model.IngressRule{Host: host})
	}
	return func(e *model.Editor) { e.SetIngress(i) }
}

// gateway has one listener.
func gateway(name string, created int64, at, hostname string, valid bool) change {
	g := &model.Gateway{ObjectMeta: object(model.KindGateway, name, created), Served: true}
	g.Listeners = []*model.Listener{{Ref: model.ListenerRef{Owner: g.Ref}, Hostname: hostname, Valid: valid}}
	return func(e *model.Editor) {
		api := e.GatewayAPI()
		api.Gateways = api.Gateways.Set(g.Ref.ObjectName, g)
		api.ReportedStatuses = api.ReportedStatuses.Set(g.Ref, &model.ReportedStatus{Addresses: strings.Fields(at)})
	}
}

func route(name string, created int64, hostname string, accepted bool, gateways ...string) change {
	r := &model.Route{ObjectMeta: object(model.KindHTTPRoute, name, created), Hostnames: []string{hostname}}
	for _, name := range gateways {
		g := object(model.KindGateway, name, 0).Ref
		r.Parents = append(r.Parents, model.RouteParent{Gateway: g.ObjectName, Served: true,
			Conditions:  model.Conditions{{Type: model.Accepted, True: accepted}},
			Attachments: []model.Attachment{{Listener: model.ListenerRef{Owner: g}}}})
	}
	return func(e *model.Editor) { e.GatewayAPI().Routes = e.GatewayAPI().Routes.Set(r.Ref, r) }
}

func empty(t testing.TB, inherited map[string]string) *Zone {
	z, err := New("home.arpa", inherited)
	if err != nil {
		t.Fatal(err)
	}
	return z
}

// after makes the changes in one revision.
func after(z *Zone, changes ...change) *Zone {
	return z.Next(z.snapshot.Edit(func(e *model.Editor) {
		for _, c := range changes {
			c(e)
		}
	}))
}

// ask takes "NAME" or "NAME TYPE", and returns the first value of each record, or else the kind of the answer.
func ask(t testing.TB, z *Zone, query string) string {
	name, kind, _ := strings.Cut(query, " ")
	q, wire := directive.Query{Name: new(dns.Name), Type: max(mdns.StringToType[kind], mdns.TypeA)}, make([]byte, 256)
	if _, err := mdns.PackDomainName(mdns.Fqdn(name), wire, 0, nil, false); err != nil {
		t.Fatal(err)
	}
	q.Name.Parse(wire)
	reply := z.Answer(q)
	if negative := len(reply.Answer) == 0 && reply.Rcode != mdns.RcodeRefused; negative != (len(reply.Ns) == 1) {
		t.Errorf("%s: the authority section is %v", query, reply.Ns)
	}
	if len(reply.Answer) == 0 {
		return strings.Replace(mdns.RcodeToString[reply.Rcode], "NOERROR", "NODATA", 1)
	}
	var values []string
	for _, rr := range reply.Answer {
		values = append(values, mdns.Field(rr, 1))
	}
	return strings.Join(values, " ")
}

func TestAnswers(t *testing.T) {
	z := after(empty(t, nil),
		service("shop/db", model.TypeLoadBalancer, "192.0.2.1 2001:db8::1"),
		service("shop/pending", model.TypeLoadBalancer, ""),
		service("shop/inner", model.TypeClusterIP, ""),
		ingress("shop/web", 1, "192.0.2.2", "www.home.arpa", "*.apps.home.arpa", "www.example.com", ""),
		ingress("shop/class", 1, "192.0.2.3", "own.apps.home.arpa", "a.deep.apps.home.arpa"),
		ingress("shop/foreign", 1, "192.0.2.4", "foreign.home.arpa"),
		gateway("edge/any", 1, "192.0.2.5 lb.example.com", "", true),
		gateway("edge/many", 1, "192.0.2.6", "*.many.home.arpa", true),
		gateway("edge/one", 1, "192.0.2.7", "one.narrow.home.arpa", true),
		gateway("edge/invalid", 1, "192.0.2.8", "invalid.home.arpa", false),
		route("blog/both", 2, "both.many.home.arpa", true, "edge/any", "edge/many"),
		route("blog/wide", 2, "*.narrow.home.arpa", true, "edge/one"),
		route("blog/refused", 2, "refused.home.arpa", false, "edge/any"))
	for query, want := range map[string]string{
		"db.shop.home.arpa":                 "192.0.2.1",
		"DB.Shop.HOME.arpa AAAA":            "2001:db8::1",
		"db.shop.home.arpa ANY":             "192.0.2.1 2001:db8::1",
		"db.shop.home.arpa HTTPS":           "NODATA",
		"x.db.shop.home.arpa":               "NXDOMAIN",
		"pending.shop.home.arpa":            "NODATA",
		"inner.shop.home.arpa":              "NXDOMAIN",
		"shop.home.arpa":                    "NODATA",
		"sho.home.arpa":                     "NXDOMAIN",
		"home.arpa":                         "NODATA",
		"home.arpa SOA":                     "home.arpa.",
		"www.home.arpa":                     "192.0.2.2",
		"www.home.arpa AAAA":                "NODATA",
		"apps.home.arpa":                    "NODATA",
		"x.apps.home.arpa":                  "192.0.2.2",
		"x.y.apps.home.arpa":                "NXDOMAIN",
		"own.apps.home.arpa":                "192.0.2.3",
		"deep.apps.home.arpa":               "192.0.2.2",
		"foreign.home.arpa":                 "NXDOMAIN",
		"x.y.many.home.arpa":                "192.0.2.6",
		"both.many.home.arpa":               "192.0.2.5 192.0.2.6",
		"one.narrow.home.arpa":              "192.0.2.7",
		"two.narrow.home.arpa":              "NXDOMAIN",
		"invalid.home.arpa":                 "NXDOMAIN",
		"refused.home.arpa":                 "NXDOMAIN",
		"www.example.com":                   "REFUSED",
		"myhome.arpa":                       "REFUSED",
		`www\.home.arpa`:                    "REFUSED",
		"arpa":                              "REFUSED",
		". NS":                              "REFUSED",
		"db.shop.svc.cluster.local":         "REFUSED",
		"1.2.0.192.in-addr.arpa PTR":        "REFUSED",
		"db.shop.home.arpa.example.com SOA": "REFUSED",
	} {
		if got := ask(t, z, query); got != want {
			t.Errorf("%s: got %s, want %s", query, got, want)
		}
	}
}

func TestANamespaceKeepsItsNameAsLongAsItAsksForIt(t *testing.T) {
	const name = "web.shop.home.arpa"
	z := empty(t, nil)
	for _, step := range []struct {
		what    string
		changes []change
		want    string
	}{
		{"the oldest of two comes first",
			[]change{ingress("a/i", 6, "192.0.2.1", name), ingress("b/i", 5, "192.0.2.2", name)}, "192.0.2.2"},
		{"an older Gateway gets the name", []change{gateway("c/g", 1, "192.0.2.3", name, true)}, "192.0.2.2"},
		{"an older route gets it", []change{route("d/r", 2, name, true, "c/g")}, "192.0.2.2"},
		{"the owner loses its address", []change{ingress("b/i", 5, "", name)}, "NODATA"},
		{"the owner has a second object", []change{gateway("b/g", 9, "192.0.2.4", name, true)}, "192.0.2.4"},
		{"the first one has an address again", []change{ingress("b/i", 5, "192.0.2.2", name)}, "192.0.2.2"},
		{"the owner gives it up", []change{ingress("b/i", 5, ""), gateway("b/g", 9, "", "", true)}, "192.0.2.3"},
		{"it is the name of a Service", []change{service("shop/web", model.TypeLoadBalancer, "192.0.2.5")}, "192.0.2.5"},
		{"nobody asks for it", []change{service("shop/web", model.TypeClusterIP, ""), ingress("a/i", 6, ""),
			gateway("c/g", 1, "", "", true), route("d/r", 2, name, false, "c/g")}, "NXDOMAIN"},
	} {
		z = after(z, step.changes...)
		if got := ask(t, z, name); got != step.want {
			t.Errorf("%s: got %s, want %s", step.what, got, step.want)
		}
		restarted := empty(t, z.ContestedOwners()).Next(z.snapshot)
		if got := ask(t, restarted, name); got != step.want || !maps.Equal(restarted.ContestedOwners(), z.ContestedOwners()) {
			t.Errorf("%s, after a restart: got %s and %v, want %s", step.what, got, restarted.ContestedOwners(), step.want)
		}
	}
	if z.names.Len()+z.contestedOwners.Len() > 0 {
		t.Errorf("%d names and %d owners are left", z.names.Len(), z.contestedOwners.Len())
	}
}

func withServices(t testing.TB, n int) *Zone {
	var all []change
	for i := range n {
		all = append(all, service(fmt.Sprint("shop/s", i), model.TypeLoadBalancer, "192.0.2.1"))
	}
	return after(empty(t, nil), all...)
}

func BenchmarkChangeAndQuery(b *testing.B) {
	for _, n := range []int{100, 10000} {
		z := withServices(b, n)
		b.Run(fmt.Sprint("change/", n), func(b *testing.B) {
			for b.Loop() {
				after(z, service("shop/new", model.TypeLoadBalancer, "192.0.2.2"))
			}
		})
		b.Run(fmt.Sprint("query/", n), func(b *testing.B) {
			for b.Loop() {
				ask(b, z, "s50.shop.home.arpa")
			}
		})
	}
}

func TestTheLANGetsNoAddressOfAnInternalGateway(t *testing.T) {
	front := &model.Service{Name: model.GatewayService(model.ObjectName{Namespace: "a", Name: "in"}), GatewayUID: "in",
		Type: model.TypeClusterIP}
	z := after(empty(t, nil), gateway("a/in", 1, "10.96.0.9", "", true), gateway("a/out", 1, "192.0.2.5", "", true),
		route("a/r", 2, "api.home.arpa", true, "a/in", "a/out"), func(e *model.Editor) { e.SetService(front) })
	if got := ask(t, z, "api.home.arpa"); got != "192.0.2.5" {
		t.Errorf("got %s, want only the address of the other Gateway", got)
	}
}

func TestAWildcardStandsForNoOutsideName(t *testing.T) {
	z := after(empty(t, nil), gateway("edge/all", 1, "192.0.2.6", "*.home.arpa", true),
		gateway("edge/dev", 1, "192.0.2.7", "*.dev.home.arpa", true))
	for query, want := range map[string]string{
		"www.example.com.home.arpa":               "NXDOMAIN",
		"WWW.Example.COM.home.arpa":               "NXDOMAIN",
		"example.co.uk.home.arpa":                 "NXDOMAIN",
		"printer.lan.home.arpa":                   "NXDOMAIN",
		"web.default.svc.cluster.local.home.arpa": "NXDOMAIN",
		"example.com.dev.home.arpa":               "NXDOMAIN",
		"web.home.arpa":                           "192.0.2.6",
		"app.home.arpa":                           "192.0.2.6",
		"v2.api.home.arpa":                        "192.0.2.6",
		"web.dev.home.arpa":                       "192.0.2.7",
	} {
		if got := ask(t, z, query); got != want {
			t.Errorf("%s: got %s, want %s", query, got, want)
		}
	}
}

func TestSearchDomainsThatCaptureOutsideNames(t *testing.T) {
	for _, c := range []struct {
		zone, searchDomain string
		want               bool
	}{
		{"home.arpa", "home.arpa", true},
		{"home.arpa", "Home.Arpa.", true},
		{"home.arpa", "apps.home.arpa", true},
		{"dev.home.arpa", "home.arpa", true},
		{"k8s.home.arpa", "home.arpa", false},
		{"home.arpa", "myhome.arpa", false},
		{"home.arpa", "example.com", false},
		{"", "home.arpa", false},
	} {
		if got := CapturesOutsideNames(c.zone, c.searchDomain); got != c.want {
			t.Errorf("zone %q, search domain %s: got %t", c.zone, c.searchDomain, got)
		}
	}
}
