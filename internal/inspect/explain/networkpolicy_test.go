package explain_test

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/trace"
	"minato/internal/inspect/remote"
	"minato/internal/model"
	"minato/internal/text/layout"
)

// enforcing returns the cluster of testdata/policies.yaml with more documents, as --kubeconfig sees it.
func enforcing(t *testing.T, more string) explain.World {
	t.Helper()
	common, err := os.ReadFile("testdata/policies.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var objects []runtime.Object
	for document := range strings.SplitSeq(string(common)+more, "---\n") {
		text, err := yaml.YAMLToJSON([]byte(document))
		if err != nil {
			t.Fatal(err)
		}
		o, _, err := scheme.Codecs.UniversalDeserializer().Decode(text, nil, nil)
		if err != nil {
			t.Fatalf("%v\n%s", err, document)
		}
		objects = append(objects, o)
	}
	c, err := remote.FromManifests(t.Context(), objects, nil)
	if err != nil {
		t.Fatal(err)
	}
	c.World.FromManifests = false
	return c.World
}

// policy returns the document of NetworkPolicy p in a namespace.
func policy(namespace, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p, namespace: %s}, "+
		"spec: {%s}}\n", namespace, spec)
}

func explained(t *testing.T, w explain.World, q explain.Query) (explain.Result, string) {
	t.Helper()
	r, err := trace.Explain(w, q)
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	if err := printer.WriteResult(&text, r, layout.Layout{Verbose: true}); err != nil {
		t.Fatal(err)
	}
	return r, text.String()
}

type policyCase struct {
	name, policies string
	to, from       string
	want           explain.Verdict
	says           []string // a leading "!" means that the output must not have the text
	noFix          string   // a part of the reason why no policy is printed
	change         func(*explain.World)
}

const (
	cart     = "pod/shop/cart"
	outsider = "198.51.100.7"
	anyPort  = "{to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}}}]}"
	fromCart = "ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: cart}}}]}]"
)

func planned(w *explain.World) { w.FromManifests = true }

func egress(rules string) string { return policy("shop", "policyTypes: [Egress], egress: ["+rules+"]") }

func fromBlock(cidr string) string {
	return policy("default", "ingress: [{from: [{ipBlock: {cidr: '"+cidr+"'}}]}]")
}

var policyCases = []policyCase{
	{name: "no policy, no word about them", to: "web.default:80", from: cart, want: explain.Delivered,
		says: []string{"!netpol", "!NetworkPolic", "!mesh", "!policy APIs"}},
	{name: "deny all", policies: policy("default", ""), to: "web.default:80", from: cart, want: explain.Dropped,
		says: []string{"dropped: NetworkPolicy default/p blocks ingress from pod shop/cart to pod default/web-a at 8080/tcp",
			"which allows no ingress", "enforces NetworkPolicies: this is assumed", "others refuse it", "!canary"}},
	{name: "allowed", policies: policy("default", fromCart), to: "web.default:80", from: cart, want: explain.Delivered,
		says: []string{"at 8080/tcp: allowed by default/p", "!assumed", "!YAML"}},
	{name: "one of two backends lacks the named port", policies: policy("default", "ingress: [{ports: [{port: http}]}]"),
		to: "web.default:80", from: cart, want: explain.Delivered,
		says: []string{"1 will not answer; but NetworkPolicy default/p", "web-b on node2 (dropped: blocked by"}},
	{name: "the port of the Service", policies: policy("default", "ingress: [{ports: [{port: 80}]}]"),
		to: "web.default:80", from: cart, want: explain.Dropped,
		says: []string{"allows it only to port 80/tcp",
			"the Service's port 80, but NetworkPolicies see the backend's port 8080"}},
	{name: "the NodePort", policies: policy("default", "ingress: [{ports: [{port: 30080}]}]"), to: "172.30.0.11:30080",
		from: outsider, want: explain.Dropped, says: []string{"default/p: a rule allows the NodePort 30080",
			"change port 30080 to 8080", `!"0.0.0.0/0"`, "198.51.100.7/32", "!172.30.0.11/32"}},
	{name: "masquerading is no cause if the client is not allowed either", policies: policy("default", ""),
		to: "172.30.0.12:30080", from: outsider, want: explain.Dropped, says: []string{"default/p: no rule allows any"}},
	{name: "the API server is no pod", to: "10.96.0.1:443", from: cart, want: explain.Dropped,
		policies: egress("{to: [{namespaceSelector: {}}]}") + `---
{apiVersion: v1, kind: Service, metadata: {name: kubernetes, namespace: default},
  spec: {clusterIP: 10.96.0.1, ports: [{port: 443}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [{addresses: [192.0.2.6]}],
  metadata: {name: kubernetes, namespace: default, labels: {kubernetes.io/service-name: kubernetes}},
  ports: [{name: "", port: 6443, protocol: TCP}]}
`, says: []string{"the API server, which no podSelector or namespaceSelector matches"}},
	{name: "the address of the Service", policies: egress("{to: [{ipBlock: {cidr: 10.96.0.0/12}}]}"),
		to: "10.96.0.20:80", from: cart, want: explain.Dropped, says: []string{"the Service's address 10.96.0.20", "!DNS pods"}},
	{name: "an endpoint that names no pod", policies: policy("default", ""), to: "10.96.0.21:8080", from: cart,
		want: explain.Dropped, says: []string{"to pod default/web-a"}},
	{name: "a machine outside", policies: egress("{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [198.51.100.0/24]}}]}"),
		to: outsider + ":443", from: cart, want: explain.Dropped, says: []string{`cidr: "198.51.100.7/32"`}},
	{name: "a block of the other family", policies: fromBlock("0.0.0.0/0"), to: "[fd00:2::5]:8080", from: cart,
		want: explain.Dropped},
	{name: "the client's second address", policies: fromBlock("fd00:1::9/128"), to: "[fd00:2::5]:8080", from: cart,
		want: explain.Delivered, says: []string{"Cilium"}},

	{name: "DNS is forgotten", policies: egress(anyPort), to: "web.default:80", from: cart, want: explain.NoSuchName,
		says: []string{"blocks egress from pod shop/cart to pod kube-system/coredns at 53/udp",
			"[{port: 53, protocol: TCP}, {port: 53, protocol: UDP}]"}},
	{name: "an address needs no DNS", policies: egress(anyPort), to: "svc/default/web", from: cart, want: explain.Delivered,
		says: []string{"!coredns"}},
	{name: "DNS only over UDP", policies: egress(anyPort + ", {ports: [{port: 53, protocol: UDP}]}"), to: "web.default:80",
		from: cart, want: explain.Delivered, says: []string{"too large for UDP", "!YAML"}},
	{name: "the DNS pods are isolated", policies: policy("kube-system", ""), to: "web.default:80", from: cart,
		want: explain.NoSuchName, says: []string{"kube-system/p blocks ingress"}},
	{name: "all steps are blocked", policies: egress("") + policy("default", ""), to: "web.default:80", from: cart,
		want: explain.NoSuchName, says: []string{"the next step fails too"}},

	{name: "a node reaches its own pods", policies: policy("default", ""), to: "10.244.1.5:8080", from: "node/node1",
		want: explain.Delivered, says: []string{"!netpol"}},
	{name: "but no others", policies: policy("default", ""), to: "10.244.2.5:9090", from: "node/node1",
		want: explain.Dropped, says: []string{`"172.30.0.11/32"`, `"10.244.1.0/32"`}},
	{name: "a tunnel has another address", policies: fromBlock("172.30.0.0/24"), to: "10.244.2.5:8080", from: "node/node1",
		want: explain.Delivered, says: []string{"flannel's 10.244.1.0, the engine blocks this ingress"}},
	{name: "a known tunnel decides", policies: fromBlock("172.30.0.0/24"), to: "10.244.2.5:9090", from: "node/node1",
		change: func(w *explain.World) { w.FlannelVXLAN["node1"] = true }, want: explain.Dropped,
		says: []string{"from node node1 (its tunnel, 10.244.1.0)", `!"172.30.0.11/32"`, "!masqueraded"}},
	{name: "hostNetwork has no labels", policies: policy("default", fromCart), to: "10.244.2.5:9090",
		from: "pod/shop/host",
		want: explain.Dropped, says: []string{"hostNetwork count by their labels, the engine allows"}},
	{name: "hostNetwork is not isolated", policies: egress(""), to: "10.244.2.5:8080", from: "pod/shop/host",
		want: explain.Delivered, says: []string{"shop/p would block this egress"}},
	{name: "a pod reaches its own address", policies: policy("default", "policyTypes: [Ingress, Egress]"),
		to: "10.244.1.5:8080", from: "pod/default/web-a", want: explain.Delivered, says: []string{"!netpol"}},
	{name: "itself through a Service, one direction", policies: policy("default", ""), to: "10.96.0.21:8080",
		from: "pod/default/web-a", want: explain.Delivered, says: []string{"unless both directions are allowed"}},
	{name: "itself through a Service, both directions", policies: policy("default", "policyTypes: [Ingress, Egress]"),
		to: "10.96.0.21:8080", from: "pod/default/web-a", want: explain.Dropped},
	{name: "kube-router mixes the directions", policies: policy("default", "policyTypes: [Ingress, Egress], ingress: [{}]"),
		to: "10.244.2.5:8080", from: "pod/default/web-a", want: explain.Dropped, says: []string{"kube-router allows this egress"}},

	{name: "only the other node's backend sees a masqueraded source", policies: fromBlock(outsider + "/32"),
		to: "172.30.0.11:30080", from: outsider, want: explain.Delivered,
		says: []string{"from 198.51.100.7 to pod default/web-a at 8080/tcp: allowed",
			"from node node1 to pod default/web-b at 8080/tcp: denied", "externalTrafficPolicy: Local keeps"}},
	{name: "a load balancer may choose another node", policies: fromBlock(outsider + "/32"), to: "192.0.2.80:8080",
		from: outsider, want: explain.Delivered, says: []string{"enters at another node, which masquerades it, the engine blocks"}},
	{name: "the NodePort of another node is an address", policies: egress(anyPort), to: "172.30.0.12:30080", from: cart,
		want: explain.Dropped, says: []string{"to node node2 at 30080/tcp", "at the client, the engine allows"}},
	{name: "that of the own node is not", policies: egress(anyPort), to: "172.30.0.11:30080", from: cart,
		want: explain.Delivered},

	{name: "any pod, all are denied", policies: policy("default", ""), to: "web:80", want: explain.Dropped},
	{name: "any pod, all are allowed", policies: policy("default", "ingress: [{from: [{podSelector: {}}]}]"), to: "web:80",
		want: explain.Delivered, says: []string{"allowed by", "!may"}},
	{name: "any pod, some are allowed", policies: policy("default", fromCart), to: "web:80", want: explain.Delivered,
		says: []string{"unknown: NetworkPolicy default/p may block some clients",
			"only from pods with app=cart in any namespace",
			"name one with --from pod/default/NAME", "!YAML"}},

	{name: "the Ingress proxy is kept out", policies: policy("default", fromCart), to: "http://web.test/", from: outsider,
		want: explain.Refused, says: []string{"502 or 504", "ingress from pod kube-system/traefik to pod default/web-a"}},
	{name: "the Ingress proxy may not leave", policies: policy("kube-system", "policyTypes: [Egress]"),
		to: "http://web.test/", from: outsider, want: explain.Refused, says: []string{"egress from pod kube-system/traefik"}},
	{name: "the Ingress proxy is let in", to: "http://web.test/", from: outsider, want: explain.Delivered,
		policies: policy("default", "ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: traefik}}}]}]")},
	{name: "an unknown controller", policies: policy("default", fromCart), to: "http://other.test/", from: outsider,
		want: explain.Delivered, says: []string{"from the Ingress controller", "may be denied", "not known here"}},
	{name: "an unknown controller, and no rule", policies: policy("default", ""), to: "http://other.test/", from: outsider,
		want: explain.Refused, noFix: "the labels of the Ingress controller, which are not known"},

	{name: "a node's address also stands for the clients of a NodePort", policies: policy("default", ""),
		to: "10.244.2.5:8080", from: "node/node1", want: explain.Dropped, noFix: "all clients of Service default/web"},
	{name: "also if they reach only a pod with the same labels", to: "10.244.2.6:8080", from: "node/node1",
		policies: policy("default", "") + `---
{apiVersion: v1, kind: Pod, metadata: {name: web-c, namespace: default, labels: {app: web}}, spec: {nodeName: node2},
  status: {podIP: 10.244.2.6}}
`, want: explain.Dropped, noFix: "all clients of Service default/web"},
	{name: "the client's neighbours are not known", policies: policy("default", ""), to: "svc/default/web", from: cart,
		change: func(w *explain.World) { w.Pods = unlisted{w.Pods} }, want: explain.Dropped, noFix: "the right to list"},
	{name: "a load balancer has to keep the client's address", policies: policy("default", fromCart),
		to:   "192.0.2.80:8080",
		from: outsider, want: explain.Dropped,
		says: []string{"externalTrafficPolicy: Local in Service default/manual, and apply",
			`"198.51.100.7/32"`, `!cidr: "172.30`, "!\nthen"}},
	{name: "an unknown client gets no wide rule", policies: policy("default", fromCart), to: "192.0.2.80:8080",
		from: "lan",
		want: explain.Dropped, noFix: "--from ADDRESS"},
	{name: "a pod behind a NodePort", policies: policy("default", ""), to: "172.30.0.12:30080", from: cart,
		want: explain.Dropped, noFix: "connect to the ClusterIP"},
	{name: "another workload has more labels", policies: policy("kube-system", ""), to: "10.244.1.80:80",
		from: "pod/default/web-a", want: explain.Dropped, says: []string{"{key: track, operator: DoesNotExist}"}},
	{name: "another workload has the same labels", to: "svc/default/web", from: cart, want: explain.Dropped,
		policies: policy("default", "") + "---\n{apiVersion: v1, kind: Pod, metadata: {name: twin, namespace: shop, labels: {app: cart}}}\n",
		noFix:    "also hold for pod shop/twin"},
	{name: "an address without a known pod", policies: policy("default", ""), to: "svc/default/web", from: "10.244.1.77",
		want: explain.Dropped, noFix: "not known here"},
	{name: "an empty name of a namespace", to: "http://other.test/", from: outsider, want: explain.Refused,
		noFix:    "not known",
		policies: policy("default", "ingress: [{ports: [{port: 1}], from: [{namespaceSelector: {matchLabels: {name: ''}}}]}]")},
	{name: "a pod without labels", policies: policy("default", ""), to: "svc/default/web", from: "pod/shop/meshed",
		want: explain.Dropped, noFix: "give pod shop/meshed a label"},
	{name: "a namespace has no label name", to: "svc/default/web", from: cart, want: explain.Dropped,
		policies: policy("default", "ingress: [{from: [{namespaceSelector: {matchLabels: {name: shop}}}]}]"),
		says:     []string{"name=shop, which namespace shop lacks", "write kubernetes.io/metadata.name in place of name"}},
	{name: "the API server of a managed cluster", policies: policy("default",
		"ingress: [{from: [{namespaceSelector: {}}]}]"),
		to: "web.default.svc:80", from: "apiserver", want: explain.Dropped, noFix: "the addresses of the API server"},

	{name: "a sidecar", to: "svc/default/web", from: "pod/shop/meshed", want: explain.Delivered,
		says: []string{"service mesh Linkerd"}},
	{name: "other policy APIs", to: "svc/web", want: explain.Delivered, says: []string{"CiliumNetworkPolicy.cilium.io"},
		change: func(w *explain.World) { w.ThirdParty.UnreadPolicies = []string{"CiliumNetworkPolicy.cilium.io"} }},
	{name: "manifests have no addresses", policies: fromBlock("10.0.0.0/16"), to: "svc/default/web", from: cart,
		change: planned, want: explain.Delivered, says: []string{"may be denied"}},
	{name: "manifests assume the usual DNS", policies: egress(anyPort), to: "web.default:80", from: cart, change: planned,
		want: explain.NoSuchName, says: []string{"{k8s-app: kube-dns}"}},
	{name: "minato up keeps its verdict", policies: policy("default", ""), to: "web.default:80", from: cart,
		change: func(w *explain.World) { w.PoliciesEnforced = false }, want: explain.Delivered,
		says: []string{"in a cluster that does, the verdict is dropped", "!assumed", "!will not answer"}},
}

type unlisted struct{ explain.PodSource }

func (unlisted) PodsInNamespace(string) []model.Pod { return nil }

func TestNetworkPolicies(t *testing.T) {
	for _, tt := range policyCases {
		t.Run(tt.name, func(t *testing.T) {
			local := ""
			ask := func(policies string) (explain.Result, string) {
				w := enforcing(t, policies)
				if s := w.Snapshot.Service(explain.ParseObjectName(local)); s != nil {
					changed := *s
					changed.ExternalTrafficPolicy = model.Local
					w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) { e.SetService(&changed) })
				}
				if tt.change != nil {
					tt.change(&w)
				}
				return explained(t, w, explain.Query{To: tt.to, From: tt.from})
			}
			r, text := ask(tt.policies)
			if r.Verdict != tt.want {
				t.Errorf("the verdict is not %s", tt.want)
			}
			for _, part := range tt.says {
				if part, absent := strings.CutPrefix(part, "!"); strings.Contains(text, part) == absent {
					t.Errorf("the output has %q: %t", part, absent)
				}
			}
			if t.Log(text); tt.want == explain.Delivered && !strings.Contains(text, "YAML") {
				return
			}
			fix := r.NetworkPolicies
			if local = fix.ServiceNeedingLocalPolicy; tt.noFix+fix.NoFixReason != "" {
				if tt.noFix == "" || !strings.Contains(r.Fix, tt.noFix) || fix.SuggestedYAML != "" ||
					strings.Contains(text, "YAML") {
					t.Errorf("want no policy, because of %q", tt.noFix)
				}
				return
			}
			printed := text[strings.LastIndex(text, "\n\n"):]
			r, text = ask(tt.policies + "---\n" + printed)
			blocked := func(c explain.Backend) bool { return c.Verdict != explain.Delivered }
			if r.Verdict != explain.Delivered || slices.ContainsFunc(r.Backends, blocked) || strings.Contains(text, ": denied") {
				t.Errorf("with the printed policies:\n%s", text)
			}
		})
	}
}

func TestTheObstacleAfterAFixIsNamed(t *testing.T) {
	_, text := explained(t, enforcing(t, egress("")), explain.Query{To: "web.default:81", From: cart})
	if !regexp.MustCompile(`(?m)^then +refused: Service default/web has only 80/tcp`).MatchString(text) {
		t.Error(text)
	}
}

func TestAnAmbientNamespaceIsAMesh(t *testing.T) {
	_, text := explained(t, enforcing(t, ""), explain.Query{To: "svc/default/web", Namespace: "ambient"})
	if !strings.Contains(text, "service mesh Istio") {
		t.Error(text)
	}
}

func TestPolicyDecisionsAsJSON(t *testing.T) {
	r, _ := explained(t, enforcing(t, policy("default", fromCart)), explain.Query{To: "svc/default/web", From: cart})
	got, err := json.Marshal(r.NetworkPolicies)
	const want = `{"enforced":true,"decisions":[{"step":"connection","direction":"ingress","from":"pod shop/cart",` +
		`"to":["pod default/web-a","pod default/web-b"],"port":8080,"protocol":"tcp","verdict":"allowed",` +
		`"policies":["default/p"],"rules":["from pods with app=cart in any namespace"]}]}`
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v", got, err)
	}
}

func TestCheckFindsAPortThatAdmitsNoClient(t *testing.T) {
	for spec, advice := range map[string]string{
		"":                                 "add an ingress rule for port 8080/tcp",
		"ingress: [{ports: [{port: 80}]}]": "change it to 8080",
		"ingress: [{ports: [{port: 8080, protocol: UDP}]}]": "add an ingress rule",
		"ingress: [{ports: [{port: http}]}]":                "", // one of the pods has this name
		"podSelector: {matchLabels: {track: canary}}":       "",
		"policyTypes: [Egress]":                             "",
		fromCart:                                            "allow the clients with an ipBlock", // of its NodePort
	} {
		found := check.Run(enforcing(t, policy("default", spec)), "default").Findings
		found = slices.DeleteFunc(found, func(f check.Entry) bool { return !strings.Contains(f.Reason, "default/p") })
		if advice == "" && len(found) == 0 {
			continue
		}
		if advice == "" || len(found) != 1 || found[0].Name != "web" || found[0].Severity != check.Doubtful ||
			!strings.Contains(found[0].Advice[0], advice) {
			t.Errorf("%s: %+v", spec, found)
		}
	}
}

func TestPoliciesInManifests(t *testing.T) {
	const manifests = `{apiVersion: v1, kind: Pod, metadata: {name: cart, labels: {app: cart}},
 spec: {containers: [{name: cart, image: cart}]}}
---
{apiVersion: monitoring.coreos.com/v1, kind: PodMonitor, metadata: {name: m}}
`
	for _, tt := range []struct {
		name, rule, to string
		want           explain.Verdict
	}{
		{"the labels of a namespace that is not in the files are unknown",
			"{to: [{namespaceSelector: {matchLabels: {name: kube-system}}}]}, {ports: [{port: 6443}]}", "kubernetes.default:443",
			explain.Delivered},
		{"so is the address of the API server", "{to: [{ipBlock: {cidr: 10.0.0.0/8}}]}", "svc/default/kubernetes",
			explain.Delivered},
		{"but it is no pod", "{to: [{namespaceSelector: {}}]}", "kubernetes.default:443", explain.Dropped},
	} {
		r, unread, err := remote.ExplainFiles(t.Context(), manifest.Input{Paths: []string{"-"}, Namespace: "shop",
			Stdin: strings.NewReader(manifests + egress(tt.rule))}, explain.Query{To: tt.to, From: cart})
		if len(unread) > 0 {
			t.Fatal(unread)
		}
		unknown := func(d explain.PolicyDecision) bool { return d.Verdict == "unknown" }
		if err != nil || r.Verdict != tt.want ||
			slices.ContainsFunc(r.NetworkPolicies.Decisions, unknown) != (tt.want == explain.Delivered) {
			t.Errorf("%s: %s, %+v, %v", tt.name, r.Verdict, r.NetworkPolicies, err)
		}
	}
}
