package route

import (
	"fmt"
	"net/netip"
	"testing"

	"pgregory.net/rapid"

	"minato/internal/model"
	"minato/internal/route/table"
)

func ranges(all ...string) (out []netip.Prefix) {
	for _, r := range all {
		out = append(out, netip.MustParsePrefix(r))
	}
	return out
}

var (
	someAccess = rapid.SampledFrom([]*model.AccessControl{nil, nil, nil, {Allow: ranges("192.0.2.0/24")},
		{Allow: ranges("192.0.2.0/25")}, {Deny: ranges("192.0.2.1/32")}})
	someClients = []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.200"),
		netip.MustParseAddr("198.51.100.1")}
)

// outcome is what happens to a request: its route, whether it is let in, and whether it also gets an answer.
type outcome struct {
	route            *table.Rule
	admitted, served bool
}

func request(p *Plan, host, path string, client netip.Addr) (o outcome) {
	parsed, _ := table.ParsePath(path)
	if o.route = lookup(p, table.NormalizeHost(host), parsed).Rule; o.route == nil || o.route.FailsClosed() {
		return o
	}
	access := o.route.Policy.Access
	o.admitted = access == nil || access.Admits(client)
	o.served = o.admitted && (o.route.Policy.StaticResponse != nil || len(p.Pool(o.route.FirstPool()).Backends) > 0)
	return o
}

// between returns what is wrong with a request between the phases; empty if nothing is.
func between(before, withdrawn, after *Plan, host, path string, client netip.Addr) string {
	old, now, next := request(before, host, path, client), request(withdrawn, host, path, client),
		request(after, host, path, client)
	switch {
	case old.served && next.served && !now.served:
		return "fails, although both plans serve it"
	case now.admitted && !(old.admitted && old.route.FirstPool() == now.route.FirstPool()) &&
		!(next.admitted && next.route.FirstPool() == now.route.FirstPool()):
		return "reaches a backend that neither plan lets it reach"
	case now.admitted && (next.route == nil || next.route.FailsClosed()):
		return "is let in, although the next plan has no open route for it"
	case now.admitted && !next.admitted && !old.route.RestrictsAccess():
		return "is let in, although the next plan protects its path"
	}
	return ""
}

// TestEditsFailNoRequestThatBothPlansServe draws its cases from fixed seeds, so that every run has the same ones.
func TestEditsFailNoRequestThatBothPlansServe(t *testing.T) {
	type step struct {
		snapshot *model.Snapshot
		requests [][2]string
	}
	initial := snapshot(newIngress(t, "z", "a.x Prefix /p one", "*.x Prefix / two", "b.x Prefix /q three"))
	histories := rapid.Custom(func(t *rapid.T) (all []step) {
		s := initial
		for range 8 {
			s = s.Edit(func(e *model.Editor) {
				for range rapid.IntRange(1, 3).Draw(t, "edits") {
					someEdit(t, e)
				}
			})
			next := step{snapshot: s}
			for range 15 {
				next.requests = append(next.requests, [2]string{askedHosts.Draw(t, "host"), somePath(t)})
			}
			all = append(all, next)
		}
		return all
	})
	moved := 0
	for seed := range 300 {
		before := New(snapshot())
		for _, s := range histories.Example(seed) {
			after := before.Next(s.snapshot)
			withdrawn := before.Withdraw(after)
			for _, r := range s.requests {
				for _, client := range someClients {
					if wrong := between(before, withdrawn, after, r[0], r[1], client); wrong != "" {
						t.Fatalf("seed %d: %v from %s %s\nbefore:\n%s\nafter:\n%s", seed, r, client, wrong, text(before),
							text(after))
					}
					old, next := request(before, r[0], r[1], client), request(after, r[0], r[1], client)
					if old.served && next.served && (old.route.Type != next.route.Type || old.route.Path != next.route.Path) {
						moved++
					}
				}
			}
			before = after
		}
	}
	if moved < 100 {
		t.Errorf("only %d requests have moved to another rule, so the cases show little", moved)
	}
}

func TestAnEditedRuleKeepsItsRequests(t *testing.T) {
	for _, c := range [][2]string{
		{"a.x Prefix /api web", "a.x Prefix / web"}, {"a.x Prefix /api web", "a.x Exact /api other"},
		{"a.x Prefix /api web", "*.x Prefix /api web"}, {"*.x Prefix /api web", "default web"},
	} {
		before := New(snapshot(newIngress(t, "a", c[0])))
		after := before.Next(snapshot(newIngress(t, "a", c[1])))
		if got := service(before.Withdraw(after), "a.x", "/api"); got != "web" {
			t.Errorf("from %q to %q: %s", c[0], c[1], got)
		}
	}
}

func TestWithdrawRemovesTheLastBackend(t *testing.T) {
	s := snapshot(newIngress(t, "a", "x Prefix / web"))
	p := New(s)
	next := p.Next(s.Edit(func(e *model.Editor) { e.SetService(newService("web")) }))
	if got := fmt.Sprint(p.Withdraw(next).Pools()[0].Backends); got != "[]" {
		t.Errorf("backends %s are left", got)
	}
}
