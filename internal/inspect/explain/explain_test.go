package explain_test

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"

	"minato/internal/dns"
	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/text/layout"
	"minato/test/kit/filesource"
	"minato/test/kit/scripttest"
)

//go:embed testdata/world.yaml
var common []byte

var update = flag.Bool("update", false, "write what comes out into the scripts")

// world parses API objects. Pod default/client runs on node1 and belongs to no Service. No heartbeats come from the
// silent nodes.
func world(t testing.TB, data []byte, silent ...string) explain.World {
	t.Helper()
	var objects filesource.Objects
	if err := objects.Parse("world.yaml", data); err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	objects.Populate(b)
	table, err := dns.NewTable(dns.Zone{Domain: "cluster.local"})
	if err != nil {
		t.Fatal(err)
	}
	snapshot := b.Current().WithDeadNodes(silent, model.EmptySnapshot())
	if err := table.Publish(t.Context(), snapshot, nil); err != nil {
		t.Fatal(err)
	}
	return explain.World{
		Snapshot: snapshot, Names: table.View(), ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12")},
		LANClient:    machine{},
		ProxyService: model.ServiceName{Namespace: "kube-system", Name: "minato-ingress"},
		DNSService:   model.ServiceName{Namespace: "kube-system", Name: "kube-dns"}, HasNodeLocalDNS: true,
		Pods: api{podsOf(t, data), policiesOf(t, data)},
		ResolveUpstream: func(name string) ([]netip.Addr, error) {
			switch name {
			case "www.example.com", "db.example.com":
				return []netip.Addr{netip.MustParseAddr("203.0.113.10")}, nil
			case "www.example.com.wild.test", "intranet.wild.test":
				return []netip.Addr{netip.MustParseAddr("203.0.113.99")}, nil
			case "silent.example.com":
				return nil, errors.New("timeout")
			}
			return nil, nil
		},
	}
}

// machine refuses connections to the ranges of Services and pods.
type machine struct {
	explain.NopSource
	gateway netip.Addr
	alone   netip.Addr // if valid, the only client that gets to the nodes
}

func (machine) Refuses(a netip.Addr) (bool, error) {
	return netip.MustParsePrefix("10.96.0.0/12").Contains(a) || netip.MustParsePrefix("10.244.0.0/16").Contains(a), nil
}

func (m machine) NextHop(netip.Addr) netip.Addr { return m.gateway }

func (m machine) BlocksClient(client, to netip.Addr) bool {
	return m.alone.IsValid() && client != m.alone && to.Is4() && to.As4()[0] == 172
}

// emptyNodes are nodes on which no program listens.
type emptyNodes struct {
	explain.NopSource
	asked *int
}

func (emptyNodes) CanReadSockets() (ofNodes, ofPods bool) { return true, false }

func (n emptyNodes) IsListening(string, netip.AddrPort, model.Protocol) (bool, error) {
	*n.asked++
	return false, nil
}

// pods holds the pods of a world.yaml and stands in for the API.
type pods []model.Pod

func podsOf(t testing.TB, data []byte) (all pods) {
	t.Helper()
	for doc := range bytes.SplitSeq(data, []byte("\n---\n")) {
		var list struct{ Items []corev1.Pod }
		var one corev1.Pod
		if err := errors.Join(yaml.Unmarshal(doc, &list), yaml.Unmarshal(doc, &one)); err != nil {
			t.Fatal(err)
		}
		for _, p := range append(list.Items, one) {
			if p.Kind == "Pod" {
				if p.Namespace == "" {
					p.Namespace = "default"
				}
				all = append(all, kube.ConvertPod(&p))
			}
		}
	}
	return all
}

// api adds the NetworkPolicies of a world.yaml, by namespace.
type api struct {
	pods
	policies map[string][]model.NetworkPolicy
}

func (a api) NetworkPolicies(namespace string) []model.NetworkPolicy { return a.policies[namespace] }

func (api) Webhooks(model.ServiceName) []facts.Webhook { return nil }

func (api) NamespaceLabels(string) (map[string]string, bool) { return nil, false }

func policiesOf(t testing.TB, data []byte) map[string][]model.NetworkPolicy {
	t.Helper()
	all := map[string][]model.NetworkPolicy{}
	for doc := range bytes.SplitSeq(data, []byte("\n---\n")) {
		var o networkingv1.NetworkPolicy
		if err := yaml.Unmarshal(doc, &o); err != nil {
			t.Fatal(err)
		}
		if o.Kind != "NetworkPolicy" {
			continue
		}
		policy, err := kube.ConvertNetworkPolicy(&o)
		if err != nil {
			t.Fatal(err)
		}
		all[o.Namespace] = append(all[o.Namespace], policy)
	}
	return all
}

func (p pods) find(is func(model.Pod) bool) (model.Pod, bool) {
	if i := slices.IndexFunc(p, is); i >= 0 {
		return p[i], true
	}
	return model.Pod{}, false
}

func (p pods) Pod(namespace, name string) (model.Pod, bool) {
	return p.find(func(o model.Pod) bool { return o.Namespace == namespace && o.Name == name })
}

func (p pods) PodByIP(a netip.Addr) (model.Pod, bool) {
	return p.find(func(o model.Pod) bool { return o.Addr == a && !o.HostNetwork })
}

func (p pods) PodsInNamespace(namespace string) (in []model.Pod) {
	for _, o := range p {
		if o.Namespace == namespace {
			in = append(in, o)
		}
	}
	return in
}

func (p pods) PodsMatching(selector string) (fit []model.Pod) {
	for _, o := range p {
		if labels.SelectorFromSet(labelsOf(selector)).Matches(labels.Set(o.Labels)) {
			fit = append(fit, o)
		}
	}
	return fit
}

func (p pods) SelectedPods(namespace, selector string) ([]model.Pod, bool) {
	return pods(p.PodsMatching(selector)).PodsInNamespace(namespace), true
}

func (p pods) PodsOnNode(node string) (on []model.Pod) {
	for _, o := range p {
		if o.Node == node {
			on = append(on, o)
		}
	}
	return on
}

// ServicesBySliceName returns two slices whose names resemble the Service "lost", but whose labels do not name it.
func (p pods) ServicesBySliceName(string) map[string]string {
	return map[string]string{"lost-1": "", "lost-2": "lots", "web-1": "web"}
}

func labelsOf(selector string) labels.Set {
	set := labels.Set{}
	for r := range strings.SplitSeq(selector, ",") {
		k, v, _ := strings.Cut(r, "=")
		set[k] = v
	}
	return set
}

// TestScripts runs testdata/*.txtar. Each script tests one behaviour: every file in it whose name starts with "minato
// explain" holds the output of that command and its exit code. The objects come from testdata/world.yaml and from
// world.yaml in the script. --cause at the end of a command leaves only the verdict, the cause and the cure.
func TestScripts(t *testing.T) {
	scripttest.Scripts{Dir: "testdata", MinScripts: 20, Update: *update}.Run(t, func(t *testing.T) scripttest.SectionFunc {
		objects, silent, sessions := common, []string(nil), []explain.Session(nil)
		var direct []byte
		return func(name string, text []byte) (string, bool) {
			switch args, isCommand := strings.CutPrefix(name, "minato explain "); {
			case isCommand:
				w := world(t, objects, silent...)
				w.Nodes = spreaders{speakers{sessions: sessions}, direct}
				return command(t, w, strings.Fields(args)), true
			case name == "silent nodes":
				silent = strings.Fields(string(text))
			case name == "direct.yaml":
				direct = text
			case name == "sessions":
				sessions = sessionsOf(string(text))
			case name == "world.yaml":
				objects = bytes.Join([][]byte{objects, text}, []byte("---\n"))
			default:
				t.Fatalf("file %q is no command", name)
			}
			return "", false
		}
	})
}

func command(t *testing.T, w explain.World, args []string) string {
	if args[0] == "--all" {
		var b strings.Builder
		r := check.Run(w, strings.TrimPrefix(strings.Join(args[1:], " "), "-n "))
		_ = printer.WriteReport(&b, r, layout.Layout{Verbose: true}) // a Builder takes everything
		return fmt.Sprintf("%sexit %d\n", &b, r.ExitCode(false))
	}
	q := explain.Query{To: args[0]}
	for i := 1; i+1 < len(args); i += 2 {
		switch args[i] {
		case "--from":
			q.From = args[i+1]
		case "--protocol":
			q.Protocol = args[i+1]
		case "-n":
			q.Namespace = args[i+1]
		default:
			t.Fatalf("no flag %s", args[i])
		}
	}
	r, err := trace.Explain(w, q)
	if err != nil {
		if !errors.Is(err, explain.ErrInvalidQuery) {
			t.Errorf("%v is no ErrInvalidQuery", err)
		}
		return "error: " + err.Error() + "\n"
	}
	var b bytes.Buffer
	if err := printer.WriteResult(&b, r, layout.Layout{Verbose: true}); err != nil {
		t.Fatal(err)
	}
	checkLayouts(t, r)
	if wrong := r.Fails() || r.Doubt != ""; (r.Cause != "") != wrong || (r.Fix != "") != wrong {
		t.Errorf("%s: the cause is %q, and the cure %q", args, r.Cause, r.Fix)
	}
	if slices.Contains(args, "--cause") {
		return fmt.Sprintf("%s\n%s%sexit %d\n", r.Headline(), line("cause: ", r.Cause), line("cure: ", r.Fix),
			r.Verdict.ExitCode())
	}
	fmt.Fprintf(&b, "exit %d\n", r.Verdict.ExitCode())
	return b.String()
}

func line(label, text string) string {
	if text == "" {
		return ""
	}
	return label + text + "\n"
}

func TestResultAsJSON(t *testing.T) {
	r, err := trace.Explain(world(t, common), explain.Query{To: "web:80", From: "pod/default/client"})
	if err != nil {
		t.Fatal(err)
	}
	got, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	got = append(got, '\n')
	if *update {
		if err := os.WriteFile("testdata/web.json", got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile("testdata/web.json")
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(string(want), string(got)); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
}

func TestAMachineBetweenClientAndNodesKeepsOthersOut(t *testing.T) {
	w := world(t, common)
	host, stranger := netip.MustParseAddr("172.30.0.1"), netip.MustParseAddr("192.0.2.7")
	w.LANAddrs = []netip.Addr{host}
	w.LANClient = machine{alone: host}
	for _, tt := range []struct {
		from, to string
		want     explain.Verdict
	}{
		{"lan", "172.30.0.11:30080", explain.Delivered},
		{host.String(), "172.30.0.11:30080", explain.Delivered},
		{stranger.String(), "172.30.0.11:30080", explain.Dropped}, // a NodePort
		{stranger.String(), "172.30.0.12:9", explain.Dropped},     // no program listens there
		{stranger.String(), "172.30.0.1:6443", explain.Dropped},   // the API
		{"pod/default/client", "172.30.0.12:30080", explain.Delivered},
	} {
		r, err := trace.Explain(w, explain.Query{To: tt.to, From: tt.from})
		if err != nil || r.Verdict != tt.want {
			t.Errorf("%s from %s: %s, %v, want %s", tt.to, tt.from, r.Verdict, err, tt.want)
		}
		if keptOut := strings.Contains(r.Reason, "lets only itself connect"); keptOut != (tt.want == explain.Dropped) {
			t.Errorf("%s from %s: %s", tt.to, tt.from, r.Reason)
		}
	}
}

// A text of 5,000 lines would be useless, so the text counts endpoints by node. JSON lists them all.
func TestLargeServicesAreSummarised(t *testing.T) {
	var yaml strings.Builder
	yaml.WriteString(
		"{apiVersion: v1, kind: Service, metadata: {name: large}, spec: {clusterIP: 10.96.9.9, ports: [{port: 80}]}}\n---\n" +
			"{apiVersion: v1, kind: Service, metadata: {name: large-headless}, spec: {clusterIP: None, ports: [{port: 80}]}}\n")
	for i := range 2 {
		for n := range 5 {
			fmt.Fprintf(&yaml,
				"---\napiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: %d-%d, labels: {kubernetes.io/service-name: %s}}\n"+
					"addressType: IPv4\nports: [{port: 80}]\nendpoints:\n", i, n, []string{"large", "large-headless"}[i])
			for e := range 1000 {
				fmt.Fprintf(&yaml, "- {addresses: [10.244.%d.%d], nodeName: node%d, conditions: {ready: %t}}\n", 10*n+e/250,
					1+e%250, 1+e%3, e%10 != 0)
			}
		}
	}
	w := world(t,
		[]byte(yaml.String()+
			"---\n{apiVersion: v1, kind: Node, metadata: {name: node1}, spec: {podCIDR: 10.244.0.0/16}, status: {addresses: [{type: InternalIP, address: 172.30.0.11}]}}\n"))
	for _, to := range []string{"svc/large", "large-headless:80", "svc/large-headless"} {
		r, err := trace.Explain(w, explain.Query{To: to})
		if err != nil {
			t.Fatal(err)
		}
		var text strings.Builder
		if err := printer.WriteResult(&text, r, layout.Layout{Verbose: true}); err != nil {
			t.Fatal(err)
		}
		if len(r.Backends) != 4500 || len(r.Excluded) != 500 || strings.Count(text.String(), "\n") > 20 ||
			text.Len() > 2000 ||
			!strings.Contains(text.String(), "33.3%  1500 endpoints on node1") {
			t.Errorf("%s: %d backends, %d left out\n%s", to, len(r.Backends), len(r.Excluded),
				text.String()[:min(text.Len(), 3000)])
		}
	}
}

// The endpoints of this Service are its own NodePort on every node, so the number of paths multiplies with every hop.
func TestWaysBetweenNodesAreFollowedOnce(t *testing.T) {
	const nodes = 12
	yaml := "{apiVersion: v1, kind: Service, metadata: {name: round}, spec: {type: NodePort, clusterIP: 10.96.1.3, ports: [{port: 80, nodePort: 30099}]}}\n" +
		"---\n{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: round-1, labels: {kubernetes.io/service-name: round}}, " +
		"addressType: IPv4, ports: [{port: 30099}], endpoints: [{addresses: [172.30.0.1]}"
	for i := 1; i < nodes; i++ {
		yaml += fmt.Sprintf(", {addresses: [172.30.0.%d]}", i+1)
	}
	yaml += "]}\n"
	for i := range nodes {
		yaml += fmt.Sprintf(
			"---\n{apiVersion: v1, kind: Node, metadata: {name: node%02d}, status: {addresses: [{type: InternalIP, address: 172.30.0.%d}]}}\n", i+1, i+1)
	}
	w := world(t, []byte(yaml))
	asked := 0
	w.Nodes = emptyNodes{asked: &asked}
	r, err := trace.Explain(w, explain.Query{To: "svc/round"})
	if err != nil || r.Verdict != explain.Refused {
		t.Errorf("%s, %v", r.Verdict, err)
	}
	if asked > 5*nodes*nodes { // up to 5 hops, each between any two nodes
		t.Errorf("looked for programs on nodes %d times", asked)
	}
}
