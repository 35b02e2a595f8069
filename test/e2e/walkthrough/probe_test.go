//go:build linux

package walkthrough

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"minato/internal/inspect/explain"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// probedObjects returns pods and Services with the usual mistakes. No pod declares a port, so only a real connection or
// the sockets show them. The namespace enforces the Pod Security level "restricted".
func probedObjects() string {
	objects := `---
{apiVersion: v1, kind: Namespace,
  metadata: {name: shop, labels: {pod-security.kubernetes.io/enforce: restricted}}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: viewer, namespace: shop}}`
	pod := func(name, node, labels, image, command string) {
		objects += fmt.Sprintf(`
---
{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: shop, labels: {%s}}, spec: {nodeName: %s,
  serviceAccountName: viewer, terminationGracePeriodSeconds: 0, hostAliases: [{ip: 127.0.0.1, hostnames: [alias]}],
  containers: [{name: main, image: %s, imagePullPolicy: Never, command: [%s], securityContext: {runAsNonRoot: true,
    runAsUser: 1000, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]},
    seccompProfile: {type: RuntimeDefault}}}]}}`,
			name, labels, node, image, command)
	}
	pod("client", "node1", "bare: a", "minato/pause", "") // has no shell and no cat
	pod("web-1", "node1", "web: a, half: a", "busybox", `httpd, -f, -p, "8080", -h, /etc`)
	pod("web-2", "node2", "web: a", "busybox", `httpd, -f, -p, "8080", -h, /etc`)
	pod("local", "node2", "local: a, half: a", "busybox", `httpd, -f, -p, "127.0.0.1:8080"`)
	for _, s := range [][3]string{{"web", "web", "8080"}, {"wrong", "web", "8081"}, {"local", "local", "8080"},
		{"half", "half", "8080"}, {"bare", "bare", "8080"}} {
		objects += fmt.Sprintf(`
---
{apiVersion: v1, kind: Service, metadata: {name: %s, namespace: shop}, spec: {type: NodePort, selector: {%s: a},
  ports: [{name: tcp, port: 80, targetPort: %s}, {name: udp, port: 80, targetPort: %[3]s, protocol: UDP}]}}`,
			s[0], s[1], s[2])
	}
	return objects + `
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: viewer},
  rules: [{apiGroups: ["*"], resources: ["*"], verbs: [get, list, watch]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: viewer},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: viewer},
  subjects: [{kind: ServiceAccount, name: viewer, namespace: shop}]}
`
}

// TestProbe asks the same questions through the instance, and through its API as for any other cluster.
func TestProbe(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}, Images: []string{"busybox", "minato/pause"},
		IPv4: "a program listens at 127.0.0.1"})
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "shop.yaml"), []byte(probedObjects()), 0o600); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "apply", "-f", filepath.Join(dir, "shop.yaml"))
	w.Kubectl(t, "-n", "shop", "wait", "--for=condition=Ready", "pods", "--all", "--timeout", podTime.String())
	field := func(object, path string) string {
		return w.Kubectl(t, "-n", "shop", "get", object, "-o", "jsonpath={"+path+"}")
	}
	nodePort := func(service string) string {
		return world.At(world.Default().Node(1), field("service/"+service, ".spec.ports[0].nodePort"))
	}
	const client = " -n shop --from pod/shop/client"
	poll.OKWithin(t, podTime, func() error { // the programs listen, and the nodes know all endpoints
		for service, want := range map[string]int{"web": 2, "wrong": 2, "local": 1, "half": 2, "bare": 1} {
			var r explain.Result
			out := w.Shell(dir, "minato explain --probe -o json "+service+client)
			if json.Unmarshal([]byte(out.Stdout), &r) != nil || len(r.Backends) != want || len(r.KernelDifferences) > 0 ||
				service == "web" && out.Err != nil || service == "local" && !strings.Contains(out.Stdout, "127.0.0.1:8080") {
				return fmt.Errorf("%s", out.Output())
			}
		}
		return nil
	})
	cluster := " --probe-image busybox --kubeconfig " + w.Kubeconfig()
	expect := func(line string, code int, want ...string) {
		r := w.Shell(dir, "minato explain -v --probe "+line)
		t.Logf("%s\n%s%s", line, r.Stderr, r.Stdout)
		missing := slices.DeleteFunc(slices.Clone(want), func(s string) bool { return strings.Contains(r.Output(), s) })
		if r.Code() != code || len(missing) > 0 {
			t.Errorf("%s: exit code %d, want %d; the output lacks %q", line, r.Code(), code, missing)
		}
	}
	bothWays := func(question string, code int, want ...string) {
		var wg sync.WaitGroup
		for _, way := range []string{"", cluster} {
			wg.Go(func() { expect(question+way, code, append([]string{"probe: will "}, want...)...) })
		}
		wg.Wait()
	}
	for _, c := range []struct {
		question string
		code     int
		want     []string
	}{
		{"'http://web/passwd?$(id)'" + client, 0, []string{"status 200", "2 of 2 backends", "name web: resolved"}},
		{"wrong" + client, 3, []string{"refused, listens at [::]:8080", "targetPort"}},
		{"local:80" + client, 3, []string{"on node2: refused, listens at 127.0.0.1:8080"}},
		{"half:80" + client, 3, []string{"1 of 2 backends refuses", "web-1 on node1: connected"}},
		{"bare:80 -n shop --from pod/shop/web-2", 3, []string{"refused, listens at no tcp port"}},
		{"svc/local:udp" + client, 3, []string{"over UDP", ": refused"}},
		{"alias:8080 -n shop --from pod/shop/local", 0, []string{"127.0.0.1 by /etc/hosts"}},
		{"wbe:80" + client, 5, []string{"name wbe: not found"}},
		{"web:80 -n shop", 0, []string{"2 of 2 backends"}},
		{"svc/shop/web --from node/node2", 0, []string{"2 of 2 backends"}},
		{nodePort("web") + " --from lan", 0, []string{"from this machine", "connected"}},
		{nodePort("local") + " --from lan", 3, []string{"at 127.0.0.1:8080"}},
	} {
		bothWays(c.question, c.code, c.want...)
	}

	expect("https://web:80/"+client, 3, "expects plain HTTP") // busybox cannot tell why a handshake fails

	// The cause for missing endpoints comes from Events, logs and workloads.
	unready, err := filepath.Abs("testdata/unready.yaml")
	if err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "apply", "-f", unready)
	for service, want := range map[string]string{"lost": "statuscode: 404", "crashing": "its log is: no database",
		"idle": "scaled to 0 replicas"} {
		poll.OKWithin(t, podTime, func() error {
			if out := w.Shell(dir, "minato explain -v -n unready "+service).Output(); !strings.Contains(out, want) {
				return fmt.Errorf("no %q in\n%s", want, out)
			}
			return nil
		})
	}

	// Filters in the nodes stand for a broken pod network, and for a broken proxy.
	for _, c := range [][3]string{
		{"node2", "ip daddr " + field("pod/web-2", ".status.podIP"), "so the pod network between the nodes is probably"},
		{"node1", "ip daddr " + field("service/web", ".spec.clusterIP"), "the Service proxy of node1"},
	} {
		nft := func(script string) {
			if r := w.OnNode(c[0], "nft", script); r.Err != nil {
				t.Fatal(r.Output())
			}
		}
		nft("add table ip fault; add chain ip fault in { type filter hook prerouting priority -300; }; " +
			"add rule ip fault in " + c[1] + " drop")
		bothWays("svc/web"+client, 4, c[2])
		nft("delete table ip fault")
	}

	// A probe that cannot run leaves the calculated answer, and no pod.
	expect("svc/web -n shop"+cluster+" --probe-image 'not an image'", 1, "delivered", "--probe-image", "only calculated")
	expect("svc/web -n shop"+cluster+" --probe-image minato/pause", 1, "delivered", "--probe-image", "only calculated")
	expect("svc/web -n shop --from node/node1"+cluster, 1, "delivered", "choose a namespace that allows it")
	expect("svc/shop/web -n default", 1, "delivered", "no pod runs in namespace default")
	before := field("pod/client", ".spec.ephemeralContainers[*].name")
	if r := w.Shell(dir, "cp $KUBECONFIG viewer && kubectl --kubeconfig viewer config set-credentials viewer --token "+
		"$(kubectl -n shop create token viewer) && "+
		"kubectl --kubeconfig viewer config set-context --current --user viewer"); r.Err != nil {
		t.Fatal(r.Output())
	}
	expect("svc/web --kubeconfig viewer"+client, 1, "delivered", "namespace shop: patch pods/ephemeralcontainers")
	w.Shell(dir, "minato explain web:80 --kubeconfig "+w.Kubeconfig()+client)
	if after := field("pod/client", ".spec.ephemeralContainers[*].name"); after != before {
		t.Errorf("without --probe or the right to it, the containers changed from %q to %q", before, after)
	}

	// A pod on a stopped node never starts, so the probe waits until it is interrupted.
	if r := w.Verb("node", "kill", "node2"); r.Err != nil {
		t.Fatal(r.Output())
	}
	pods := "kubectl get pods -A -l minato.io/probe --field-selector spec.nodeName=node2 -o " +
		"'jsonpath={range .items[*]}{.metadata.name} {.metadata.deletionTimestamp}.{end}'"
	r := w.Shell(dir, fmt.Sprintf(`set -m; minato explain --probe svc/shop/web --from node/node2 %s &
		while kill -0 $! && ! %s | grep -q ' [.]'; do sleep 0.1; done; kill -INT $!; wait $!`, cluster, pods))
	if left := w.Shell(dir, pods).Stdout; r.Code() != 130 || strings.Contains(left, " .") {
		t.Errorf("Ctrl-C gives the exit code %d and leaves %q:\n%s", r.Code(), left, r.Output())
	}
	poll.OKWithin(t, podTime, func() error {
		if left := w.Kubectl(t, "get", "pods", "-A", "-l", "minato.io/probe", "--field-selector", "spec.nodeName=node1",
			"-o", "name"); left != "" {
			return fmt.Errorf("pods are left: %s", left)
		}
		return nil
	})
}
