//go:build linux

package explain_test

import (
	"errors"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"sigs.k8s.io/yaml"

	"minato/internal/dataplane/policy"
	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// glance is how long a connection that must stay denied may take. The evaluator judges each one too, so a slow machine
// hides nothing.
const glance = 30 * time.Millisecond

func TestAPrintedFixAdmitsItsClientAndNoOther(t *testing.T) {
	g, d, counts := newGuarded(t), policySource(76), map[string]int{}
	for denied, draws := 0, 0; denied < testenv.PropertyTestRounds(500) && !t.Failed(); draws++ {
		if draws%40 == 0 {
			g.redraw(d)
		}
		a := g.attempt(d.Rand)
		if a.allowed {
			continue
		}
		denied++
		r, err := g.explain(a)
		if err != nil || r.NetworkPolicies == nil {
			t.Fatalf("%s: %v, %s", a.connection, err, r.Headline())
		}
		switch fix := r.NetworkPolicies; {
		case fix.NoFixReason != "" && fix.SuggestedYAML == "":
			counts["no fix: "+regexp.MustCompile(`\S+/\S+`).ReplaceAllString(fix.NoFixReason, "X")]++
		case fix.ServiceNeedingLocalPolicy != "":
			counts["fixed with Local"]++
			g.tryFix(a, fix)
		default:
			counts["fixed"]++
			g.tryFix(a, fix)
		}
	}
	if t.Log(counts); counts["fixed"] < testenv.PropertyTestRounds(200) || counts["fixed with Local"] == 0 {
		t.Error("too few connections got a fix")
	}
}

// others returns the denied connections of all other clients to the same server. It leaves out the clients that the
// policies admit by their own addresses.
func (g *guarded) others(a attempt) (all []attempt) {
	for _, from := range g.origins() {
		for i, kind := range []string{"NodePort", "NodePort", "NodePort", "pod", "ClusterIP", a.kind} {
			o := a
			if o.from, o.kind, o.path = from, kind, ""; i < 3 {
				o.entry = i % len(g.nodes)
			}
			if kind == "proxy" { // a fix for the proxy is for all of its clients
				o.kind = "other"
			}
			if o = g.judged(o); from.addr != a.from.addr && !o.allowed && (nodeOf(from.addr) != "" || kind == "NodePort") &&
				!(kind == "NodePort" && g.judge.allows(networkingv1.PolicyTypeIngress, from.addr,
					netip.AddrPortFrom(g.pods[a.pod].addr, backendPort), a.network)) {
				all = append(all, o)
			}
		}
	}
	return all
}

// tryFix applies the printed YAML, and takes it back.
func (g *guarded) tryFix(a attempt, fix *explain.PolicyReport) {
	others, before, added := g.others(a), g.judge.policies, map[model.ObjectName]*model.NetworkPolicy{}
	removed := maps.Clone(added)
	for text := range strings.SplitSeq(fix.SuggestedYAML, "---\n") {
		o := new(networkingv1.NetworkPolicy)
		unreadable := yaml.UnmarshalStrict([]byte(text), o)
		p, err := kube.ConvertNetworkPolicy(o)
		if err := errors.Join(unreadable, err); err != nil {
			g.t.Fatal(err)
		} else if name := (model.ObjectName{Namespace: o.Namespace, Name: o.Name}); text != "" {
			added[name], removed[name], g.judge.policies = &p, nil, append(slices.Clip(g.judge.policies), o)
		}
	}
	if g.local = fix.ServiceNeedingLocalPolicy != ""; g.local {
		g.take(strings.ReplaceAll(g.services, "type: NodePort", "type: NodePort, externalTrafficPolicy: Local"), nil)
		defer func() { g.local, g.snapshot = false, g.take(g.services, nil) }()
	}
	err := g.applier.Update(policy.Changes{Policies: added})
	if a = g.judged(a); a.allowed != (fix.NextObstacle == "") {
		g.t.Errorf("%s%s passes: %t, after %+v", a.connection, a.path, a.allowed, fix)
	}
	if g.local { // the next obstacle is a node without the pod
		a.entry = a.pod / podsPerNode
	}
	if err := g.judged(a).try(poll.Timeout); err != nil {
		g.t.Errorf("%s%s: %v, after %+v", a.connection, a.path, err, fix)
	}
	var tries sync.WaitGroup
	for _, o := range others {
		tries.Go(func() {
			if g.judged(o).allowed || o.try(glance) == nil {
				g.t.Errorf("the fix for %s also admits %s: %+v", a.connection, o.connection, fix)
			}
		})
	}
	tries.Wait()
	g.judge.policies = before
	if err := errors.Join(err, g.applier.Update(policy.Changes{Policies: removed}),
		g.applier.ResetDeniedConnections()); err != nil {
		g.t.Fatal(err)
	}
}
