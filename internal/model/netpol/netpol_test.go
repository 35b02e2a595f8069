package netpol_test

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/source/kube"
	"minato/test/kit/policies"
	"minato/test/kit/testenv"
)

type objects = []*networkingv1.NetworkPolicy

func convert(t *testing.T, all objects) (out []model.NetworkPolicy) {
	t.Helper()
	for _, o := range all {
		p, err := kube.ConvertNetworkPolicy(o)
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, p)
	}
	return out
}

func parse(t *testing.T, documents string) (all objects) {
	t.Helper()
	for document := range strings.SplitSeq(documents, "---\n") {
		o := new(networkingv1.NetworkPolicy)
		if err := yaml.UnmarshalStrict([]byte(document), o); err != nil {
			t.Fatalf("%v\n%s", err, document)
		}
		all = append(all, o)
	}
	return all
}

func machine(addr string) netpol.Endpoint {
	a := netip.MustParseAddr(addr)
	return netpol.Endpoint{AddrRange: netip.PrefixFrom(a, a.BitLen())}
}

// pod returns a pod of namespace red, which has the label team=red, or of another one without that label.
func pod(addr, namespace, set string, ports ...model.Port) netpol.Endpoint {
	e := machine(addr)
	own, _ := labels.ConvertSelectorToLabelsMap(set)
	e.Pod = &netpol.Pod{Namespace: namespace, Labels: netpol.Labels{Known: own, Complete: true}, Ports: ports,
		NamespaceLabels: netpol.Labels{Known: map[string]string{netpol.NamespaceNameLabel: namespace}, Complete: true}}
	if namespace == "red" {
		e.Pod.NamespaceLabels.Known["team"] = "red"
	}
	return e
}

// unlabelled hides the labels, ports and address of a pod, and the labels of its namespace.
func unlabelled(e netpol.Endpoint) netpol.Endpoint {
	e.AddrRange = netip.PrefixFrom(e.AddrRange.Addr(), e.AddrRange.Bits()/2).Masked()
	if p := e.Pod; p != nil {
		e.Pod = &netpol.Pod{Namespace: p.Namespace,
			NamespaceLabels: netpol.Labels{Known: map[string]string{netpol.NamespaceNameLabel: p.Namespace}}}
	}
	return e
}

var (
	web8080 = model.Port{Name: "web", Protocol: model.TCP, Port: 8080}
	web8081 = model.Port{Name: "web", Protocol: model.TCP, Port: 8081}
	data    = model.Port{Name: "data", Protocol: model.UDP, Port: 8081}
)

func redPolicy(t *testing.T, spec string) []model.NetworkPolicy {
	t.Helper()
	return convert(t, parse(t, "metadata: {name: p, namespace: red}\nspec: {"+spec+"}"))
}

func TestRules(t *testing.T) {
	server, near := pod("10.0.1.1", "red", "app=a", web8080), pod("10.0.1.2", "red", "app=b")
	far, outside := pod("10.0.2.1", "plain", "app=b"), machine("192.0.2.1")
	for _, tt := range []struct {
		name, spec string
		from       netpol.Endpoint
		want       netpol.Tristate
	}{
		{"a policy without rules denies all", "", near, netpol.No},
		{"an empty rule allows all", "ingress: [{}]", outside, netpol.Yes},
		{"other pods are not isolated", "podSelector: {matchLabels: {app: b}}", near, netpol.Yes},
		{"a policy for egress leaves ingress open", "policyTypes: [Egress]", near, netpol.Yes},
		{"without policyTypes, ingress is isolated", "egress: [{}]", near, netpol.No},
		{"a podSelector means the own namespace", "ingress: [{from: [{podSelector: {}}]}]", far, netpol.No},
		{"all namespaces are no machines", "ingress: [{from: [{namespaceSelector: {}}]}]", outside, netpol.No},
		{"both selectors of a peer must match",
			"ingress: [{from: [{namespaceSelector: {matchLabels: {team: red}}, podSelector: {matchLabels: {app: b}}}]}]",
			far, netpol.No},
		{"one of two peers is enough",
			"ingress: [{from: [{namespaceSelector: {matchLabels: {team: red}}}, {ipBlock: {cidr: 10.0.2.0/24}}]}]",
			far, netpol.Yes},
		{"an exception", "ingress: [{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [192.0.2.0/24]}}]}]", outside, netpol.No},
		{"a block has one family", "ingress: [{from: [{ipBlock: {cidr: 0.0.0.0/0}}]}]", machine("2001:db8::1"), netpol.No},
		{"a block of IPv6", "ingress: [{from: [{ipBlock: {cidr: '2001:db8::/32'}}]}]", machine("2001:db8::1"), netpol.Yes},
		{"a name is the server's", "ingress: [{ports: [{port: web}]}]", near, netpol.Yes},
		{"a name has a protocol", "ingress: [{ports: [{port: web, protocol: UDP}]}]", near, netpol.No},
		{"endPort belongs to the range", "ingress: [{ports: [{port: 80, endPort: 8080}]}]", near, netpol.Yes},
		{"a range ends there", "ingress: [{ports: [{port: 80, endPort: 8079}]}]", near, netpol.No},
		{"unknown labels may match", "ingress: [{from: [{podSelector: {matchLabels: {app: b}}}]}]", unlabelled(near),
			netpol.Unknown},
		{"but not from another namespace", "ingress: [{from: [{podSelector: {matchLabels: {app: b}}}]}]", unlabelled(far),
			netpol.No},
		{"an unknown address in a block", "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]", unlabelled(far), netpol.Yes},
	} {
		c := netpol.Connection{From: tt.from, To: server, Port: 8080, Protocol: model.TCP}
		if got := netpol.Decide(redPolicy(t, tt.spec), netpol.Ingress, c).Allowed; got != tt.want {
			t.Errorf("%s: got %d, want %d", tt.name, got, tt.want)
		}
	}
}

func TestKubeRouterDepartsFromTheSpecification(t *testing.T) {
	client, near := pod("10.0.1.2", "red", "app=b"), pod("10.0.1.1", "red", "app=a", web8080)
	far := pod("10.0.2.1", "plain", "app=a", web8080)
	neighbours := func(string) []model.Pod { return []model.Pod{{Ports: []model.Port{web8080}}} }
	for _, tt := range []struct {
		spec string
		to   netpol.Endpoint
		want string
	}{
		{"policyTypes: [Ingress, Egress], ingress: [{}]", near, "selects both pods"},
		{"policyTypes: [Ingress, Egress], ingress: [{}]", far, ""},
		{"policyTypes: [Egress], ingress: [{}]", near, ""},
		{"egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8}}, {ipBlock: {cidr: 10.0.0.0/16, except: [10.0.2.0/24]}}]}]", far, "except"},
		{"egress: [{to: [{ipBlock: {cidr: 10.0.2.1/32}}, {ipBlock: {cidr: 10.0.0.0/16, except: [10.0.2.0/24]}}]}]", far, ""},
		{"egress: [{ports: [{port: web}]}]", machine("192.0.2.1"), "named port"},
		{"egress: [{ports: [{port: web}]}]", far, ""},
		{"egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8}}], ports: [{port: web}]}]", far, "named port"},
		{"egress: [{to: [{namespaceSelector: {}}], ports: [{port: web}]}]", far, ""},
		{"egress: [{to: [{namespaceSelector: {}}], ports: [{port: typo}]}]", far, "allows all ports"},
		{"egress: [{to: [{namespaceSelector: {}}], ports: [{port: typo}, {port: 80}]}]", far, ""},
		{"egress: [{to: [{namespaceSelector: {}}], ports: [{port: web}]}]", pod("10.0.2.2", "plain", "app=a"), ""},
	} {
		c := netpol.Connection{From: client, To: tt.to, Port: 8080, Protocol: model.TCP}
		got := netpol.KubeRouterDeviation(redPolicy(t, tt.spec), netpol.Egress, c, neighbours)
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s, to %s: got %q, want %q", tt.spec, tt.to.AddrRange, got, tt.want)
		}
	}
}

// oracle reads the API objects themselves, with the selectors of Kubernetes and the ranges of package net.
func oracle(all objects, d netpol.Direction, c netpol.Connection) bool {
	own, other := c.To, c.From
	if d == netpol.Egress {
		own, other = other, own
	}
	isolated := false
	for _, o := range all {
		types := fmt.Sprint(o.Spec.PolicyTypes)
		if o.Spec.PolicyTypes == nil {
			types = "Ingress" + strings.Repeat("Egress", len(o.Spec.Egress))
		}
		if own.Pod == nil || own.Pod.Namespace != o.Namespace || !selects(&o.Spec.PodSelector, own.Pod.Labels) ||
			!strings.Contains(strings.ToLower(types), string(d)) {
			continue
		}
		isolated = true
		for _, r := range o.Spec.Ingress {
			if d == netpol.Ingress && hasPeer(r.From, o.Namespace, other) && hasPort(r.Ports, c) {
				return true
			}
		}
		for _, r := range o.Spec.Egress {
			if d == netpol.Egress && hasPeer(r.To, o.Namespace, other) && hasPort(r.Ports, c) {
				return true
			}
		}
	}
	return !isolated
}

func selects(s *metav1.LabelSelector, l netpol.Labels) bool {
	selector, _ := metav1.LabelSelectorAsSelector(s)
	return s == nil || selector.Matches(labels.Set(l.Known))
}

func hasPeer(peers []networkingv1.NetworkPolicyPeer, namespace string, e netpol.Endpoint) bool {
	holds := func(cidr string) bool {
		_, block, _ := net.ParseCIDR(cidr)
		return block.Contains(e.AddrRange.Addr().AsSlice())
	}
	return peers == nil || slices.ContainsFunc(peers, func(p networkingv1.NetworkPolicyPeer) bool {
		if p.IPBlock != nil {
			return holds(p.IPBlock.CIDR) && !slices.ContainsFunc(p.IPBlock.Except, holds)
		}
		return e.Pod != nil && (p.NamespaceSelector != nil || e.Pod.Namespace == namespace) &&
			selects(p.NamespaceSelector, e.Pod.NamespaceLabels) && selects(p.PodSelector, e.Pod.Labels)
	})
}

func hasPort(ports []networkingv1.NetworkPolicyPort, c netpol.Connection) bool {
	return ports == nil || slices.ContainsFunc(ports, func(p networkingv1.NetworkPolicyPort) bool {
		switch udp := p.Protocol != nil && *p.Protocol == corev1.ProtocolUDP; {
		case udp != (c.Protocol == model.UDP):
			return false
		case p.EndPort != nil:
			return p.Port.IntVal <= int32(c.Port) && int32(c.Port) <= *p.EndPort
		}
		return p.Port == nil || p.Port.IntVal == int32(c.Port) || c.To.Pod != nil &&
			slices.ContainsFunc(c.To.Pod.Ports, func(own model.Port) bool {
				return own.Name == p.Port.StrVal && own.Port == c.Port && own.Protocol == c.Protocol
			})
	})
}

// allConnections joins every two ends. The labels of no pod are a subset of those of another one in its namespace.
func allConnections() (all []netpol.Connection) {
	ends := []netpol.Endpoint{
		pod("10.0.1.1", "red", "app=a,tier=front", web8080, data), pod("10.0.2.1", "red", "app=a,tier=back", web8081),
		pod("fd00::1", "red", "app=b"), pod("10.0.1.2", "plain", "app=b,tier=back", web8080),
		pod("fd00:1::1", "plain", "app=c", data), machine("192.0.2.1"), machine("2001:db8::1"),
	}
	for _, from := range ends {
		for _, to := range ends {
			for _, port := range []uint16{53, 8080, 8081} {
				all = append(all, netpol.Connection{From: from, To: to, Port: port, Protocol: model.TCP},
					netpol.Connection{From: from, To: to, Port: port, Protocol: model.UDP})
			}
		}
	}
	return all
}

func randomPolicies(seed uint64) objects {
	return policies.Source{Rand: rand.New(rand.NewPCG(seed, 0)), Namespaces: []string{"red", "plain"},
		Blocks: []networkingv1.IPBlock{{CIDR: "0.0.0.0/0", Except: []string{"10.0.2.0/24"}}, {CIDR: "10.0.0.0/8"},
			{CIDR: "10.0.1.1/32"}, {CIDR: "::/0", Except: []string{"fd00::/64"}}, {CIDR: "fd00::/16"}}}.Policies("p", 4)
}

var directions = []netpol.Direction{netpol.Egress, netpol.Ingress}

func TestRandomPoliciesDecideAsTheOracleAndMissingFactsNeverMislead(t *testing.T) {
	counts := map[netpol.Tristate]int{}
	for seed := range uint64(100) {
		all := randomPolicies(seed)
		converted := convert(t, all)
		for i, c := range allConnections() {
			for _, d := range directions {
				want := map[bool]netpol.Tristate{true: netpol.Yes, false: netpol.No}[oracle(all, d, c)]
				if got := netpol.Decide(converted, d, c).Allowed; got != want {
					t.Fatalf("seed %d, %s of connection %d: got %d, want %d", seed, d, i, got, want)
				}
				vague := c
				vague.From, vague.To = unlabelled(c.From), unlabelled(c.To)
				got := netpol.Decide(converted, d, vague).Allowed
				if counts[got]++; got != want && got != netpol.Unknown {
					t.Fatalf("seed %d, %s of connection %d without labels: got %d, but it is %d", seed, d, i, got, want)
				}
				if d == netpol.Ingress && want == netpol.Yes &&
					netpol.AdmitsAnyClient(converted, c.To.Pod, c.Port, c.Protocol).Allowed != netpol.Yes {
					t.Fatalf("seed %d: the server of connection %d is said to admit no client", seed, i)
				}
			}
		}
	}
	if min(counts[netpol.No], counts[netpol.Unknown], counts[netpol.Yes]) < 1000 {
		t.Errorf("one answer is too rare: %v", counts)
	}
}

func TestTheSuggestedPolicyAllowsItsConnectionAndChangesNoOther(t *testing.T) {
	connections, suggested := allConnections(), 0
	for seed := range testenv.PropertyTestRounds(uint64(200)) {
		before, d := randomPolicies(seed), directions[seed%2]
		denied := slices.DeleteFunc(slices.Clone(connections), func(c netpol.Connection) bool { return oracle(before, d, c) })
		if len(denied) == 0 {
			continue
		}
		suggested++
		chosen := denied[int(seed)*7%len(denied)]
		isChosen := func(c netpol.Connection) bool {
			return c.From.Pod == chosen.From.Pod && c.To.Pod == chosen.To.Pod && reflect.DeepEqual(c, chosen)
		}
		var a netpol.PolicyBuilder
		a.Add(d, chosen, netpol.Decide(convert(t, before), d, chosen))
		after := slices.Concat(before, parse(t, a.YAML()))
		for _, c := range connections {
			for _, e := range directions {
				if changed := oracle(before, e, c) != oracle(after, e, c); changed != (isChosen(c) && e == d) {
					t.Fatalf("seed %d: %s of %+v has changed: %t\n%s", seed, e, c, changed, a.YAML())
				}
			}
		}
	}
	if suggested < testenv.PropertyTestRounds(100) {
		t.Errorf("only %d policies were suggested", suggested)
	}
}

func TestTheSuggestedPolicyIsolatesNoPodAndOutlastsARollout(t *testing.T) {
	isolating := redPolicy(t, "podSelector: {matchExpressions: [{key: open, operator: DoesNotExist}]}")
	c := netpol.Connection{From: pod("10.0.2.1", "plain", "on=true,pod-template-hash=abc"),
		To: pod("10.0.1.1", "red", "app=a,v=1.0,pod-template-hash=def"), Port: 80, Protocol: model.SCTP}
	var a netpol.PolicyBuilder
	a.Add(netpol.Ingress, c, netpol.Decide(isolating, netpol.Ingress, c))
	const want = `spec:
  podSelector: {matchLabels: {app: a, v: "1.0"}, matchExpressions: [{key: open, operator: DoesNotExist}]}
  policyTypes: [Ingress]
  ingress:
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: plain}}
      podSelector: {matchLabels: {"on": "true"}}
    ports: [{port: 80, protocol: SCTP}]
`
	if got := a.YAML(); !strings.HasSuffix(got, want) {
		t.Errorf("got\n%s", got)
	}
}

func TestTheLabelThatTheNamespaceOfAStandInLacksIsNamed(t *testing.T) {
	nginx := netpol.ProxyPods([]*model.ProxyConfig{{Class: "nginx"}})[1].Pod(nil)
	for _, c := range []struct{ label, value, want string }{
		{"name", "ingress-nginx", "name=ingress-nginx"},
		{netpol.NamespaceNameLabel, "ingress-nginx", ""},
		{netpol.NamespaceNameLabel, "traefik", ""},
	} {
		peer := model.PolicyPeer{Namespaces: &model.Selector{{Key: c.label, Values: []string{c.value}}}}
		policies := []model.NetworkPolicy{{Ingress: true, IngressRules: []model.PolicyRule{{Peers: []model.PolicyPeer{peer}}}}}
		if got := netpol.MissingLabels(policies, netpol.Ingress, nginx); got != c.want {
			t.Errorf("for %s=%s: got %q, want %q", c.label, c.value, got, c.want)
		}
	}
}

func TestEgressReachesTheProxyOnlyIfARuleNamesIt(t *testing.T) {
	proxy := netpol.ProxyPods([]*model.ProxyConfig{{Class: "nginx"}})
	for i, at := range []string{"192.0.2.1:80", "192.0.2.1:23800"} {
		proxy[i].Listeners = []netpol.Listener{{Name: "http", Protocol: model.TCP, Port: 80,
			Addrs: []netip.AddrPort{netip.MustParseAddrPort(at)}}}
	}
	entrances := netpol.NewProxyListeners(proxy, func(string) map[string]string { return nil })
	in := func(namespace string) string {
		return "to: [{namespaceSelector: {matchLabels: {" + netpol.NamespaceNameLabel + ": " + namespace + "}}}]"
	}
	for rule, want := range map[string]uint16{
		in("ingress-nginx"):                                                       23800,
		in("ingress-nginx") + ", ports: [{port: http}]":                           23800,
		in("ingress-nginx") + ", ports: [{port: 80}]":                             23800,
		in("ingress-nginx") + ", ports: [{port: 443}, {port: 80, protocol: UDP}]": 0,
		in("kube-system"):                                                         0,
		"to: [{namespaceSelector: {}}]":                                           0,
		"to: [{namespaceSelector: {}, podSelector: {matchLabels: {app.kubernetes.io/name: minato-ingress}}}]": 80,
		"to: [{namespaceSelector: {}, podSelector: {matchExpressions: [{key: a, operator: DoesNotExist}]}}]":  0,
		"to: [{podSelector: {matchLabels: {app.kubernetes.io/name: minato-ingress}}}]":                        0,
	} {
		policies := []model.NetworkPolicy{entrances.AddListenerRules(redPolicy(t, "egress: [{"+rule+"}]")[0])}
		for _, port := range []uint16{80, 10250, 23800} {
			c := netpol.Connection{From: pod("10.0.1.1", "red", "app=a"), Port: port, Protocol: model.TCP,
				To: netpol.Endpoint{AddrRange: netip.MustParsePrefix("192.0.2.1/32")}}
			if open := netpol.Decide(policies, netpol.Egress, c).Allowed == netpol.Yes; open != (port == want) {
				t.Errorf("%s: port %d is open: %t", rule, port, open)
			}
		}
	}
}
