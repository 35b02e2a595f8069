//go:build linux

package kubeadm

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/remote"
	"minato/internal/text/layout"
	"minato/test/kit/policies"
)

var policySeed = flag.Uint64("policy-seed", 1, "chooses the policies and connections of TestNetworkPolicies")

// TestNetworkPolicies compares explain with the packets of 1,000 random connections under random NetworkPolicies, which
// kube-router enforces beside kube-proxy and CoreDNS. The backends that answer must be those that explain calls
// delivered. A difference passes only if explain has announced it under `not checked`, as a case in which kube-router
// departs from the specification.
func TestNetworkPolicies(t *testing.T) {
	t.Run("routed", func(t *testing.T) { testPolicies(t, true) })
	t.Run("vxlan", func(t *testing.T) { testPolicies(t, false) })
}

func testPolicies(t *testing.T, routed bool) {
	const rounds, perRound = 20, 50
	layout := Default
	layout.Nodes, layout.Compact, layout.Addons, layout.Routed = layout.Nodes[:2], true, true, routed
	p := startPolicyCluster(t, layout)
	if !routed { // as flannel's daemon does
		p.Kubectl(t, "annotate", "nodes", "--all", "flannel.alpha.coreos.com/backend-type=vxlan")
	}
	draw := policies.Source{Rand: rand.New(rand.NewPCG(*policySeed, 0)), Namespaces: []string{"red", "plain"},
		Blocks: p.blocks()}
	drawn, repaired := map[string]int{}, map[string]int{}
	for round := range rounds {
		p.replacePolicies(t, drawPolicies(draw, round))
		queries := make([]explain.Query, perRound)
		for i := range queries {
			queries[i] = p.drawQuery(draw.Rand)
		}
		results := p.compare(t, queries, drawn)
		if round%4 == 0 {
			p.repair(t, queries, results, repaired)
		}
	}
	t.Logf("random connections: %v", drawn)
	t.Logf("blocked connections, after the suggested policies were applied: %v", repaired)
	if drawn["equal, allowed"] < 200 || drawn["equal, denied"] < 200 || repaired["equal, allowed"] < 50 {
		t.Error("too few connections of one kind, so equal results prove too little")
	}
}

// drawPolicies returns the policies of a round. In every fifth round, one of them isolates CoreDNS.
func drawPolicies(draw policies.Source, round int) []*networkingv1.NetworkPolicy {
	all := draw.Policies(fmt.Sprint("round", round), 4+draw.IntN(6))
	if round%5 != 0 {
		return all
	}
	return append(all, &networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Namespace: metav1.NamespaceSystem, Name: fmt.Sprint("dns", round)},
		Spec:       networkingv1.NetworkPolicySpec{Ingress: []networkingv1.NetworkPolicyIngressRule{{From: draw.Peers()}}},
	})
}

// blocks returns ranges that separate the nodes, their pods and the machine outside in several ways.
func (p *policyCluster) blocks() []networkingv1.IPBlock {
	first, second := p.Nodes[0], p.Nodes[1]
	return []networkingv1.IPBlock{
		{CIDR: "0.0.0.0/0"}, {CIDR: "0.0.0.0/0", Except: []string{p.layout.PodCIDR}}, {CIDR: p.layout.ServiceCIDR},
		{CIDR: p.layout.LAN}, {CIDR: p.layout.LAN, Except: []string{second.Addr + "/32"}}, {CIDR: first.Addr + "/32"},
		{CIDR: p.Outside.Addr + "/32"}, {CIDR: p.layout.PodCIDR, Except: []string{first.pods[0].String()}},
		{CIDR: first.pods[0].String()},
	}
}

// drawQuery returns a connection that has a chance without policies.
func (p *policyCluster) drawQuery(r *rand.Rand) explain.Query {
	pod, service := p.pods[r.IntN(len(p.pods))], p.services[r.IntN(len(p.services))]
	client, node := p.pods[r.IntN(len(p.pods))], policies.Pick(r, p.Nodes...)
	port := service.Spec.Ports[r.IntN(2)]
	q := explain.Query{Protocol: strings.ToLower(string(port.Protocol))}
	direct := fmt.Sprint(":", policies.Pick(r, 8080, 8081))
	nodePort := fmt.Sprint(policies.Pick(r, p.Nodes...).Addr, ":", port.NodePort)
	to := []string{service.Spec.ClusterIP + ":80"}
	if port.NodePort != 0 {
		to = append(to, nodePort)
	}
	if !pod.Spec.HostNetwork {
		to = append(to, pod.Status.PodIP+direct)
	}
	switch kind := r.IntN(10); {
	case kind == 0 && port.NodePort != 0:
		q.From, to = p.Outside.Addr, []string{nodePort}
	case kind == 1:
		q.From = "node/" + node.Name
	default:
		q.From = "pod/" + client.Namespace + "/" + client.Name
		to = append(to, service.Name+"."+service.Namespace+".svc.cluster.local:80")
		if kind == 2 {
			to = append(to, p.Outside.Addr+direct)
		}
	}
	q.To = policies.Pick(r, to...)
	return q
}

// compare explains and makes each connection, and counts the outcomes.
func (p *policyCluster) compare(t *testing.T, queries []explain.Query, counts map[string]int) []explain.Result {
	t.Helper()
	cluster, err := remote.Open(t.Context(), remote.Target{Kubeconfig: p.kubeconfig})
	if err != nil {
		t.Fatal(err)
	}
	results, answered := make([]explain.Result, len(queries)), make([][]string, len(queries))
	var running sync.WaitGroup
	for i, q := range queries {
		if results[i], err = cluster.Explain(q); err != nil {
			t.Fatalf("%+v: %v", q, err)
		}
	}
	for i, q := range queries {
		running.Go(func() {
			// A busy machine may be late, but it never lets a blocked packet pass.
			if answered[i] = p.connect(t.Context(), q, 2*time.Second); lacks(answered[i], delivered(results[i])) {
				answered[i] = p.connect(t.Context(), q, 10*time.Second)
			}
		})
	}
	running.Wait()
	for i, r := range results {
		outcome := outcomeOf(r, answered[i])
		if counts[outcome]++; !strings.HasPrefix(outcome, "equal") {
			var text strings.Builder
			_ = printer.WriteResult(&text, r, layout.Layout{Verbose: true}) // a Builder does not fail
			t.Logf("%s: %+v was answered by %v\n%s", outcome, queries[i], answered[i], &text)
		}
		if outcome == unannounced {
			t.Fail()
		}
	}
	return results
}

const unannounced = "DIFFERENT"

func outcomeOf(r explain.Result, answered []string) string {
	want := delivered(r)
	switch blocked := denied(r); {
	case !slices.Equal(want, answered):
	case (r.Verdict == explain.Delivered) != (len(answered) > 0):
		return unannounced
	case blocked && len(answered) > 0:
		return "equal, partly denied"
	case blocked:
		return "equal, denied"
	case len(answered) == 0:
		return "equal, no local backend"
	default:
		return "equal, allowed"
	}
	announces := func(text string) bool {
		return slices.ContainsFunc(r.NotChecked.Texts(), func(line string) bool { return strings.HasPrefix(line, text) })
	}
	if lacks(want, answered) && !announces("kube-router allows") ||
		lacks(answered, want) && !announces("kube-router blocks") {
		return unannounced
	}
	return "announced difference"
}

func denied(r explain.Result) bool {
	p := r.NetworkPolicies
	return p != nil && p.SuggestedYAML+p.ServiceNeedingLocalPolicy+p.NoFixReason != ""
}

// delivered returns the addresses of the backends that answer, according to explain.
func delivered(r explain.Result) []string {
	backends := map[string]bool{}
	for _, b := range r.Backends {
		if r.Verdict == explain.Delivered && b.Verdict == explain.Delivered {
			backends[b.Addr.String()] = true
		}
	}
	return slices.Sorted(maps.Keys(backends))
}

// lacks reports whether a list lacks one of the wanted items.
func lacks(have, wanted []string) bool {
	return slices.ContainsFunc(wanted, func(s string) bool { return !slices.Contains(have, s) })
}

// repair applies the policies that explain has suggested. Afterwards, no policy may block these connections.
// test/kernel/explain has the fixes that also change a Service.
func (p *policyCluster) repair(t *testing.T, queries []explain.Query, results []explain.Result, counts map[string]int) {
	t.Helper()
	var blocked []explain.Query
	var documents []string
	for i, r := range results {
		if r.NetworkPolicies != nil && r.NetworkPolicies.SuggestedYAML != "" &&
			r.NetworkPolicies.ServiceNeedingLocalPolicy == "" {
			blocked = append(blocked, queries[i])
			documents = append(documents, strings.Split(r.NetworkPolicies.SuggestedYAML, "---\n")...)
		}
	}
	if len(blocked) == 0 {
		return
	}
	slices.Sort(documents)
	p.Kubectl(t, "apply", "--filename="+p.write(t, "allow.yaml", strings.Join(slices.Compact(documents), "---\n")))
	p.awaitEngine(t)
	for i, r := range p.compare(t, blocked, counts) {
		if denied(r) {
			t.Errorf("%+v is still blocked: %s", blocked[i], r.Reason)
		}
	}
}

func (p *policyCluster) replacePolicies(t *testing.T, all []*networkingv1.NetworkPolicy) {
	t.Helper()
	api := p.api.NetworkingV1()
	for _, namespace := range []string{"red", "plain", metav1.NamespaceSystem} {
		if err := api.NetworkPolicies(namespace).DeleteCollection(t.Context(), metav1.DeleteOptions{},
			metav1.ListOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	for _, o := range all {
		if _, err := api.NetworkPolicies(o.Namespace).Create(t.Context(), o, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	p.awaitEngine(t)
}

// awaitEngine waits until all nodes enforce the present policies. The engine gets changes in their order and writes all
// rules at once, so it is enough to see the rule of one more policy. That one selects no pod.
func (p *policyCluster) awaitEngine(t *testing.T) {
	t.Helper()
	marker, err := p.api.NetworkingV1().NetworkPolicies(corev1.NamespaceDefault).Create(t.Context(),
		&networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{GenerateName: "marker-"},
			Spec: networkingv1.NetworkPolicySpec{Ingress: []networkingv1.NetworkPolicyIngressRule{{}}}}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range p.Nodes {
		n.Eventually(t, "sh", "-c", "iptables-save -t filter | grep -q "+marker.Name)
		forgetUDP(t, n)
	}
}
