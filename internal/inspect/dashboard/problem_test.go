package dashboard_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/dashboard"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/flows"
	"minato/internal/model"
	"minato/internal/model/observed"
)

// expectAgreement checks that the counts of the headline, the list and the map have the same verdicts. Every test of a
// site calls it for every state.
func (s *site) expectAgreement(state dashboard.State) {
	s.t.Helper()
	var marks []dashboard.Verdict
	for _, b := range state.Map.Boxes {
		marks = append(marks, b.Verdict)
	}
	for _, e := range state.Map.Edges {
		marks = append(marks, e.Verdict)
	}

	outcomes := map[string]dashboard.Outcome{"": dashboard.Passes}
	counts := map[dashboard.Outcome]int{}
	for _, p := range state.Problems {
		outcomes[p.ID] = p.Outcome
		counts[p.Outcome]++
		if !slices.ContainsFunc(marks, func(v dashboard.Verdict) bool { return v.Outcome == p.Outcome }) {
			s.t.Errorf("the map does not show %+v", p)
		}
	}

	for _, v := range marks {
		if v.Outcome != outcomes[v.ProblemID] {
			s.t.Errorf("the list does not show %+v", v)
		}
	}
	if state.FailureCount != counts[dashboard.Fails] || state.WarningCount != counts[dashboard.Doubtful] {
		s.t.Errorf("the headline counts %d and %d, the list %v", state.FailureCount, state.WarningCount, counts)
	}
}

func (s *site) expectProblems(query string, want ...string) dashboard.State {
	s.t.Helper()
	state := s.look(query)
	var got []string
	for _, p := range state.Problems {
		got = append(got, strings.ReplaceAll(fmt.Sprintf("%s %s: %s", p.Outcome, p.Subject, p.Cause), "default/", ""))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		s.t.Fatal(diff)
	}
	return state
}

// withIngress is withSite, plus the Ingress shop for web and api, and a proxy that reports.
func withIngress(t *testing.T, test func(*site)) {
	withSite(t, func(s *site) {
		var paths []model.IngressPath
		for _, service := range []string{"web", "api"} {
			paths = append(paths, model.IngressPath{Path: "/" + service, Backend: model.IngressBackend{Service: service, Port: 80}})
		}
		s.snapshot = s.snapshot.Edit(func(e *model.Editor) {
			e.SetIngress(&model.Ingress{Name: name("shop"), Rules: []model.IngressRule{{Host: "shop.example", Paths: paths}}})
		})
		s.reports.Reports = []observed.Report{{Reporter: "node1", ServesHTTP: true, ServesDNS: true}}
		test(s)
	})
}

// request counts n requests of the Ingress shop. If service is empty, they reach no backend.
func (s *site) request(n int, service string, cause model.ResponseCause) {
	entry := observed.Requests{Route: model.ObjectRef{Kind: "Ingress", ObjectName: name("shop")}, Cause: cause}
	if service != "" {
		entry.Service, entry.Port = name(service), 80
	}

	all := &s.reports.Reports[0].Requests
	i := slices.IndexFunc(*all, func(r observed.Requests) bool { return r.Service == entry.Service && r.Cause == cause })
	if i < 0 {
		i = len(*all)
		*all = append(*all, entry)
	}
	(*all)[i].Count += uint64(n)
}

func TestWhenFailingRequestsAreAProblem(t *testing.T) {
	// Each number is the failures among the requests of five seconds. An X marks a reading that shows a problem.
	for _, c := range []struct {
		name     string
		cause    model.ResponseCause
		requests int
		failures []int
		want     string
	}{
		{"an outage", model.CauseTimeout, 10, []int{10, 10, 10, 10, 0, 0, 0, 0, 0, 0, 0}, "..XXXXXXX.."},
		{"a burst in a rollout", model.CauseReset, 100, []int{100, 100, 0, 0, 0}, "....."},
		{"two failures", model.CauseReset, 1, []int{1, 0, 0, 1, 0}, "....."},
		{"three failures", model.CauseReset, 1, []int{1, 0, 1, 0, 1, 0}, "....XX"},
		{"4 percent", model.CauseBackendError, 100, []int{4, 4, 4, 4, 4}, "....."},
		{"5 percent", model.CauseBackendError, 100, []int{5, 5, 5, 5}, "..XX"},
		{"a share near the limit does not blink", model.CauseBackendError, 100, []int{5, 5, 5, 4, 4, 6}, "..XXXX"},
		{"an outage that leaves a trickle", model.CauseBackendError, 100,
			[]int{6, 6, 6, 1, 1, 1, 1, 1, 1, 1, 1, 1}, "..XXXXXXXX.."},
		{"a few failures among many requests", model.CauseReset, 10, []int{0, 0, 0, 0, 0, 2, 0, 1, 0}, "........."},
		{"an allowlist", model.CauseDenied, 10, []int{10, 10, 10, 10}, "...."},
		{"clients that leave", model.CauseClientGone, 10, []int{10, 10, 10, 10}, "...."},
		{"a cause of a later release", "novel", 10, []int{10, 10, 10, 10}, "...."},
	} {
		withIngress(t, func(s *site) {
			s.look("")
			got := ""
			for _, n := range c.failures {
				s.request(n, "api", c.cause)
				s.request(c.requests-n, "api", "")
				got += []string{".", "X"}[len(s.look("").Problems)]
			}
			if got != c.want {
				t.Errorf("%s: got %s, want %s", c.name, got, c.want)
			}
		})
	}
}

func TestFailingRequestsMarkOnlyTheirBackend(t *testing.T) {
	withIngress(t, func(s *site) {
		s.look("")
		began := time.Now().Add(5 * time.Second)
		var state dashboard.State
		for range 3 {
			s.request(10, "web", "")
			s.request(4, "api", model.CauseTLS)
			s.request(1, "api", model.CauseReset)
			s.request(20, "", model.CauseLimited)
			state = s.look("")
		}

		var got []string
		for _, e := range state.Map.Edges {
			got = append(got, fmt.Sprintf("%s: %s, seen %t, %d %s", e.To, e.Outcome, e.Observed, e.PerMinute, e.Unit))
		}
		want := []string{
			"Service default/api: fails, seen true, 60 requests",
			"Service default/web: passes, seen true, 120 requests",
			"Ingress default/shop: passes, seen true, 420 requests",
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}

		p, diagnosis := state.Problems[0], observed.Diagnose(model.CauseTLS)
		if p.Cause != diagnosis.Cause || p.Fix != diagnosis.Fix || p.Since != began.Unix() ||
			!slices.Equal(p.Effects, []string{"15 of the last 15 requests failed"}) {
			t.Errorf("%+v", p)
		}
		if counted := state.Coverage.Counted; len(counted) != 1 || !strings.HasPrefix(counted[0], "240/min: ") {
			t.Errorf("counted: %q", counted)
		}
	})
}

func TestRequestsThatFailInTheProxyMarkTheRoute(t *testing.T) {
	withIngress(t, func(s *site) {
		for range 3 {
			s.look("")
			s.request(5, "", model.CauseAuthError)
		}
		s.expectProblems("", "fails Ingress shop: the authentication server fails")
		s.expect("", "Ingress shop > Service api passes", "Ingress shop > Service web passes", "outside > Ingress shop fails")
	})
}

func TestAProblemOutlastsAMissedReport(t *testing.T) {
	withIngress(t, func(s *site) {
		for range 3 {
			s.look("")
			s.request(5, "api", model.CauseBackendError)
		}
		const problem = "fails Ingress shop → api: the backend itself responds with a 5xx status"
		if listed := s.expectProblems("", problem).Services[0]; listed.Name != "api" || listed.Working {
			t.Errorf("the list of Services has %+v", listed)
		}

		s.reports = observed.Reports{Unwatched: []string{"node1: no answer"}}
		s.look("")
		if effect := s.expectProblems("", problem).Problems[0].Effects[0]; !strings.HasSuffix(effect, "; none for 10 s") {
			t.Errorf("effect: %s", effect)
		}
	})
}

func TestABrokenPortHidesNoFailureOfAnother(t *testing.T) {
	withIngress(t, func(s *site) {
		s.service(name("api"), "10.1.0.4", func(api *model.Service) {
			api.Ports = append(api.Ports, model.Port{Name: "admin", Protocol: model.TCP, Port: 81})
		})
		paths := &s.snapshot.Ingress(name("shop")).Rules[0].Paths
		*paths = append(*paths, model.IngressPath{Path: "/admin", Backend: model.IngressBackend{Service: "api", Port: 81}})
		s.broken(model.PortClosed, "Service", "api", "spec.ports[1].targetPort")
		for range 3 {
			s.look("")
			s.request(5, "api", model.CauseTimeout)
		}
		s.expectProblems("", "fails Ingress shop → api: the backend does not respond before the timeout",
			"fails Service api: PortClosed")
	})
}

func TestEachDeniedClientIsAProblemOfItsOwnUnlessItHasGivenUp(t *testing.T) {
	withSite(t, func(s *site) {
		s.pod("debug", "", "10.1.0.7")
		for _, client := range []string{"10.1.0.1", "10.1.0.3", "172.30.0.11", "10.1.0.7"} {
			s.flows = append(s.flows, denial(client, "10.1.0.4:8080"))
		}
		s.flows[3].TTLSeconds = 60
		for range 3 {
			s.look("")
			s.flows[0].Packets += 5
			s.flows[2].Packets += 5 // may be a scanner, after SNAT
		}

		const denies = " → api: a NetworkPolicy denies it"
		s.expectProblems("", "fails cart"+denies, "doubtful web"+denies, "doubtful nodes"+denies)
	})
}

func TestANeighborIsNotMarkedForAProblemOfAnotherNamespace(t *testing.T) {
	withSite(t, func(s *site) {
		s.service(model.ServiceName{Namespace: "data", Name: "db"}, "10.1.0.8")
		s.broken(model.AddressMissing, "Service", "db", "spec.type")
		s.findings[0].Namespace = "data"
		s.flows = []flows.Flow{flow("10.1.0.1", "data/db", 80)}
		s.expectProblems("in=data", "fails Service data/db: AddressMissing")
		s.expectProblems("in=default")
	})
}

func TestCountersFromBeforeThePageOpenedAreNoRate(t *testing.T) {
	for name, c := range map[string]struct {
		firstFailure time.Duration // by default, an hour ago
		lastFailure  time.Duration
		goesOn       bool
		want         int
	}{
		"an outage that has ended": {lastFailure: 2 * time.Minute},
		"rare failures for a day":  {firstFailure: 24 * time.Hour, goesOn: true},
		"one that has just ended":  {lastFailure: time.Second},
		"one that goes on":         {lastFailure: time.Second, goesOn: true, want: 1},
	} {
		withIngress(t, func(s *site) {
			s.request(1000, "api", model.CauseRefused)
			entry := &s.reports.Reports[0].Requests[0]
			entry.FirstAge, entry.LastAge = max(c.firstFailure, time.Hour), c.lastFailure
			s.look("")
			if c.goesOn {
				s.request(5, "api", model.CauseRefused)
			}

			state := s.look("")
			if len(state.Problems) != c.want || (state.Map.Edges[0].PerMinute == 60) != c.goesOn {
				t.Fatalf("%s: %d problems, %+v", name, len(state.Problems), state.Map.Edges[0])
			}
			if c.want > 0 && !state.Problems[0].MayBeOlder {
				t.Errorf("%s: %+v", name, state.Problems[0])
			}
		})
	}
}

func TestOneFaultIsOneProblem(t *testing.T) {
	withIngress(t, func(s *site) {
		s.service(name("api"), "")
		s.broken(model.BackendNotReady, "Ingress", "shop", "")
		s.broken(model.NoEndpoints, "Service", "api", "spec.selector")
		s.findings[1].Reason = "it has no endpoint"
		s.findings[1].RootCause = model.Finding{Text: "its selector matches no pod", Fix: "correct it"}
		s.flows = []flows.Flow{flow("10.1.0.1", "default/api", 80)}
		for range 3 {
			s.look("")
			s.request(5, "api", model.CauseNoEndpoint)
		}

		p := s.expectProblems("", "fails Service api: it has no endpoint: its selector matches no pod").Problems[0]
		if p.Fix != "correct it" || !slices.Equal(p.Effects, []string{"Ingress default/shop: 15 of the last 15 requests failed"}) || !p.MayBeOlder {
			t.Errorf("%+v", p)
		}
		s.expect("", "Deployment cart > Service api fails", "Ingress shop > Service api fails",
			"Ingress shop > Service web passes", "outside > Ingress shop passes")
	})
}

func TestAFailingNameReplacesThePredictionAndEndsWhenTheServiceExists(t *testing.T) {
	withIngress(t, func(s *site) {
		s.calls = []*check.Call{{Kind: "Deployment", Namespace: "default", Name: "cart", Verdict: explain.NoSuchName}}
		s.findings = []check.Entry{{Severity: check.Doubtful, Kind: "Deployment", Namespace: "default", Name: "cart",
			Reason: "URL names apii", Call: s.calls[0], Cause: explain.ServiceRef(name("apii"))}}
		s.expectProblems("", "doubtful Deployment cart: URL names apii")

		lookups := []observed.FailedName{{Client: netip.MustParseAddr("10.1.0.1"), Service: name("apii"), Similar: name("api")}}
		s.reports.Reports[0].FailedNames = lookups
		const problem = " cart → apii: the name does not resolve: there is no Service apii"
		for _, outcome := range []string{"doubtful", "doubtful", "fails"} {
			lookups[0].Count++
			if fix := s.expectProblems("", outcome+problem).Problems[0].Fix; !strings.Contains(fix, "default/api?") {
				t.Errorf("fix: %s", fix)
			}
		}

		s.service(name("apii"), "10.1.0.9")
		s.source.now = s.snapshot
		s.calls, s.findings = nil, nil
		time.Sleep(15 * time.Second)
		lookups[0].Count++
		s.expectProblems("")
	})
}

func TestDenialsOfOutsideClientsAreCountedButNoProblem(t *testing.T) {
	withSite(t, func(s *site) {
		s.flows = []flows.Flow{denial("192.0.2.1", "10.1.0.4:8080")}
		for range 5 {
			s.expectProblems("")
			s.flows[0].Packets += 10
		}
		if got := s.look("").Coverage.Counted; len(got) != 1 || !strings.HasPrefix(got[0], "120/min: packets from outside") {
			t.Errorf("counted: %q", got)
		}
	})
}

func TestProblemsAreListedWorstFirstAndByNamespace(t *testing.T) {
	withSite(t, func(s *site) {
		s.findings = []check.Entry{finding(check.Doubtful, "NetworkPolicy", "odd", "it selects nothing")}
		s.service(model.ServiceName{Namespace: "data", Name: "db"}, "")
		s.findings = append(s.findings, finding(check.Broken, "Service", "db", "no pod"))
		s.findings[1].Namespace = "data"
		s.flows = []flows.Flow{flow("10.1.0.1", "data/db", 80)}
		const db, policy = "fails Service data/db: no pod", "doubtful NetworkPolicy odd: it selects nothing"
		opened := s.expectProblems("", db, policy).Problems[0].Since

		time.Sleep(time.Minute)
		s.silent = []string{"node1"}
		const node = "fails Node node1: the node is down or cut off: its heartbeats have stopped"
		problems := s.expectProblems("", node, db, policy).Problems
		if n, d := problems[0], problems[1]; n.Since != opened+65 || n.MayBeOlder || d.Since != opened || !d.MayBeOlder {
			t.Errorf("%+v, %+v", n, d)
		}

		s.expectProblems("in=data", node, db)
		s.expectProblems("in=default", node, db, policy) // its cart calls db
		s.expectProblems("in=other", node)

		time.Sleep(time.Hour) // no page is open
		if p := s.look("").Problems[1]; p.Since != time.Now().Unix() || !p.MayBeOlder {
			t.Errorf("after a break: %+v", p)
		}
	})
}

func TestAServiceThatHasLostItsNodeIsAnEffectOfThat(t *testing.T) {
	withSite(t, func(s *site) {
		s.service(name("db"), "10.1.0.8", func(db *model.Service) { db.Slices[0].Backends[0].Ready = false })
		s.broken(model.NoEndpoints, "Service", "db", "spec.selector")
		s.flows = []flows.Flow{flow("10.1.0.1", "default/db", 80)}
		s.silent = []string{"node1"}

		const node = "fails Node node1: the node is down or cut off: its heartbeats have stopped"
		if effects := s.expectProblems("", node).Problems[0].Effects; len(effects) != 1 || !strings.Contains(effects[0], "db") {
			t.Errorf("effects: %q", effects)
		}
		s.expect("", "Deployment cart > Service db fails")
		s.expectProblems("in=other", node)
	})
}

func TestADeniedQueryPointsAtTheDNSService(t *testing.T) {
	withSite(t, func(s *site) {
		s.service(model.ServiceName{Namespace: "kube-system", Name: "kube-dns"}, "", func(dns *model.Service) {
			dns.Ports[0].Port = 53
			dns.Frontends = []model.Frontend{{Addr: netip.MustParseAddrPort("10.96.0.10:53"), Protocol: model.TCP}}
		})
		s.flows = []flows.Flow{denial("10.1.0.1", "10.96.0.10:53")}
		s.expect("", "Deployment cart > Service kube-system/kube-dns doubtful")
	})
}

func TestTheRateCountsEachConnectionOnce(t *testing.T) {
	withSite(t, func(s *site) {
		s.flows = []flows.Flow{flow("10.1.0.1", "default/web", 80)}
		s.look("")
		for port := range uint16(10) {
			f := flow("10.1.0.2", "default/web", 80)
			f.Client, f.State = netip.AddrPortFrom(f.Client.Addr(), 1+port), "time wait"
			s.flows = append(s.flows, f)
		}

		for _, want := range []int{120, 60, 40} {
			if e := s.look("").Map.Edges[0]; e.PerMinute != want || e.Connections != 1 || e.Unit != "connections" {
				t.Errorf("want %d per minute: %+v", want, e)
			}
		}

		// The node fails to answer once.
		listed := s.flows
		s.flows = nil
		s.look("")
		s.flows = listed
		if e := s.look("").Map.Edges[0]; e.PerMinute != 24 {
			t.Errorf("after a gap: %+v", e)
		}
	})
}

func TestAFocusShowsOneBoxWithItsNeighbors(t *testing.T) {
	withSite(t, func(s *site) {
		s.flows = []flows.Flow{flow("10.1.0.1", "default/web", 80), flow("10.1.0.3", "default/api", 80)}
		if m := s.expect("focus=Service+default/api", "Service web > Service api passes"); len(m.Boxes) != 2 {
			t.Errorf("%d boxes", len(m.Boxes))
		}
	})
}

func TestThePageSaysWhatItDoesNotWatch(t *testing.T) {
	withSite(t, func(s *site) {
		s.reports = observed.Reports{Reports: []observed.Report{{ServesDNS: true}}, Unwatched: []string{"pod a/b: no answer"}}
		got := s.look("").Coverage
		want := dashboard.Coverage{
			Watched: []string{"the configuration of 2 Services, with their routes and pods", "the state of 1 node",
				"connections to Services", "lookups of missing Services"},
			Unwatched: []string{"requests through minato's Ingresses and Gateways: no proxy of minato reports them",
				"refused connections, and those to headless Services", "pod a/b: no answer"},
			Counted: []string{},
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	})
}
