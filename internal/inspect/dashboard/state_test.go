package dashboard_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/dashboard"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

func finding(severity check.Severity, kind, name, reason string) check.Entry {
	return check.Entry{Severity: severity, Kind: kind, Namespace: "default", Name: name, Reason: reason}
}

func TestTheWorstComeFirstEvenIfTheirNamesAreBeyondTheLimit(t *testing.T) {
	s := model.EmptySnapshot().Edit(func(e *model.Editor) {
		for i := range dashboard.MaxServices {
			e.SetService(&model.Service{Name: name(fmt.Sprintf("a-%03d", i))})
			e.SetIngress(&model.Ingress{Name: name(fmt.Sprintf("a-%03d", i))})
		}
		for _, n := range []string{"x", "y", "z"} {
			e.SetService(&model.Service{Name: name(n)})
		}
		e.SetIngress(&model.Ingress{Name: name("x")})
	})
	got := ask[dashboard.State](t, dashboard.Handler(config(s, nil,
		finding(check.Broken, "Service", "z", "no pod"), finding(check.Broken, "Service", "deleted", "no pod"),
		finding(check.Broken, "Ingress", "x", "no Service"), finding(check.Broken, "Service", "y", "no port"),
		finding(check.Doubtful, "Service", "x", "odd port"), finding(check.Doubtful, "Service", "z", "odd port"),
	)), "/state")
	var first []string
	for _, s := range got.Services[:4] {
		var findings []string
		for _, f := range s.Findings {
			findings = append(findings, fmt.Sprintf("{%s %s %t}", f.Reason, f.Advice, f.Broken))
		}
		first = append(first, fmt.Sprint(s.Name, " ", s.Broken, findings))
	}
	if diff := cmp.Diff([]string{"z true [{no pod  true} {odd port  false}]", "y true [{no port  true}]",
		"x false [{odd port  false}]", "a-000 false []"}, first); diff != "" {
		t.Error(diff)
	}
	if i := got.Ingresses[0]; got.BrokenCount != 3 || i.Name != "x" || !i.Broken ||
		len(got.Ingresses) != dashboard.MaxIngresses {
		t.Errorf("%d broken, %d Ingresses, first %+v", got.BrokenCount, len(got.Ingresses), i)
	}
}

func TestAFailedCheckDoesNotLookLikeAHealthyCluster(t *testing.T) {
	c := config(model.EmptySnapshot(), nil)
	c.Check = func(context.Context) (check.Report, error) { return check.Report{}, errors.New("no API") }
	if got := ask[dashboard.State](t, dashboard.Handler(c), "/state"); got.HasCheckResult ||
		!slices.Equal(got.NotChecked, []string{"all Services and Ingresses: no API"}) {
		t.Errorf("%+v", got)
	}
}

func TestEveryPathOfAnIngressHasAURLThatItMatches(t *testing.T) {
	web := model.IngressBackend{Service: "web", Port: 80}
	rule := func(host, path string) model.IngressRule {
		return model.IngressRule{Host: host, Paths: []model.IngressPath{{Path: path, Backend: web}}}
	}
	s := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetIngress(&model.Ingress{Name: name("shop"), UseRegex: true, DefaultBackend: &web,
			TLS: []model.IngressTLS{{Hosts: []string{"safe.example"}}}, Rules: []model.IngressRule{
				rule("plain.example", "/a b"), rule("safe.example", "/api(/|$)(.*)"), rule("*.example", "/"), rule("", "/x")}})
	})
	route := func(rule, url string) dashboard.Route {
		return dashboard.Route{Rule: rule, Backend: "web:80", URL: url}
	}
	want := []dashboard.Route{route("plain.example/a b", "http://plain.example/a%20b"),
		route("safe.example/api(/|$)(.*)", "https://safe.example/api"), route("*.example/", "http://any.example/"),
		route("*/x", "http://any.example/x"), route("all other paths", "http://plain.example/any-other-path")}
	if diff := cmp.Diff(want, take(t, s, "").Ingresses[0].Routes); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(want[1:2], take(t, s, "SAFE").Ingresses[0].Routes); diff != "" {
		t.Error(diff)
	}
}

func TestClientsAreRunningPodsAndThoseWithoutAServiceComeFirst(t *testing.T) {
	c := config(model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetService(&model.Service{Name: name("web"),
			Slices: []*model.BackendSlice{{Backends: []model.Backend{backend("10.0.0.1:80", "default/a-web", true, false)}}}})
	}), nil)
	at := netip.MustParseAddr
	c.Pods = func(context.Context) ([]model.Pod, error) {
		return []model.Pod{{Namespace: "kube-system", Name: "dns", Addr: at("10.0.0.3")},
			{Namespace: "default", Name: "a-web", Addr: at("10.0.0.1"), Labels: map[string]string{"app": "Web"}},
			{Namespace: "default", Name: "pending"}, {Namespace: "default", Name: "job", Addr: at("10.0.0.4"), Phase: "Succeeded"},
			{Namespace: "shop", Name: "cart", Addr: at("10.0.0.2"), Node: "node2"}}, nil
	}
	for _, test := range []struct{ namespace, text, want string }{{"", "", "cart a-web dns "}, {"", "app=web", "a-web "},
		{"", "node2", "cart "}, {"", "10.0.0.3", "dns "}, {"default", "", "a-web "}} {
		got, page := "", dashboard.FilterNamespace(test.namespace, dashboard.Handler(c))
		for _, p := range ask[dashboard.ClientPods](t, page, "/pods?text="+test.text).Pods {
			got += p.Name + " "
		}
		if got != test.want {
			t.Errorf("%+v: %q", test, got)
		}
	}
	if got := ask[dashboard.State](t, dashboard.FilterNamespace("shop", dashboard.Handler(c)),
		"/state"); got.TotalServices != 0 {
		t.Errorf("namespace shop has %+v", got.Services)
	}
}

// churning is a Source that has a new revision at every look while busy is set.
type churning struct {
	snapshots
	busy     atomic.Bool
	revision atomic.Uint64
}

func (c *churning) Current() *model.Snapshot {
	s := *model.EmptySnapshot()
	if s.Revision = c.revision.Load(); c.busy.Load() {
		c.revision.Add(1)
	}
	return &s
}

func TestChecksRunOnlyForOpenPagesAndOnceForAll(t *testing.T) {
	for _, c := range []struct {
		name  string
		pages int
		busy  bool
		want  int32 // in 100 seconds
	}{
		{"no page", 0, true, 0},
		{"a quiet cluster", 1, false, 5},
		{"a busy cluster", 1, true, 100},
		{"a busy cluster with five pages", 5, true, 100},
	} {
		synctest.Test(t, func(t *testing.T) {
			checks := countChecks(t, c.pages, c.busy, 0)
			if checks != c.want {
				t.Errorf("%s: %d checks", c.name, checks)
			}
		})
	}
}

func TestSlowChecksTakeAFifthOfTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if checks := countChecks(t, 1, true, 5*time.Second); checks != 4 {
			t.Errorf("%d checks of 5 s in 100 s", checks)
		}
	})
}

// countChecks keeps pages open for almost 100 seconds, and then waits for an hour.
func countChecks(t *testing.T, pages int, busy bool, duration time.Duration) int32 {
	source, c := new(churning), config(nil, nil)
	source.busy.Store(busy)
	var checks atomic.Int32
	c.Source, c.Check = source, func(context.Context) (check.Report, error) {
		checks.Add(1)
		time.Sleep(duration)
		return check.Report{}, nil
	}
	page := dashboard.Handler(c)
	ctx, cancel := context.WithTimeout(t.Context(), 99500*time.Millisecond) // between two checks
	defer cancel()
	for range pages {
		go page.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/events", nil))
	}
	synctest.Sleep(time.Hour)
	return checks.Load()
}
