package dashboard_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/dashboard"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/flows"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/sys/controlsocket"
)

// site is a cluster with imitated flows. Its tests run in synctest.
type site struct {
	t        *testing.T
	snapshot *model.Snapshot
	pods     []model.Pod
	source   *snapshots // of the page
	findings []check.Entry
	calls    []*check.Call
	flows    []flows.Flow
	begun    []flows.Flow // for a watch
	allowed  bool         // by the policies as they are now
	reports  observed.Reports
	silent   []string // nodes
	err      error
	page     http.Handler
}

// withSite runs a test with the Deployments web and api, their Services, and two pods of the Deployment cart.
func withSite(t *testing.T, test func(*site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, snapshot: model.EmptySnapshot().Edit(func(e *model.Editor) {
			e.SetNode(&model.Node{Name: "node1", Ready: true, Addrs: []netip.Addr{netip.MustParseAddr("172.30.0.11")},
				PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}})
		})}
		s.pod("cart-a", "Deployment cart", "10.1.0.1")
		s.pod("cart-b", "Deployment cart", "10.1.0.2")
		s.service(name("web"), "10.1.0.3")
		s.service(name("api"), "10.1.0.4")
		test(s)
	})
}

func (s *site) pod(name, owner, addr string) {
	s.pods = append(s.pods, model.Pod{Namespace: "default", Name: name, Owner: owner, Addr: netip.MustParseAddr(addr)})
}

// service adds a Service with port 80, and with a pod unless addr is empty.
func (s *site) service(n model.ServiceName, addr string, edits ...func(*model.Service)) {
	svc := &model.Service{Name: n, Ports: []model.Port{{Protocol: model.TCP, Port: 80}}}
	if addr != "" {
		s.pod(n.Name+"-a", "Deployment "+n.Name, addr)
		svc.Slices = []*model.BackendSlice{{Backends: []model.Backend{
			backend(addr+":8080", "default/"+n.Name+"-a", true, false)}}}
	}
	for _, edit := range edits {
		edit(svc)
	}
	s.snapshot = s.snapshot.Edit(func(e *model.Editor) { e.SetService(svc) })
}

func (s *site) broken(code model.Code, kind, name, field string) {
	f := finding(check.Broken, kind, name, string(code))
	f.Code, f.Field = code, field
	s.findings = append(s.findings, f)
}

func flow(client, service string, port uint16) flows.Flow {
	return flows.Flow{Protocol: "tcp", Client: netip.AddrPortFrom(netip.MustParseAddr(client), 40000), Service: service,
		Kind: "ClusterIP", Frontend: netip.AddrPortFrom(netip.MustParseAddr("10.96.0.1"), port), State: "established"}
}

func (s *site) handler() http.Handler {
	if s.page == nil {
		c := config(s.snapshot, nil)
		s.source = c.Source.(*snapshots)
		c.Check = func(context.Context) (check.Report, error) {
			return check.Report{Findings: s.findings, Calls: s.calls}, nil
		}
		c.Pods = func(context.Context) ([]model.Pod, error) { return s.pods, nil }
		c.Explain = func(context.Context, explain.Query) (explain.Result, error) {
			return explain.Result{Verdict: map[bool]explain.Verdict{true: explain.Delivered,
				false: explain.Dropped}[s.allowed]}, nil
		}
		c.Flows = func(ctx context.Context, q controlsocket.Query, w io.Writer) error {
			all := s.flows
			if q.Watch {
				all = s.begun
				defer func() { <-ctx.Done() }()
			}
			for _, f := range all {
				line, _ := json.Marshal(f)
				fmt.Fprintf(w, "%s", line[:9]) // a writer may get parts of lines
				fmt.Fprintf(w, "%s\n", line[9:])
			}
			return s.err
		}
		c.Observe = func(context.Context) (observed.Reports, error) { return s.reports, nil }
		c.SilentNodes = func() []string { return s.silent }
		s.page = dashboard.Handler(c)
	}
	return s.page
}

// look returns the state after the next list of connections.
func (s *site) look(query string) dashboard.State {
	synctest.Sleep(5 * time.Second)
	state := ask[dashboard.State](s.t, s.handler(), "/state?"+query)
	if !strings.Contains(query, "text=") && !strings.Contains(query, "focus=") { // those narrow only the map
		s.expectAgreement(state)
	}
	return state
}

func (s *site) expect(query string, want ...string) dashboard.Map {
	s.t.Helper()
	m := s.look(query).Map
	var got []string
	for _, e := range m.Edges {
		got = append(got, strings.ReplaceAll(fmt.Sprintf("%s > %s %s", e.From, e.To, e.Outcome), "default/", ""))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		s.t.Error(diff)
	}
	return m
}

func TestTheMapJoinsWorkloadsAndNotPods(t *testing.T) {
	withSite(t, func(s *site) {
		s.pod("report-29000001-a", "Job report-29000001", "10.1.0.5")
		s.pod("report-29000002-a", "Job report-29000002", "10.1.0.6")
		s.pod("debug", "", "10.1.0.7")
		for _, client := range []string{"10.1.0.2", "10.1.0.1", "10.1.0.5", "10.1.0.6", "10.1.0.7", "10.1.0.99",
			"172.30.0.11", "192.0.2.1", "192.0.2.2"} {
			s.flows = append(s.flows, flow(client, "default/web", 80))
		}
		s.flows = append(s.flows, flow("10.1.0.3", "default/api", 80), flow("10.1.0.3", "default/web", 80))
		m := s.expect("", "CronJob report > Service web passes", "Deployment cart > Service web passes",
			"Pod debug > Service web passes", "Service web > Service api passes", "nodes > Service web passes",
			"other pods > Service web passes", "outside > Service web passes")
		want := dashboard.Query{From: "pod/default/cart-a", To: "web.default:80", Namespace: "default"}
		if e := m.Edges[1]; m.EdgeSource != dashboard.MapFromFlows || !e.Observed || e.Connections != 2 || e.Query != want {
			s.t.Errorf("%s: %+v", m.EdgeSource, e)
		}
	})
}

func TestAConnectionOutlivesItsPodAndIsForgottenLater(t *testing.T) {
	withSite(t, func(s *site) {
		const edge = "Deployment cart > Service web passes"
		s.flows = []flows.Flow{flow("10.1.0.1", "default/web", 80)}
		s.expect("", edge)
		s.pods = s.pods[1:]
		s.expect("", edge)
		if from := s.expect("", edge).Edges[0].Query.From; from != "pod/default/cart-b" {
			s.t.Errorf("a click asks from %s", from)
		}
		s.flows = nil
		synctest.Sleep(9 * time.Minute)
		s.expect("", edge)
		synctest.Sleep(time.Minute)
		s.expect("")
	})
}

func TestAPodIsUnknownOnlyUntilTheAPIHasItsAddress(t *testing.T) {
	withSite(t, func(s *site) {
		s.flows = []flows.Flow{flow("10.1.0.9", "default/web", 80)}
		s.expect("", "other pods > Service web passes")
		s.pod("cart-c", "Deployment cart", "10.1.0.9")
		s.expect("", "Deployment cart > Service web passes")
	})
}

func TestOnlyAWatchSeesARefusedConnection(t *testing.T) {
	withSite(t, func(s *site) {
		s.broken(model.PortClosed, "Service", "web", "spec.ports[0].targetPort")
		s.begun = []flows.Flow{flow("10.1.0.1", "default/web", 80)}
		s.begun[0].Event, s.begun[0].State = "new", "syn sent"
		s.expect("")
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
		defer cancel()
		s.handler().ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/events", nil))
		s.expect("", "Deployment cart > Service web fails")
	})
}

// unanswered adds a connection of cart-b to web that gets no answer.
func (s *site) unanswered() {
	f := flow("10.1.0.2", "default/web", 80)
	f.Client = netip.AddrPortFrom(f.Client.Addr(), uint16(40000+len(s.flows)))
	f.State = "syn sent"
	s.flows = append(s.flows, f)
}

func TestUnansweredConnectionsFailWhileNewOnesCome(t *testing.T) {
	withSite(t, func(s *site) {
		s.allowed = true
		s.flows = []flows.Flow{flow("10.1.0.1", "default/web", 80)}
		for range 3 {
			s.unanswered()
			s.expect("", "Deployment cart > Service web passes")
		}

		m := s.expect("", "Deployment cart > Service web fails")
		if from := m.Edges[0].Query.From; from != "pod/default/cart-b" {
			s.t.Errorf("a click asks from %s, which gets answers", from)
		}

		// Conntrack still lists the three.
		synctest.Sleep(20 * time.Second)
		s.expect("", "Deployment cart > Service web fails")
		s.expect("", "Deployment cart > Service web passes")
	})
}

func denial(from, to string) flows.Flow {
	return flows.Flow{Protocol: "tcp", Client: netip.MustParseAddrPort(from + ":0"), State: flows.Denied,
		Backend: netip.MustParseAddrPort(to), Packets: 3, TTLSeconds: 299}
}

func TestADenialIsAWarningAtOnceAndAFailureWhileItsPacketsGrow(t *testing.T) {
	withSite(t, func(s *site) {
		s.flows = []flows.Flow{denial("10.1.0.1", "10.1.0.4:8080"), denial("10.1.0.1", "192.0.2.1:443"),
			flow("10.1.0.1", "default/api", 80)}
		m := s.expect("", "Deployment cart > Service api doubtful", "Deployment cart > outside doubtful")
		if a, b := m.Edges[0].Query.To, m.Edges[1].Query.To; a != "api.default:80" || b != "192.0.2.1:443" {
			s.t.Errorf("clicks ask for %s and %s", a, b)
		}

		synctest.Sleep(5 * time.Second)
		s.flows[1].Packets += 2
		s.expect("", "Deployment cart > Service api doubtful", "Deployment cart > outside fails")

		synctest.Sleep(time.Minute)
		s.flows[1].Packets += 3
		s.expect("", "Deployment cart > Service api passes", "Deployment cart > outside fails")
	})
}

func TestACuredConnectionOfTheProxyPassesAtOnce(t *testing.T) {
	withSite(t, func(s *site) {
		s.flows = []flows.Flow{denial("10.1.0.0", "10.1.0.4:8080")}
		s.expect("", "Ingress proxy > Service api doubtful")
		synctest.Sleep(5 * time.Second)
		s.flows[0].Packets += 2
		s.expect("", "Ingress proxy > Service api fails")
		s.expect("", "Ingress proxy > Service api fails")
		s.allowed = true
		s.expect("", "Ingress proxy > Service api passes")
		s.flows[0].Packets++
		s.expect("", "Ingress proxy > Service api doubtful")
	})
}

func TestAFindingColorsOnlyTheConnectionsThatItConcerns(t *testing.T) {
	withSite(t, func(s *site) {
		s.service(name("two"), "10.1.0.5", func(svc *model.Service) {
			svc.Ports = append(svc.Ports, model.Port{Name: "metrics", Protocol: model.TCP, Port: 9090})
		})
		s.broken(model.NoEndpoints, "Service", "two", "spec.ports[1].targetPort")
		s.service(name("pending"), "10.1.0.6", func(svc *model.Service) { svc.Type = model.TypeLoadBalancer })
		s.broken(model.AddressMissing, "Service", "pending", "spec.type")
		s.flows = []flows.Flow{flow("10.1.0.1", "default/two", 80), flow("10.1.0.3", "default/two", 9090),
			flow("10.1.0.1", "default/pending", 80)}
		s.expect("", "Deployment cart > Service pending passes", "Deployment cart > Service two passes",
			"Service web > Service two fails", "outside > Service pending fails")
	})
}

func TestWithoutFlowsTheMapHasTheWaysFromOutsideAndSaysWhy(t *testing.T) {
	withSite(t, func(s *site) {
		path := func(service string) model.IngressPath {
			return model.IngressPath{Path: "/" + service, Backend: model.IngressBackend{Service: service, Port: 80}}
		}
		s.snapshot = s.snapshot.Edit(func(e *model.Editor) {
			e.SetIngress(&model.Ingress{Name: name("shop"),
				Rules: []model.IngressRule{{Host: "shop.example", Paths: []model.IngressPath{path("web"), path("gone")}}}})
			e.SetIngress(&model.Ingress{Name: name("unserved"),
				Rules: []model.IngressRule{{Host: "api.example", Paths: []model.IngressPath{path("api")}}}})
		})
		s.broken(model.BackendMissing, "Ingress", "shop", "")
		s.broken(model.ClassUnserved, "Ingress", "unserved", "")
		s.err = errors.New("no right to exec")
		m := s.expect("", "Ingress shop > Service gone fails", "Ingress shop > Service web passes",
			"Ingress unserved > Service api passes", "outside > Ingress shop passes", "outside > Ingress unserved fails")
		if m.EdgeSource != dashboard.MapFromObjects || m.IncompleteReason != "no right to exec" ||
			m.Edges[0].Query.To != "http://shop.example/gone" {
			s.t.Errorf("%+v, %+v", m, m.Edges[0])
		}
	})
}

func TestANamespaceIsShownWithItsNeighborsAndDNSOnlyOnRequest(t *testing.T) {
	withSite(t, func(s *site) {
		s.service(model.ServiceName{Namespace: "data", Name: "db"}, "")
		s.service(model.ServiceName{Namespace: "kube-system", Name: "kube-dns"}, "",
			func(dns *model.Service) { dns.Ports[0].Port = 53 })
		s.flows = []flows.Flow{flow("10.1.0.1", "default/web", 80), flow("10.1.0.4", "data/db", 80),
			flow("10.1.0.1", "kube-system/kube-dns", 53)}
		s.expect("", "Deployment cart > Service web passes", "Service api > Service data/db passes")
		s.expect("in=data", "Service api > Service data/db passes")
		s.expect("in=kube-system", "Deployment cart > Service kube-system/kube-dns passes")
		s.expect("text=CART", "Deployment cart > Service web passes")
		if all := s.look("in=data"); all.TotalServices != 1 || len(all.Namespaces) != 3 || all.NamespaceFixed {
			s.t.Errorf("%+v", all)
		}
		if only := s.look("only=data&in=default"); only.Namespace != "data" || len(only.Namespaces) != 1 ||
			!only.NamespaceFixed {
			s.t.Errorf("%+v", only)
		}
	})
}

func TestAFloodOfConnectionsIsBoundedAndHidesNoFailure(t *testing.T) {
	withSite(t, func(s *site) {
		const services = 500
		for i := range services {
			addr := fmt.Sprintf("10.1.%d.%d", 1+i/100, i%100)
			s.service(name(fmt.Sprintf("app-%03d", i)), addr)
			for k := range dashboard.MaxLinks/services + 5 {
				s.flows = append(s.flows, flow(addr, fmt.Sprintf("default/app-%03d", (i+k+1)%services), 80))
			}
		}
		s.service(name("zebra"), "")
		s.broken(model.NoEndpoints, "Service", "zebra", "spec.selector")
		s.flows = append(s.flows, denial("10.1.0.3", "10.1.0.4:8080"))
		s.look("")
		synctest.Sleep(5 * time.Second)
		s.flows[len(s.flows)-1].Packets += 2
		m := s.look("").Map
		if len(m.Boxes) != dashboard.MaxBoxes || len(m.Edges) != dashboard.MaxEdges ||
			len(m.Boxes)+m.OmittedBoxes != 503 || len(m.Edges)+m.OmittedEdges != dashboard.MaxLinks+1 ||
			m.IncompleteReason == "" {
			s.t.Errorf("%d+%d boxes, %d+%d edges, %q", len(m.Boxes), m.OmittedBoxes, len(m.Edges),
				m.OmittedEdges, m.IncompleteReason)
		}
		if !slices.ContainsFunc(m.Boxes, func(b *dashboard.Box) bool { return b.Name == "zebra" }) ||
			!slices.ContainsFunc(m.Edges, func(e *dashboard.Edge) bool { return e.Outcome == dashboard.Fails }) {
			s.t.Error("a failure is left out")
		}
	})
}

func TestACardNeverContradictsItsFindings(t *testing.T) {
	metrics := model.Port{Name: "metrics", Protocol: model.TCP, Port: 9090}
	for _, c := range []struct {
		name            string
		code            model.Code
		edit            func(*model.Service)
		readiness       string
		broken, working bool
	}{
		{"one of two ports has no endpoint", model.NoEndpoints, func(s *model.Service) { s.Ports = append(s.Ports, metrics) },
			"endpoints only for port 80/tcp", true, false},
		{"the endpoints have another port", model.NoEndpoints, func(s *model.Service) { s.Ports[0] = metrics },
			"1 endpoint, but none for port 9090/tcp", true, false},
		{"the endpoint came after the check", model.NoEndpoints, func(*model.Service) {},
			"1 of 1 endpoints ready", false, true},
		{"nothing listens", model.PortClosed, func(*model.Service) {}, "1 of 1 endpoints ready", true, false},
		{"more endpoints than are listed", model.NoEndpoints, func(s *model.Service) {
			s.Slices[0].Backends = nil
			for i := range dashboard.MaxBackends + 1 {
				s.Slices[0].Backends = append(s.Slices[0].Backends, backend(fmt.Sprintf("10.1.2.%d:80", i), "", false, false))
			}
		}, "0 of 101 endpoints ready", true, false},
	} {
		withSite(t, func(s *site) {
			s.service(name("card"), "10.1.0.9", c.edit)
			s.broken(c.code, "Service", "card", "")
			state := s.look("text=card")
			if got := state.Services[0]; got.Readiness != c.readiness || got.Broken != c.broken ||
				got.Working != c.working || state.BrokenCount != len(got.Findings) {
				t.Errorf("%s: %+v", c.name, got)
			}
		})
	}
}

func TestRecentArrowsTurnRedWhenTheirPortOrServiceIsGone(t *testing.T) {
	withSite(t, func(s *site) {
		s.flows = []flows.Flow{flow("10.1.0.1", "default/web", 80), flow("10.1.0.1", "default/api", 80)}
		s.expect("", "Deployment cart > Service api passes", "Deployment cart > Service web passes")
		s.flows = nil
		s.service(name("web"), "10.1.0.3", func(web *model.Service) { web.Ports[0].Port = 81 })
		s.source.now = s.snapshot.Edit(func(e *model.Editor) { e.DeleteService(name("api")) })
		m := s.expect("", "Deployment cart > Service api fails", "Deployment cart > Service web fails")
		if !strings.Contains(m.Edges[0].Reason, "deleted") || !strings.Contains(m.Edges[1].Reason, "no longer has port 80") {
			s.t.Errorf("%+v", m.Edges)
		}
		s.flows = []flows.Flow{flow("10.1.0.1", "default/web", 81)}
		s.expect("", "Deployment cart > Service api fails", "Deployment cart > Service web passes")
		synctest.Sleep(110 * time.Second)
		s.expect("", "Deployment cart > Service api doubtful", "Deployment cart > Service web passes")
	})
}

func TestRemovingAServiceThatNoPodUsesAnyMoreIsNoProblem(t *testing.T) {
	for scenario, before := range map[string]func(*site){
		"the client's pod is replaced": func(s *site) { s.pods = s.pods[1:] },
		"the client stopped a minute ago": func(s *site) {
			s.flows[0].State = "time wait"
			synctest.Sleep(time.Minute)
		},
	} {
		t.Run(scenario, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.flows = []flows.Flow{flow("10.1.0.1", "default/api", 80), flow("192.0.2.1", "default/api", 80)}
				s.look("")
				before(s)
				s.look("")
				s.flows = nil
				s.source.now = s.snapshot.Edit(func(e *model.Editor) { e.DeleteService(name("api")) })
				s.expect("")
			})
		})
	}
}

func TestTheMapDrawsTheCallsOfWorkloadsWithoutAnyConnection(t *testing.T) {
	withSite(t, func(s *site) {
		call := func(service string, port uint16, verdict explain.Verdict) *check.Call {
			return &check.Call{Kind: "Deployment", Namespace: "default", Name: "cart", Service: service, Port: port,
				Pod: model.ObjectName{Namespace: "default", Name: "cart-a"}, Verdict: verdict}
		}
		s.calls = []*check.Call{call("default/web", 80, explain.Delivered), call("default/api", 81, explain.Refused),
			call("", 443, explain.Delivered)}
		s.findings = []check.Entry{{Severity: check.Doubtful, Code: model.PortMissing, Call: s.calls[1]}}
		m := s.expect("", "Deployment cart > Service api doubtful", "Deployment cart > Service web passes")
		if e := m.Edges[1]; e.Observed || e.Query.From != "pod/default/cart-a" {
			s.t.Errorf("%+v", e)
		}
	})
}

func TestTheMapLeavesOutTheCopiedPathsOfACanary(t *testing.T) {
	withSite(t, func(s *site) {
		s.service(name("api-canary"), "10.1.0.5")
		storefront := func(ingress, api string, canary *model.Canary) *model.Ingress {
			web := model.IngressBackend{Service: "web", Port: 80}
			return &model.Ingress{Name: name(ingress), Served: true, Canary: canary, DefaultBackend: &web,
				Rules: []model.IngressRule{{Host: "shop.test", Paths: []model.IngressPath{
					{Path: "/", Backend: web},
					{Path: "/api", Backend: model.IngressBackend{Service: api, Port: 80}},
				}}}}
		}
		s.snapshot = s.snapshot.Edit(func(e *model.Editor) {
			e.SetIngress(storefront("main", "api", nil))
			e.SetIngress(storefront("next", "api-canary", &model.Canary{Weight: 10, WeightTotal: 100}))
		})

		s.expect("", "Ingress main > Service api passes", "Ingress main > Service web passes",
			"Ingress next > Service api-canary passes", "outside > Ingress main passes", "outside > Ingress next passes")
	})
}
