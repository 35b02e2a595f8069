//go:build linux

package walkthrough

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"minato/internal/cluster/kubelet/cgroup"
	"minato/internal/run/instance"
	"minato/internal/sys/netns"
	"minato/test/kit/load"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// shopOnThreeNodes admits only the namespace default, the proxies and the LAN. It has a pod on each of three nodes, a
// budget that lets one of them go, and a DaemonSet.
const shopOnThreeNodes = `apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: nginx, image: nginx, readinessProbe: {httpGet: {port: 80}, periodSeconds: 1}}]
      topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule,
        nodeTaintsPolicy: Honor, labelSelector: {matchLabels: {app: web}}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: daemon}
spec:
  selector: {matchLabels: {app: daemon}}
  template:
    metadata: {labels: {app: daemon}}
    spec: {containers: [{name: nginx, image: nginx, readinessProbe: {httpGet: {port: 80}, periodSeconds: 1}}]}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web},
  spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec:
  podSelector: {}
  ingress:
  - from:
    - namespaceSelector: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [shop]}]}
    - ipBlock: {cidr: 172.30.0.0/24}
    - ipBlock: {cidr: "fd00:172:30::/64"}
`

func podOn(node, name, spec string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Pod, metadata: {name: %s}, spec: {nodeSelector: {kubernetes.io/hostname: "+
		"%s}, terminationGracePeriodSeconds: 0, containers: [{name: c, image: busybox, command: [sleep, 1d]}], %s}}\n---\n",
		name, node, spec)
}

func refuses(t *testing.T, w *world.World, args string, want ...string) {
	t.Helper()
	r := w.Verb(strings.Fields(args)...)
	if r.Code() != 1 || slices.ContainsFunc(want, func(s string) bool { return !strings.Contains(r.Stderr, s) }) {
		t.Errorf("%s: %v\n%s\nwant %q", args, r.Err, r.Output(), want)
	}
}

func wantNodes(t *testing.T, w *world.World, want string) {
	t.Helper()
	got := w.Kubectl(t, "get", "nodes", "-o", "jsonpath={range .items[*]}{.metadata.name}={.spec.podCIDR}"+
		`{.spec.unschedulable},{.status.conditions[?(@.type=="Ready")].status} {end}`)
	if got = strings.TrimSpace(strings.ReplaceAll(got, ".0/24,True", "")); got != want {
		t.Errorf("the nodes are %s, want %s", got, want)
	}
}

// leavesNothing checks that remove leaves nothing of a node that has pods.
func leavesNothing(t *testing.T, w *world.World, node string, remove func()) {
	t.Helper()
	pods := func(path string) []string {
		return strings.Fields(w.Kubectl(t, "get", "pods", "-A", "--field-selector=spec.nodeName="+node, "-o",
			"jsonpath={range .items[*]}"+path+" {end}"))
	}
	names, uids := pods("{.metadata.namespace}/{.metadata.name}"), pods("{.metadata.uid}")
	if len(names) == 0 {
		t.Fatalf("%s has no pods", node)
	}
	remove()
	left := append(pods("{.metadata.name}"), strings.Fields(w.Kubectl(t, "get", "-n", "kube-node-lease", "node/"+node,
		"lease/"+node, "--ignore-not-found", "-o", "name"))...)
	left = append(left, slices.DeleteFunc(w.Sandboxes(t), func(s string) bool { return !slices.Contains(names, s) })...)
	paths := []string{filepath.Join(w.StateDir, "nodes", node), filepath.Join(netns.Dir, w.Name+"-"+node)}
	for _, uid := range uids {
		dirs, err := cgroup.Dirs("/minato-" + w.Name + "/pod" + uid)
		if err != nil {
			t.Fatal(err)
		}
		paths = append(paths, dirs...)
	}
	for _, path := range paths {
		if _, err := os.Stat(path); err == nil {
			left = append(left, path)
		}
	}
	for file, text := range map[string]string{
		"/proc/self/mountinfo": paths[0], filepath.Join(w.StateDir, "node-conditions.json"): node,
	} {
		if b, err := os.ReadFile(file); err != nil || strings.Contains(string(b), text) {
			left = append(left, fmt.Sprint("a line in ", file, err))
		}
	}
	if len(left) > 0 {
		t.Errorf("left of %s: %s", node, strings.Join(left, ", "))
	}
}

func TestANodeIsAddedAndAnotherRemovedUnderTraffic(t *testing.T) {
	testenv.SkipIfShort(t)
	w := world.Start(t, world.Config{Images: []string{"nginx", "busybox"}, Up: []string{"--ip-family", "dual"}})
	w.Kubectl(t, "create", "namespace", "shop")
	poll.OKWithin(t, netTime, func() error { return w.Verb("kubectl", "-n", "shop", "get", "sa", "default").Err })
	services := []string{"web", "daemon", "local", "six"}
	yaml := shopOnThreeNodes + "---\n" + podOn("node1", "stranger", "")
	for i, spec := range []string{"selector: {app: web}", "selector: {app: daemon}",
		"selector: {app: daemon}, externalTrafficPolicy: Local", "selector: {app: web}, ipFamilies: [IPv6]"} {
		yaml += fmt.Sprintf("{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {type: LoadBalancer, "+
			"ports: [{port: 80}], %s}}\n---\n", services[i], spec)
	}
	createAll(t, w, "shop", yaml)
	createAll(t, w, "default", podOn("node3", "client", ""))
	w.Kubectl(t, "-n", "shop", "create", "ingress", "web", "--class=minato", "--rule=/*=web:80")
	await := func() {
		w.Kubectl(t, "-n", "shop", "rollout", "status", "deployment/web", "daemonset/daemon", "--timeout=90s")
		w.Kubectl(t, "wait", "-A", "--for=condition=Ready", "pod", "--all", "--timeout=90s")
	}
	await()
	get := func(object, path string) string {
		return w.Kubectl(t, "-n", "shop", "get", object, "-o", "jsonpath="+path)
	}
	const balancer = "{.status.loadBalancer.ingress[0].ip}"
	clusterIP := world.At(get("service/web", "{.spec.clusterIP}"), 80)
	ways := func() map[string]load.Source {
		pod, lan := load.Source{NS: w.PodNetns(t, "default", "client"), DNS: "10.96.0.10:53"}, load.Source{NS: w.Host}
		all := map[string]load.Source{clusterIP: pod, "daemon.shop.svc.cluster.local:80": pod,
			world.At(get("ingress/web", balancer), 80): lan}
		for _, name := range services {
			all[world.At(get("service/"+name, balancer), 80)] = lan
		}
		return all
	}
	serves := func() {
		t.Helper()
		for address, from := range ways() {
			poll.OKWithin(t, netTime, func() error { _, err := from.Fetch(address); return err })
		}
		stranger := load.Source{NS: w.PodNetns(t, "shop", "stranger")}
		if _, err := stranger.Fetch(clusterIP); err == nil {
			t.Error("the NetworkPolicy lets the stranger in")
		}
	}
	serves()

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var loads []*load.Load
	for address, from := range ways() {
		loads = append(loads, load.Start(ctx, 20, []load.Source{from}, address))
	}
	t.Log(mustVerb(t, w, "node", "add"))
	await()
	// The grace is as long as a client waits, so that a slow machine cuts no answer off.
	leavesNothing(t, w, "node2", func() { t.Log(mustVerb(t, w, "node", "remove", "node2", "--grace", "5s")) })
	await()
	stop()
	for _, l := range loads {
		if l.Wait(); l.Connections() < 20 || len(l.Failed()) > 0 {
			t.Error(l)
		} else {
			t.Log(l)
		}
	}
	const nodes = "node1=10.244.1 node3=10.244.3 node4=10.244.4"
	wantNodes(t, w, nodes)
	if on := get("pods", `{.items[?(@.metadata.labels.app=="web")].spec.nodeName}`); !strings.Contains(on, "node4") {
		t.Errorf("the evicted pod has not moved to the new node: %s", on)
	}

	backup := filepath.Join(t.TempDir(), "backup")
	mustVerb(t, w, "backup", backup)
	mustVerb(t, w, "down", "--grace", "0")
	refuses(t, w, "node add", "not running")
	mustVerb(t, w, "restore", "--force", backup)
	if out := mustVerb(t, w, "up", "--detach", "--nodes", "3"); !strings.Contains(out, "--nodes and --node are ignored") {
		t.Errorf("up says nothing about its flag:\n%s", out)
	}
	wantNodes(t, w, nodes)
	poll.OKWithin(t, podTime, func() error {
		if running := w.Sandboxes(t); len(running) != 8 {
			return fmt.Errorf("only these pods run: %v", running)
		}
		return nil
	})
	await()
	serves()
}

func TestRemovingANodeLosesNoData(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"busybox"}, Up: []string{"--nodes", "2"}, IPv4: "it names ranges"})
	poll.OKWithin(t, netTime, func() error { return w.Verb("kubectl", "get", "serviceaccount", "default").Err })
	createAll(t, w, "default", podOn("node1", "db", "volumes: [{name: d, persistentVolumeClaim: {claimName: data}}]")+
		podOn("node1", "scratch", "volumes: [{name: d, emptyDir: {}}]")+podOn("node1", "bare", "")+
		"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], "+
		"resources: {requests: {storage: 1Mi}}}}")
	static := filepath.Join(w.StateDir, "nodes", "node1", "manifests", "static.yaml")
	if err := os.WriteFile(static, []byte("---\n"+podOn("node1", "static", "")), 0o600); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "wait", "--for=create", "pod/static-node1", "--timeout=90s")
	w.Kubectl(t, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=90s")
	refuses(t, w, "up --detach --replace --nodes 3", "minato node add", "minato node remove")
	refuses(t, w, "node remove nobody", "the nodes are node1, node2")
	refuses(t, w, "node remove node1 --force", "claim default/data")
	w.Kubectl(t, "delete", "pod/db", "pvc/data")
	w.Kubectl(t, "wait", "--for=delete", "pv", "--all", "--timeout=60s")
	refuses(t, w, "node remove node1", "add --force", "emptyDir volumes: default/scratch", "no controller: default/bare",
		"static pod default/static-node1")
	wantNodes(t, w, "node1=10.244.1 node2=10.244.2")

	w.Kubectl(t, "label", "pod", "bare", "app=bare")
	w.Kubectl(t, "create", "pdb", "bare", "--selector=app=bare", "--min-available=1")
	refuses(t, w, "node remove node1 --force --timeout 2s", "disruption budget", "kubectl uncordon node1")
	w.Kubectl(t, "delete", "pdb", "bare")
	mustVerb(t, w, "node", "kill", "node1")
	leavesNothing(t, w, "node1", func() { mustVerb(t, w, "node", "remove", "node1", "--force") })
	refuses(t, w, "node remove node2", "the only node")

	// A namespace of another program has the name that the new node needs, so the successor fails.
	foreign := filepath.Join(netns.Dir, w.Name+"-node1")
	if err := netns.Create(foreign); err != nil {
		t.Fatal(err)
	}
	refuses(t, w, "node add", "the cluster keeps its nodes", "does not belong to instance")
	if err := netns.Delete(foreign); err != nil {
		t.Fatal(err)
	}
	wantNodes(t, w, "node2=10.244.2")
	mustVerb(t, w, "node", "add", "node1=172.30.0.50")
	wantNodes(t, w, "node1=10.244.1 node2=10.244.2")
	createAll(t, w, "default", podOn("node1", "again", ""))
	w.Kubectl(t, "wait", "--for=condition=Ready", "pod/again", "--timeout=90s")
	w.Kubectl(t, "exec", "again", "--", "true") // the kubelet's certificate has its new address

	// The next start finishes a removal that has only saved the new nodes.
	inst, err := instance.New(w.Name, w.StateDir)
	if err != nil {
		t.Fatal(err)
	}
	leavesNothing(t, w, "node1", func() {
		w.Kill(t)
		cfg, _, loadErr := inst.LoadConfig()
		cfg, err := cfg.WithoutNode("node1")
		if err := errors.Join(loadErr, err, inst.SaveConfig(cfg)); err != nil {
			t.Fatal(err)
		}
		mustVerb(t, w, "up", "--detach")
	})
}

// systemd and the first process of a container see the same as a terminal.
func TestAProcessInTheForegroundKeepsTheClusterWhenItsNodesChange(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	mustVerb(t, w, "down")
	if err := os.Remove(w.Kubeconfig()); err != nil { // an existing one keeps its owner
		t.Fatal(err)
	}
	config := filepath.Join(t.TempDir(), "up.yaml")
	if err := os.WriteFile(config, []byte("log-level: warn\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	terminal := w.Terminal(t, "/", "env SUDO_UID=1234 SUDO_GID=1234 minato up --config "+config)
	terminal.Expect(t, podTime, "ready in")
	pid := w.Signal(t, syscall.Signal(0))
	t.Log(mustVerb(t, w, "node", "add"))
	if now := w.Signal(t, syscall.Signal(0)); now != pid {
		t.Errorf("process %d runs the cluster, and %d did before", now, pid)
	}
	if b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); !strings.Contains(string(b), "--log-level\x00WARN") {
		t.Errorf("its command is %q (%v)", b, err)
	}
	if got := w.Must(t, "stat", "-c%u", "/run/minato/"+w.Name+"/control.sock", w.Kubeconfig()); got != "1234\n1234\n" {
		t.Errorf("the socket and the kubeconfig belong to %q", got)
	}
	w.Kubectl(t, "wait", "--for=condition=Ready", "node/node2", "--timeout=0")
	mustVerb(t, w, "node", "pause-agent", "node1")
	mustVerb(t, w, "node", "remove", "node1")
	if got := w.Kubectl(t, "get", "nodes", "-o", "name"); got != "node/node2\n" || w.Signal(t, syscall.Signal(0)) != pid {
		t.Errorf("another process runs the cluster, or it has other nodes than node2:\n%s", got)
	}
	terminal.Type(t, "\x03")
	_, _ = terminal.Wait(t, podTime) // an interrupt has its own exit code
	if running := w.Running(t); running != "" {
		t.Errorf("Ctrl-C has left:\n%s", running)
	}
}

func TestAReplacementKeepsTheLogLevelAndThePortsOfAPausedNode(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2", "--log-level", "warn"}, IPv4: "it names an address"})
	w.Kubectl(t, "create", "ingress", "web", "--class=minato", "--rule=web.test/*=web:80")
	askPausedNode := func() error {
		if r := w.OnLAN("curl", "-sS", "-m", "5", "http://172.30.0.12/"); !strings.Contains(r.Stdout, "404") {
			return fmt.Errorf("node2 answers %q", r.Output())
		}
		return nil
	}
	poll.OKWithin(t, netTime, askPausedNode)

	mustVerb(t, w, "node", "pause-agent", "node2")
	mustVerb(t, w, "up", "--detach", "--replace")
	if err := askPausedNode(); err != nil {
		t.Error(err)
	}
	if got := w.Must(t, "cat", "/run/minato/"+w.Name+"/log-level"); got != "WARN" {
		t.Errorf("the log level is %s", got)
	}
}

func TestANodeThatIsOnlyAnObjectGetsNoTraffic(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"nginx"}, Up: []string{"--nodes", "1"}, IPv4: "it names an address"})
	w.Kubectl(t, "create", "deployment", "web", "--image=nginx")
	w.Kubectl(t, "create", "ingress", "web", "--class=minato", "--rule=/*=web0:80")
	for i := range 6 {
		w.Kubectl(t, "expose", "deployment", "web", "--port=80", "--type=LoadBalancer", fmt.Sprint("--name=web", i))
	}
	w.Kubectl(t, "rollout", "status", "deployment/web", "--timeout=90s")
	createAll(t, w, "default", "{apiVersion: v1, kind: Node, metadata: {name: fake}}")
	var shown string
	poll.OKWithin(t, netTime, func() error { // renews the status, as a simulator does
		w.Kubectl(t, "patch", "node", "fake", "--subresource=status", "-p", `{"status": {"conditions": [{"type": "Ready",
			"status": "True"}], "addresses": [{"type": "InternalIP", "address": "172.30.0.99"}]}}`)
		shown = mustVerb(t, w, "show", "announcements", "-o", "json")
		if !strings.Contains(shown, "fake") || strings.Contains(shown, "node not Ready") {
			return fmt.Errorf("the Node is not known as Ready:\n%s", shown)
		}
		return nil
	})
	if n := strings.Count(shown, "no ready minato-agent runs on the node"); n < 6 {
		t.Errorf("only %d addresses leave out the Node:\n%s", n, shown)
	}
	addrs := regexp.MustCompile(`172\.30\.0\.2\d\d`).FindAllString(shown, -1)
	for _, addr := range slices.Compact(addrs) {
		poll.OKWithin(t, netTime, func() error { _, err := load.Source{NS: w.Host}.Fetch(addr + ":80"); return err })
	}
	if out := w.Kubectl(t, "get", "endpointslices,ingress", "-A", "-o", "yaml"); strings.Contains(out, "172.30.0.99") {
		t.Errorf("the Node is an endpoint:\n%s", out)
	}
	w.Kubectl(t, "create", "service", "nodeport", "web", "--tcp=80", "--node-port=30080")
	for to, want := range map[string]string{
		"svc/web": "enters at node1", "svc/web0": "enters at node1", "172.30.0.99:30080": "fake is only an object",
	} {
		if out := w.Verb("explain", "-v", to, "--from", "lan").Output(); !strings.Contains(out, want) {
			t.Errorf("explain %s does not say %q:\n%s", to, want, out)
		}
	}
	wantText(t, mustVerb(t, w, "service", "web", "--url"), "172.30.0.11:30080")
	refuses(t, w, "node add fake", "already has a Node fake")
	refuses(t, w, "node add other="+addrs[0], "belongs to Service")
}
