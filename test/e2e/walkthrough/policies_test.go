//go:build linux

package walkthrough

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

var eagerPods = flag.Int("eager-pods", 4, "how many pods send at once when they start under NetworkPolicies")

const (
	denyAll  = "{policyTypes: [Ingress, Egress]}"
	allowDNS = `{policyTypes: [Egress], egress: [{ports: [{port: 53, protocol: UDP}],
  to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]}]}`
	allowOwn   = "{ingress: [{from: [{podSelector: {}}]}], egress: [{to: [{podSelector: {}}]}]}"
	allowNginx = `{ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}},
  podSelector: {matchLabels: {app.kubernetes.io/name: ingress-nginx}}}]}]}`
)

func policyYAML(name, spec string) string {
	return fmt.Sprintf("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: %s}, spec: %s}\n---\n",
		name, spec)
}

// createAll returns the output of kubectl, with its warnings.
func createAll(t *testing.T, w *world.World, namespace, yaml string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "objects.yaml")
	if err := os.WriteFile(file, []byte("---\n"+yaml), 0o600); err != nil {
		t.Fatal(err)
	}
	return mustVerb(t, w, "kubectl", "create", "-n", namespace, "-f", file)
}

func applyPolicy(t *testing.T, w *world.World, namespace, name, spec string) string {
	t.Helper()
	return createAll(t, w, namespace, policyYAML(name, spec))
}

func mustVerb(t *testing.T, w *world.World, args ...string) string {
	t.Helper()
	r := w.Verb(args...)
	if r.Err != nil {
		t.Fatalf("minato %v: %v\n%s", args, r.Err, r.Output())
	}
	return r.Output()
}

// guardedShop has a web server with an Ingress and a client, in the namespace default.
type guardedShop struct {
	*world.World
	nodes  []string // their addresses
	server string   // its address
}

func newGuardedShop(t *testing.T, c world.Config) guardedShop {
	c.Images, c.Up = []string{"nginx", "busybox"}, append(c.Up, "--take-over-class", "nginx")
	s := guardedShop{World: world.Start(t, c)}
	poll.OKWithin(t, netTime, func() error { return s.Verb("kubectl", "get", "serviceaccount", "default").Err })
	s.Kubectl(t, "run", "web", "--image=nginx", "--port=80", "--expose")
	createAll(t, s.World, "default", shellPod("client", "sleep 1d"))
	s.Kubectl(t, "create", "ingress", "web", "--class=nginx", "--rule=/*=web:80")
	s.Kubectl(t, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=90s")
	s.nodes = strings.Fields(s.Kubectl(t, "get", "nodes", "-o", "jsonpath={.items[*].status.addresses[0].address}"))
	s.server = strings.TrimSpace(s.Kubectl(t, "get", "pod", "web", "-o", "jsonpath={.status.podIP}"))
	s.await(t, "name", "proxy")
	return s
}

func shellPod(name, script string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Pod, metadata: {name: %s, labels: {run: %s}}, spec: {restartPolicy: Never, "+
		"terminationGracePeriodSeconds: 0, containers: [{name: c, image: busybox, command: [sh, -c, %q]}]}}\n---\n",
		name, strings.TrimRight(name, "0123456789"), script)
}

// await waits until exactly these ways to the web server are open: address, name (with address), proxy.
func (s guardedShop) await(t *testing.T, open ...string) {
	t.Helper()
	want := strings.Join(open, " ")
	poll.OKWithin(t, netTime, func() error {
		got := strings.Fields(s.Verb("kubectl", "exec", "client", "--", "sh", "-c", fmt.Sprintf(
			"get() { timeout 1 wget -qO/dev/null $1; }; if get web; then echo name; elif get %s; then echo address; fi",
			world.InURL(s.server))).Stdout)
		proxies := 0
		for _, node := range s.nodes {
			if s.OnLAN("curl", "-fsS", "-m", "1", "http://"+world.InURL(node)).Err == nil {
				proxies++
			}
		}
		if proxies > 0 {
			got = append(got, map[bool]string{true: "proxy", false: "some proxies"}[proxies == len(s.nodes)])
		}
		if strings.Join(got, " ") != want {
			return fmt.Errorf("open are %q, want %q", got, open)
		}
		return nil
	})
}

func (s guardedShop) usualPolicies(t *testing.T) {
	if out := applyPolicy(t, s.World, "default", "deny", denyAll); strings.Contains(out, "Warning") {
		t.Error(out)
	}
	s.await(t)
	applyPolicy(t, s.World, "default", "own", allowOwn)
	s.await(t, "address")
	applyPolicy(t, s.World, "default", "dns", allowDNS)
	applyPolicy(t, s.World, "default", "nginx", allowNginx)
	s.await(t, "name", "proxy")
	wantText(t, mustVerb(t, s.World, "status", "-v"), "4 enforced")
	mustVerb(t, s.World, "diff")
	mustVerb(t, s.World, "explain", "--all", "-n", "default")
}

func TestNetworkPoliciesAreEnforcedAndExplained(t *testing.T) {
	t.Parallel()
	s := newGuardedShop(t, world.Config{Up: []string{"--nodes", fmt.Sprint(2 + *eagerPods/100)}})
	t.Run("the usual policies work as written", s.usualPolicies)
	t.Run("a pod is judged from its first packet", s.eagerPods)
	t.Run("every command knows of a denial", s.denials)
	t.Run("a static pod has the policies of its mirror", s.staticPod)
	t.Run("the rules outlive the process", s.restarts)
	t.Run("a policy that is too large gets an Event", func(t *testing.T) {
		var ports []string
		for port := 80; port < 42000; port += 2 {
			ports = append(ports, fmt.Sprintf("{port: %d}", port))
		}
		applyPolicy(t, s.World, "default", "large", "{ingress: [{ports: ["+strings.Join(ports, ", ")+"]}]}")
		wantEvent(t, s.World, "NetworkPolicy/large", []string{"PolicyTooLarge", "20000 elements"})
		s.await(t, "name")
		wantText(t, s.Verb("explain", "-v", "http://"+world.InURL(s.nodes[0]), "--from", "lan").Output(),
			"refused", "default/large grants nothing")
		s.Kubectl(t, "delete", "networkpolicy", "large")
	})
	t.Run("a cluster of an earlier release only audits", s.modes)
}

func (s guardedShop) eagerPods(t *testing.T) {
	start := func(name, policies string) {
		for i := range *eagerPods {
			policies += shellPod(fmt.Sprint(name, i), fmt.Sprintf("timeout %d wget -qO/dev/null %s/?%s; true",
				map[string]int{"refused": 2, "welcome": 60}[name], world.InURL(s.server), name))
		}
		s.Kubectl(t, "create", "namespace", name)
		poll.OKWithin(t, netTime, func() error { return s.Verb("kubectl", "get", "-n", name, "sa", "default").Err })
		createAll(t, s.World, name, policies)
		poll.OKWithin(t, podTime*8, func() error {
			phases := s.Kubectl(t, "get", "pods", "-n", name, "-o", "jsonpath={.items[*].status.phase}")
			if strings.Contains(phases, "Pending") || strings.Contains(phases, "Running") {
				return fmt.Errorf("the pods are %s", phases)
			}
			return nil
		})
	}
	applyPolicy(t, s.World, "default", "guests", `{ingress: [{from: [{namespaceSelector: {},
  podSelector: {matchExpressions: [{key: run, operator: In, values: [refused, welcome]}]}}]}]}`)
	denials := func() int {
		return len(regexp.MustCompile(`denied .*(deny-guests|default/guests|pod that is gone)`).
			FindAllString(mustVerb(t, s.World, "flows", "-v", "web"), -1))
	}
	before := denials()
	start("welcome", policyYAML("deny-guests", denyAll)+policyYAML("out", "{policyTypes: [Egress], egress: [{ports: [{port: 80}]}]}"))
	if n := denials() - before; n != 0 {
		t.Errorf("%d allowed pods had packets denied:\n%s", n, mustVerb(t, s.World, "flows", "-v", "web"))
	}
	start("refused", policyYAML("deny-guests", denyAll))
	log := s.Kubectl(t, "logs", "web")
	if welcome, refused := strings.Count(log, "?welcome"), strings.Count(log, "?refused"); welcome != *eagerPods ||
		refused != 0 || denials()-before != *eagerPods {
		t.Errorf("the server has seen %d allowed and %d forbidden pods, and %d were denied", welcome, refused, denials()-before)
	}
}

func (s guardedShop) denials(t *testing.T) {
	watch := s.Terminal(t, "/", "minato flows web --watch")
	watch.Expect(t, netTime, "REASON")
	s.Kubectl(t, "delete", "networkpolicy", "nginx")
	s.await(t, "name")
	watch.Expect(t, netTime, `proxy of node\d .* denied .*ingress denied by NetworkPolicy default/deny, `)
	url := "http://" + world.InURL(s.nodes[0])
	why := []string{"refused", "ingress from the proxy of node1 to pod default/web at 80/tcp",
		"for NetworkPolicies, the proxy is a pod with app.kubernetes.io/name=minato-ingress"}
	own := s.Verb("explain", "-v", url, "--from", "lan").Output()
	wantText(t, own, append(why, "the kernel has counted")...)
	wantText(t, s.Verb("explain", "--all").Output(), "the proxy may not connect to port 80 of the pods of Service default/web")
	if strings.Contains(own, "this is assumed") {
		t.Errorf("explain has doubts about minato itself:\n%s", own)
	}
	wantText(t, s.Shell("/", "minato explain -v "+url+" --from node/node1 --kubeconfig "+s.Kubeconfig()).Output(), why...)
	wantText(t, s.OnLAN("curl", "-fsS", "http://"+world.At(s.nodes[0], 10249)+"/metrics").Stdout,
		`minato_network_policies{state="enforce"} 7`, `minato_network_policy_denied_packets_total{direction="ingress"}`)
}

func (s guardedShop) staticPod(t *testing.T) {
	dir := filepath.Join(s.StateDir, "nodes", "node2", "manifests")
	pod := strings.TrimSuffix(shellPod("static", "wget -qO/dev/null web && echo served; sleep 1d"), "---\n")
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(dir+"/pod.yaml", []byte("---\n"+pod), 0o600)); err != nil {
		t.Fatal(err)
	}
	poll.OKWithin(t, podTime, func() error {
		if r := s.Verb("kubectl", "logs", "static-node2"); !strings.Contains(r.Stdout, "served") {
			return errors.New(r.Output())
		}
		return nil
	})
}

func (s guardedShop) restarts(t *testing.T) {
	s.Kill(t)
	if r := s.OnNode("node2", "curl", "-fsS", "-m", "1", world.InURL(s.server)); r.Err == nil &&
		s.OnNode("node1", "curl", "-fsS", "-m", "1", world.InURL(s.server)).Err == nil {
		t.Error("without minato, the web server is open to both nodes")
	}
	for _, args := range [][]string{{"up", "--detach"}, {"up", "--detach", "--replace"}} {
		mustVerb(t, s.World, args...)
		s.await(t, "name")
	}
}

func (s guardedShop) modes(t *testing.T) {
	file := filepath.Join(s.StateDir, "instance.json")
	config, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, regexp.MustCompile(`,\s*"networkPolicy": "enforce"`).ReplaceAll(config, nil), 0); err != nil {
		t.Fatal(err)
	}
	const cure = "minato up --replace --network-policy enforce"
	wantText(t, mustVerb(t, s.World, "up", "--detach", "--replace"), "only audited", cure)
	s.await(t, "name", "proxy")
	wantText(t, mustVerb(t, s.World, "status", "-v"), "only audited", cure)
	wantText(t, mustVerb(t, s.World, "flows", "-v"), "ingress would be denied by")
	wantText(t, applyPolicy(t, s.World, "default", "more", denyAll), "Warning", cure)
	wantText(t, mustVerb(t, s.World, "explain", "-v", "http://"+world.InURL(s.nodes[0]), "--from", "lan"),
		"this cluster has --network-policy audit")
	wantText(t, mustVerb(t, s.World, "up", "--detach", "--replace", "--network-policy", "off"), "turned off", cure)
	if tables := s.OnNode("node1", "nft", "list", "tables").Stdout; strings.Contains(tables, "policy") {
		t.Errorf("a table is left:\n%s", tables)
	}
}

// The end of the world checks that the tables leave the machine too.
func TestNetworkPoliciesOnTheMachineItself(t *testing.T) {
	t.Parallel()
	s := newGuardedShop(t, world.Config{Up: []string{"--host"}, IPv4: "the machine's own link has IPv4"})
	s.usualPolicies(t)
	s.Kubectl(t, "delete", "networkpolicy", "nginx")
	s.await(t, "name")
	s.Must(t, "nft", "flush", "ruleset")
	s.await(t, "name")
	// No pod may reach the API now. The probes of the host would need about 12 seconds to blame the firewall for that.
	time.Sleep(15 * time.Second)
	mustVerb(t, s.World, "status")
}
