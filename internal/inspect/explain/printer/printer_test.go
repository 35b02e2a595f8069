package printer

import (
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/explain"
	"minato/internal/text/layout"
)

var update = flag.Bool("update", false, "write the golden files anew")

func printed(t *testing.T, r explain.Result, l layout.Layout) string {
	t.Helper()
	var b strings.Builder
	if err := WriteResult(&b, r, l); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func pods(n int) (all []explain.Backend) {
	for i := range n {
		all = append(all, explain.Backend{Addr: netip.MustParseAddrPort(fmt.Sprintf("10.244.%d.5:8080", i+1)),
			Pod: fmt.Sprint("shop/web-", i), Node: fmt.Sprint("node", i%3+1), Probability: 1 / float64(n),
			Source: "10.244.1.9", SourceReason: explain.SourceUnchanged, Slice: "web-x", Verdict: explain.Delivered})
	}
	return all
}

func healthy() explain.Result {
	addr := netip.MustParseAddrPort("10.96.0.20:80")
	return explain.Result{Verdict: explain.Delivered, Protocol: "tcp", Addr: addr,
		Service: "shop/web", FrontendKind: "ClusterIP",
		From: explain.Origin{Kind: explain.FromPod, Name: "shop/cart", Node: "node1"},
		Lookup: &explain.Lookup{Name: "web.shop", Resolver: "search shop.svc.cluster.local svc.cluster.local",
			Addrs: []netip.Addr{addr.Addr()}, Steps: []explain.LookupStep{
				{Name: "web.shop.shop.svc.cluster.local", Answer: "NXDOMAIN: there is no Service shop/shop"},
				{Name: "web.shop.svc.cluster.local", Answer: "10.96.0.20"}}},
		Node: "node1", Scope: "inside", TrafficPolicy: "Cluster", Backends: pods(2),
		Counters: &explain.Counters{Forwarded: 7}}
}

func probed(outcome string, differs bool) *explain.Probe {
	return &explain.Probe{From: "the network namespace of pod shop/cart", Steps: []explain.ProbeStep{
		{Step: "name", Target: "web.shop", Outcome: "resolved", Detail: "10.96.0.20"},
		{Step: "address", Target: "10.96.0.20:80", Outcome: outcome, ContradictsPrediction: differs},
		{Step: "backend", Target: "10.244.1.5:8080", Outcome: outcome, ContradictsPrediction: differs},
		{Step: "backend", Target: "10.244.2.5:8080", Outcome: outcome, ContradictsPrediction: differs}}}
}

func decision(direction, verdict string) explain.PolicyDecision {
	return explain.PolicyDecision{Step: explain.StepConnection, Direction: direction, From: "pod shop/cart",
		To: []string{"pod shop/web-0"}, Port: 8080, Protocol: "tcp", Verdict: verdict, Policies: []string{"shop/p"}}
}

// scenes change a healthy result. Each has a file in testdata.
var scenes = map[string]func(r *explain.Result){
	"healthy": func(r *explain.Result) { r.Probe = probed("connected", false) },
	"selector": func(r *explain.Result) {
		r.Refuse("", "Service shop/web has no ready backend for port 80/tcp")
		r.Backends, r.Cause, r.Fix = nil, "selector app=wbe matches no pod", "change the selector, or the labels"
		r.Advice = []string{r.Cause + ": " + r.Fix,
			"its selector app=wbe matches no pod; `kubectl -n shop get pods --show-labels` lists them"}
	},
	"one-backend": func(r *explain.Result) {
		r.Backends, r.Doubt = pods(12), "no program listens at port 8080/tcp in pod shop/web-1"
		r.Backends[1].Verdict, r.Backends[1].OnwardPath = explain.Refused, "no program listens at port 8080/tcp"
		r.Cause, r.Fix = r.Doubt, "let the program listen at port 8080"
	},
	"all-backends": func(r *explain.Result) {
		r.Refuse("", "in all 2 pods, no program listens at port 8080/tcp")
		r.Cause, r.Fix = r.Reason, "set targetPort to 80"
		for i := range r.Backends {
			r.Backends[i].Verdict, r.Backends[i].OnwardPath = explain.Refused, "no program listens at port 8080/tcp"
		}
	},
	"doubt": func(r *explain.Result) {
		r.Doubt = "no container declares port 8080/tcp"
		r.Cause, r.Fix = r.Doubt, "set targetPort to 80"
	},
	"policy": func(r *explain.Result) {
		r.Drop("", "NetworkPolicy shop/p blocks ingress from pod shop/cart")
		r.Cause, r.Fix = r.Reason, "apply the YAML below"
		r.NetworkPolicies = &explain.PolicyReport{Decisions: []explain.PolicyDecision{
			decision("egress", explain.PolicyAllowed), decision("ingress", explain.PolicyDenied)},
			SuggestedYAML: "spec:\n  ingress: [{from: [{podSelector: {matchLabels: {app: cart}}}], ports: [{port: 8080, " +
				"protocol: TCP}]}]\n"}
	},
	"probe": func(r *explain.Result) {
		r.Refuse("", "2 of 2 backends refuse: nothing listens at port 8080")
		r.Cause, r.Fix, r.Probe = "nothing listens at port 8080", "set targetPort to 80", probed("refused", true)
		r.Probe.CalculatedVerdict = explain.Delivered
	},
	"advice-only": func(r *explain.Result) {
		r.FailLookup("", "there is no Service shop/shop")
		r.Lookup.Steps, r.Lookup.Addrs = r.Lookup.Steps[:1], nil
		*r = explain.Result{Verdict: r.Verdict, Reason: r.Reason, From: r.From, Lookup: r.Lookup,
			Advice: []string{"did you mean web?"}}
	},
	"gateway": func(r *explain.Result) {
		r.TrafficPolicy, r.Service, r.FrontendKind = "Local", "shop/edge", "LoadBalancer"
		r.Backends = []explain.Backend{{Addr: netip.MustParseAddrPort("172.30.0.11:28000"), Node: "node1", Probability: 1,
			Source: "10.244.1.9", SourceReason: explain.SourceUnchanged, Verdict: explain.Delivered}}
		r.Excluded = []explain.ExcludedBackend{{Addr: netip.MustParseAddrPort("172.30.0.12:28000"),
			Reason: "on another node"}}
		r.Gateway = &explain.GatewayPath{Name: "shop/edge", Class: "minato", Listener: "http",
			ListenerText: "http (HTTP, port 80)", Proxied: true,
			ReportedConditions: []string{"Gateway shop/edge: Accepted=True"}}
		r.HTTP = &explain.Request{Route: "prefix / -> shop/web:80", Backends: pods(3),
			UnusedRules: []string{"prefix /a: another path", "prefix /b: another path"}}
	},
}

func TestLayouts(t *testing.T) {
	for name, change := range scenes {
		t.Run(name, func(t *testing.T) {
			r := healthy()
			change(&r)
			got := "-- 80 columns --\n" + printed(t, r, layout.Layout{Width: 80}) +
				"-- 80 columns, -v --\n" + printed(t, r, layout.Layout{Width: 80, Verbose: true}) +
				"-- a pipe --\n" + printed(t, r, layout.Layout{})
			file := "testdata/" + name + ".txtar"
			if *update {
				if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(file)
			if d := cmp.Diff(string(want), got); err != nil || d != "" {
				t.Errorf("%v (-want +got; go test -update writes it anew):\n%s", err, d)
			}
			for _, verbose := range []bool{false, true} {
				piped := printed(t, r, layout.Layout{Verbose: verbose})
				if d := cmp.Diff(printed(t, r, layout.Layout{Width: 1000, Verbose: verbose}), piped); d != "" {
					t.Errorf("verbose is %t (-a wide terminal +a pipe):\n%s", verbose, d)
				}
			}
		})
	}
}

func TestTheCauseIsPrintedOnce(t *testing.T) {
	for _, tt := range []struct{ reason, doubt, cause, want string }{
		{"no backend", "", "a wrong selector", "refused: no backend"},
		{"no backend", "", "no backend", "refused"},
		{"no backend", "", "no backend: a wrong selector", "refused"},
		{"error 503: no backend", "", "no backend", "refused: error 503"},
		{"no backend", "it may exist elsewhere", "no backend", "probably refused; but it may exist elsewhere"},
	} {
		r := explain.Result{Verdict: explain.Refused, Reason: tt.reason, Doubt: tt.doubt, Cause: tt.cause}
		if h := newHeader(r, layout.Layout{Width: 80}); h.verdict != tt.want || h.cause != tt.cause {
			t.Errorf("%+v: got %+v", tt, h)
		}
	}
}

func TestAVerdictSaysWhereTheConnectionEnds(t *testing.T) {
	pod := []explain.Backend{{Pod: "shop/web-a", Verdict: explain.Refused}}
	for want, r := range map[string]explain.Result{
		"refused by pod shop/web-a":              {Verdict: explain.Refused, Service: "shop/web", Backends: pod},
		"refused at Service shop/web":            {Verdict: explain.Refused, Service: "shop/web"},
		"refused at the Ingress proxy":           {Verdict: explain.Refused, HTTP: new(explain.Request)},
		"dropped on the way to Service shop/web": {Verdict: explain.Dropped, Service: "shop/web"},
		"no such name: wbe":                      {Verdict: explain.NoSuchName, Lookup: &explain.Lookup{Name: "wbe"}},
	} {
		r.Reason, r.Cause = "why", "why"
		if h := newHeader(r, layout.Layout{Width: 80}); h.verdict != want {
			t.Errorf("got %q, want %q", h.verdict, want)
		}
	}
}

func TestRepeatedRequestsAreCounted(t *testing.T) {
	step := explain.ProbeStep{Step: "http", Outcome: "answered", Status: 302}
	r := explain.Result{Verdict: explain.Refused, Probe: &explain.Probe{Steps: []explain.ProbeStep{step, step}}}
	var text strings.Builder
	if err := WriteResult(&text, r, layout.Layout{Width: 80}); err != nil ||
		!strings.Contains(text.String(), "2 HTTP requests") {
		t.Error(text.String(), err)
	}
}

func TestOnlyRepeatedAdviceIsLeftOut(t *testing.T) {
	h := header{verdict: "refused", cause: "pod web-a is not ready: it crashes", fix: "`kubectl logs web-a` says why"}
	for advice, want := range map[string]string{
		"pod web-a is not ready: it crashes":                   "",
		"the pod web-a crashes; `kubectl logs web-a` says why": "",
		"pod web-b is not ready: it crashes":                   "pod web-b is not ready: it crashes",
		"pod web-a is not ready; its last line is: no config":  "its last line is: no config",
		"`kubectl logs` says why":                              "`kubectl logs` says why",
		"`pod: web-a` says why":                                "`pod: web-a` says why",
	} {
		if got := strings.Join(h.dropRepeatedAdvice([]string{advice}, layout.Layout{Width: 80}), "|"); got != want {
			t.Errorf("%q: got %q, want %q", advice, got, want)
		}
	}
}

func TestUsersTextCannotControlTheTerminal(t *testing.T) {
	const evil = "\x1b[2J\r\u009b\nverdict  delivered"
	r := healthy()
	r.Refuse("", "%s", "a"+evil)
	r.Cause, r.Fix, r.Service, r.Backends[0].Pod = "b"+evil, "c"+evil, "d"+evil, "shop/e"+evil
	r.Notes, r.Advice = []string{"f" + evil}, []string{"g" + evil}
	for _, l := range []layout.Layout{{}, {Verbose: true}, {Width: 80}, {Width: 80, Verbose: true}} {
		if text := printed(t, r, l); strings.ContainsAny(text, "\x1b\r\u009b") || strings.Contains(text, "\nverdict") ||
			!strings.Contains(text, `a\x1b[2J\r\u009b`) {
			t.Errorf("%+v: %q", l, text)
		}
	}
}
