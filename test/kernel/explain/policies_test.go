//go:build linux

package explain_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/dataplane/policy"
	policykernel "minato/internal/dataplane/policy/kernel"
	"minato/internal/gather/podlookup"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/proxy"
	"minato/internal/source/kube"
	"minato/internal/text/layout"
	"minato/test/kit/policies"
	"minato/test/kit/poll"
)

const (
	policyRounds = 25
	perRound     = 400
	httpPort     = 80
)

// guarded is a world whose nodes enforce policies. Each pod has a Service of its own, and an Ingress.
type guarded struct {
	*world
	applier  *policykernel.Applier
	snapshot *model.Snapshot
	objects  *podlookup.Lookup
	judge    evaluator
	policies []model.ObjectName
	services string // as YAML
	local    bool   // they have externalTrafficPolicy: Local
}

func newGuarded(t *testing.T) *guarded {
	g := &guarded{world: newWorld(t)}
	cfg := policykernel.Config{Log: slog.New(slog.NewTextHandler(t.Output(), nil))}
	for i, n := range g.nodes {
		cfg.Nodes = append(cfg.Nodes, policykernel.Node{Name: nodeOf(n.addr), Netns: n.ns, Commit: n.dataplane.Commit,
			Families: []policykernel.Family{{PodCIDR: podCIDR(i), ClusterDNS: dnsAddr}}})
	}
	var err error
	if g.applier, err = policykernel.Open(cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.applier.Close)
	y := nodeObjects() + fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {name: kube-dns, namespace: "+
		"kube-system}, spec: {clusterIP: %s, ports: [{name: dns-tcp, port: 53}]}}\n", dnsAddr)
	y += "---\n{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, " +
		"spec: {controller: minato.io/ingress}}\n"
	for i, p := range g.pods {
		y += fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: s%[1]d}, spec: {type: NodePort, clusterIP: 10.96.1.%[1]d, ports: [
 {name: tcp, port: 81, nodePort: 3000%[1]d}, {name: udp, port: 81, nodePort: 3000%[1]d, protocol: UDP},
 {name: http, port: 80, nodePort: 3100%[1]d}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4,
 metadata: {name: s%[1]d, labels: {kubernetes.io/service-name: s%[1]d}}, endpoints: [{addresses: [%[2]s], nodeName: %[3]s}],
 ports: [{name: tcp, port: 8080}, {name: udp, port: 8080, protocol: UDP}, {name: http, port: 80}]}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: s%[1]d}, spec: {ingressClassName: minato, rules: [{http:
 {paths: [{path: /s%[1]d, pathType: Prefix, backend: {service: {name: s%[1]d, port: {number: 80}}}}]}}]}}
`, i+1, p.addr, nodeOf(p.addr))
		l, err := p.ns.Listen(t.Context(), "tcp", fmt.Sprint(":", httpPort))
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
		go func() { _ = server.Serve(l) }() // ends with Close
		t.Cleanup(func() { server.Close() })
	}
	g.services, g.snapshot = y, g.take(y, nil)
	for _, n := range g.nodes {
		g.startProxy(n)
	}
	return g
}

func (g *guarded) startProxy(n *node) {
	certificate, err := proxy.LoadOrCreateCertificate("")
	if err != nil {
		g.t.Fatal(err)
	}
	s, err := proxy.New(proxy.Config{Netns: n.ns, Addrs: []netip.Addr{n.addr}, DefaultCertificate: certificate,
		Dial: g.applier.Dialer(n.ns), Log: slog.New(slog.DiscardHandler), GracePeriod: time.Millisecond})
	if err != nil {
		g.t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- s.Run(g.t.Context()) }()
	g.t.Cleanup(func() { <-done })
	seen := g.snapshot.ForNode(g.snapshot.NodeByName(nodeOf(n.addr)))
	if err := s.Publish(g.t.Context(), seen, func(model.ServiceName) bool { return false }); err != nil {
		g.t.Fatal(err)
	}
	poll.OK(g.t, func() error {
		if !s.Listening() {
			return errors.New("the proxy does not listen")
		}
		return nil
	})
}

// redraw gives the pods other labels, and replaces all policies.
func (g *guarded) redraw(d policies.Source) {
	g.objects, g.judge = &podlookup.Lookup{}, evaluator{pods: map[netip.Addr]*corev1.Pod{},
		namespaces: map[string]map[string]string{}}
	c := policy.Changes{Policies: map[model.ObjectName]*model.NetworkPolicy{}, Members: map[netip.Addr]*policy.Member{}}
	for _, name := range append([]string{"kube-system"}, d.Namespaces...) {
		g.judge.namespaces[name] = map[string]string{netpol.NamespaceNameLabel: name,
			"team": policies.Pick(d.Rand, "red", "blue")}
		g.objects.Add(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: g.judge.namespaces[name]}})
	}
	for i, p := range g.pods {
		o := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("pod", i), Namespace: d.Namespaces[i%2],
			Labels: map[string]string{"app": policies.Pick(d.Rand, "a", "b", "c"),
				policies.Pick(d.Rand, "tier", "other"): policies.Pick(d.Rand, "front", "back")}},
			Spec: corev1.PodSpec{NodeName: nodeOf(p.addr), Containers: []corev1.Container{{Ports: []corev1.ContainerPort{
				{Name: "web", Protocol: corev1.ProtocolTCP, ContainerPort: policies.Pick[int32](d.Rand, httpPort, backendPort)},
				{Name: "data", Protocol: corev1.ProtocolUDP, ContainerPort: policies.Pick[int32](d.Rand, 1, backendPort)}}}}},
			Status: corev1.PodStatus{Phase: corev1.PodRunning, PodIP: p.addr.String()}}
		g.objects.Add(o)
		g.judge.pods[p.addr] = o
		c.Members[p.addr] = &policy.Member{
			Pod: netpol.NewPod(o.Namespace, g.judge.namespaces[o.Namespace], o.Labels, kube.ConvertPod(o).Ports)}
	}
	system := g.judge.namespaces["kube-system"]
	c.Members[dnsAddr] = &policy.Member{Pod: netpol.DNSPod().Pod(system), IsPlaceholder: true}
	for i := range g.nodes {
		c.Members[netpol.ProxySourceAddr(podCIDR(i))] = &policy.Member{Pod: netpol.ProxyPods(nil)[0].Pod(system),
			IsPlaceholder: true}
	}
	for _, name := range g.policies {
		c.Policies[name] = nil
	}
	g.judge.policies = d.Policies("p", 2+d.IntN(6))
	for _, o := range g.judge.policies {
		g.objects.Add(o)
		p, err := kube.ConvertNetworkPolicy(o)
		if err != nil {
			g.t.Fatal(err)
		}
		name := model.ObjectName{Namespace: o.Namespace, Name: o.Name}
		c.Policies[name], g.policies = &p, append(g.policies, name)
	}
	if err := errors.Join(g.applier.Update(c), g.applier.ResetDeniedConnections(), g.applier.Reconcile()); err != nil {
		g.t.Fatal(err)
	}
}

// attempt is a connection, with the verdict of the evaluator.
type attempt struct {
	connection
	kind       string
	path       string // of a request to the proxy
	allowed    bool
	pod, entry int
}

// attempt draws a connection.
func (g *guarded) attempt(d *rand.Rand) attempt {
	origins, i := g.origins(), d.IntN(len(g.pods))
	from, entry := origins[d.IntN(len(origins))], d.IntN(len(g.nodes))
	a := attempt{pod: i, entry: entry, connection: connection{from: from, network: policies.Pick(d, "tcp", "udp")},
		kind: policies.Pick(d, "pod", "ClusterIP", "NodePort", "proxy", "pod", "ClusterIP", "NodePort", "proxy", "other")}
	if nodeOf(from.addr) == "" {
		a.kind = policies.Pick(d, "NodePort", "proxy")
	}
	if a.kind == "other" {
		a.to = netip.AddrPortFrom(policies.Pick(d, nodeAddr(entry), g.outside[0].addr), backendPort)
		if d.IntN(3) == 0 {
			a.network, a.to = "tcp", netip.AddrPortFrom(dnsAddr, 53)
		}
	}
	return g.judged(a)
}

// judged adds the destination and the verdict. It knows by itself what the nodes translate.
func (g *guarded) judged(a attempt) attempt {
	from, i, pod, entry := a.from, a.pod, g.pods[a.pod].addr, a.entry
	backend, node := netip.AddrPortFrom(pod, backendPort), nodeAddr(entry)
	passes := func(from netip.Addr, to netip.AddrPort) bool { return g.judge.passes(from, to, a.network) }
	switch a.kind {
	case "pod":
		a.to, a.allowed = backend, passes(from.addr, backend)
	case "ClusterIP":
		a.to, a.allowed = netip.MustParseAddrPort(fmt.Sprintf("10.96.1.%d:81", i+1)), passes(from.addr, backend)
	case "other":
		a.allowed = passes(from.addr, a.to)
	case "proxy":
		a.network, a.to, a.path = "tcp", netip.AddrPortFrom(node, 80), fmt.Sprint("/s", i+1)
		a.allowed = passes(from.addr, a.to) && passes(podCIDR(entry).Addr(), netip.AddrPortFrom(pod, httpPort))
	case "NodePort":
		a.to = netip.AddrPortFrom(node, uint16(30001+i))
		first, source := backend, node
		if nodeOf(from.addr) != nodeOf(node) {
			first = a.to
		}
		if nodeOf(node) == nodeOf(pod) || g.local {
			source = from.addr
		}
		a.allowed = first == backend && from.addr == pod || g.judge.allows(networkingv1.PolicyTypeEgress, from.addr, first,
			a.network) && g.judge.allows(networkingv1.PolicyTypeIngress, source, backend, a.network)
		a.allowed = a.allowed && (!g.local || nodeOf(node) == nodeOf(pod) || first == backend)
	}
	return a
}

// try makes the connection. DNS and the proxy only answer questions.
func (a attempt) try(within time.Duration) error {
	if a.path == "" && a.to.Port() != 53 {
		_, err := a.ask(within)
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: a.from.addr.AsSlice()}}
	var c net.Conn
	if err := a.from.ns.Do(func() (err error) { c, err = dialer.DialContext(ctx, "tcp", a.to.String()); return err }); err != nil {
		return err
	}
	defer c.Close()
	if a.path == "" {
		return nil
	}
	context.AfterFunc(ctx, func() { c.Close() })
	fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: site\r\n\r\n", a.path)
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err == nil && res.StatusCode != http.StatusOK {
		err = errors.New(res.Status)
	}
	return err
}

func (g *guarded) explain(a attempt) (explain.Result, error) {
	w, to := g.explained(g.snapshot), a.to.String()
	w.Pods, w.ProxyService = g.objects, model.IngressService
	w.SetPolicyEngine(&netpol.EngineState{Mode: netpol.Enforce, ProxyPods: netpol.ProxyPods(nil)})
	if a.path != "" {
		to = "http://" + to + a.path
	}
	return trace.Explain(w, explain.Query{To: to, From: a.from.name, Protocol: a.network})
}

func (g *guarded) compare(a attempt) error {
	r, err := g.explain(a)
	if err != nil {
		return err
	}
	err = a.try(map[bool]time.Duration{true: poll.Timeout, false: silence}[a.allowed])
	if (err == nil) == a.allowed && (r.Verdict == explain.Delivered) == a.allowed && r.Doubt == "" {
		return nil
	}
	var text strings.Builder
	_ = printer.WriteResult(&text, r, layout.Layout{Verbose: true}) // into memory
	return fmt.Errorf("%s%s: the evaluator allows it: %t; packets: %v; explain:\n%s", a.connection, a.path, a.allowed, err,
		&text)
}

func policySource(seed uint64) policies.Source {
	return policies.Source{Rand: rand.New(rand.NewPCG(seed, 0)), Namespaces: []string{"default", "shop"},
		Blocks: []networkingv1.IPBlock{{CIDR: "0.0.0.0/0", Except: []string{"10.0.0.0/8", "172.30.0.12/32"}},
			{CIDR: "10.244.0.0/16", Except: []string{"10.244.2.0/31", "10.244.3.0/24"}}, {CIDR: "172.30.0.0/28"},
			{CIDR: "10.96.0.0/12"}, {CIDR: "128.0.0.0/1"}}}
}

func TestPacketsExplainAndAnEvaluatorAgreeOnNetworkPolicies(t *testing.T) {
	g, d := newGuarded(t), policySource(51)
	seen := map[string]int{}
	for round := 0; round < policyRounds && !t.Failed(); round++ {
		g.redraw(d)
		var tries sync.WaitGroup
		var failures atomic.Int64
		for range perRound {
			a := g.attempt(d.Rand)
			seen[fmt.Sprintf("%s allowed=%t", a.kind, a.allowed)]++
			tries.Go(func() {
				if err := g.compare(a); err != nil && failures.Add(1) < 5 {
					t.Errorf("round %d: %v", round, err)
				}
			})
		}
		tries.Wait()
	}
	t.Log(seen)
	for kind, n := range seen {
		if n < 100 || len(seen) < 10 {
			t.Errorf("%d connections of the kind %s are too little variety", n, kind)
		}
	}
}
