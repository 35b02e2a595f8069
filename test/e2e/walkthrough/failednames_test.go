//go:build linux

package walkthrough

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/model/observed"
	"minato/internal/run/instance"
	"minato/internal/sys/controlsocket"
	"minato/test/kit/world"
)

// resolverPod is a pod in the namespace dev, with Go's resolver in /go. Its search path ends with example.com, where
// the kubelet would put the node's search domain.
const resolverPod = `---
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: dev}
spec:
  dnsConfig: {searches: [example.com]}
  terminationGracePeriodSeconds: 0
  volumes: [{name: go, hostPath: {path: %q}}]
  containers:
  - {name: main, image: minato/libc, command: [sleep, infinity], volumeMounts: [{name: go, mountPath: /go}]}
`

func TestOnlyLookupsOfMissingServicesAreFailedNames(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"minato/libc"}, Up: []string{"--nodes", "1"},
		IPv4: "the names of the internet have IPv4 addresses"})

	// go-api and www-api are similar to go.dev and www, which resolve outside the cluster.
	w.Kubectl(t, "create", "namespace", "dev")
	w.Kubectl(t, "create", "service", "clusterip", "db", "--tcp=80")
	for _, name := range []string{"go-api", "www-api", "productcatalogservice"} {
		w.Kubectl(t, "create", "service", "clusterip", name, "-n", "dev", "--tcp=80")
	}
	pods := []string{"glibc", "go", "musl"}
	podsByIP := startResolverPods(t, w, pods)

	// The server suspects a name only after several lookups and seconds, so keep looking up for longer than that.
	resolving := []string{"productcatalogservice", "go-api.dev", "db.default", "db.default.svc.cluster.local",
		"example.com", "www.example.com", "go.dev", "www"}
	for range 4 {
		for _, pod := range pods {
			if unresolved := unresolvedNames(t, w, pod, resolving); len(unresolved) > 0 {
				t.Fatalf("%s does not resolve %q", pod, unresolved)
			}
		}
		time.Sleep(2 * time.Second)
	}
	if got := failedNames(t, w, podsByIP); len(got) > 0 {
		t.Errorf("names that resolve are reported as failed: %q", got)
	}

	missing := []string{"productcatalog", "productcatalog", "db", "bd.default", "jaeger"}
	var want []string
	for _, pod := range pods {
		if unresolved := unresolvedNames(t, w, pod, missing); !slices.Equal(unresolved, missing) {
			t.Fatalf("%s fails for %q, want %q", pod, unresolved, missing)
		}
		want = append(want, pod+" default/bd x1 default/db", pod+" dev/db x1 default/db", pod+" dev/jaeger x1",
			pod+" dev/productcatalog x2 dev/productcatalogservice")
	}
	if diff := cmp.Diff(want, failedNames(t, w, podsByIP)); diff != "" {
		t.Errorf("failed names (-want +got):\n%s", diff)
	}
}

// startResolverPods starts a resolverPod for each name, and returns the names by the pods' IPs.
func startResolverPods(t *testing.T, w *world.World, pods []string) map[string]string {
	t.Helper()
	dir := t.TempDir()
	build := exec.Command("go", "build", "-o", filepath.Join(dir, "lookup"), "./testdata/lookup")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}

	var manifest []byte
	for _, pod := range pods {
		manifest = fmt.Appendf(manifest, resolverPod, pod, dir)
	}
	file := filepath.Join(dir, "pods.yaml")
	if err := os.WriteFile(file, manifest, 0o600); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "wait", "--for=create", "-n", "dev", "serviceaccount/default", "--timeout=60s")
	w.Kubectl(t, "apply", "-f", file)
	w.Kubectl(t, "wait", "--for=condition=Ready", "-n", "dev", "pod", "--all", "--timeout=120s")

	podsByIP := map[string]string{}
	for _, pod := range pods {
		for ip := range strings.FieldsSeq(w.Kubectl(t, "get", "-n", "dev", "pod", pod, "-o=jsonpath={.status.podIPs[*].ip}")) {
			podsByIP[ip] = pod
		}
	}
	return podsByIP
}

// unresolvedNames looks up names with the resolver that a pod is named after, and returns those without an address.
func unresolvedNames(t *testing.T, w *world.World, pod string, names []string) (unresolved []string) {
	t.Helper()
	command := []string{"sh", "/usr/local/bin/lookup", pod}
	if pod == "go" {
		command = []string{"/go/lookup"}
	}

	output := w.Kubectl(t, slices.Concat([]string{"exec", "-n", "dev", pod, "--"}, command, names)...)
	for line := range strings.Lines(output) {
		if words := strings.Fields(line); len(words) == 1 || words[1] == "none" {
			unresolved = append(unresolved, words[0])
		}
	}
	return unresolved
}

// failedNames returns the failed names of all nodes, as sorted lines of the form "POD SERVICE xCOUNT SIMILAR".
func failedNames(t *testing.T, w *world.World, podsByIP map[string]string) (lines []string) {
	t.Helper()
	running, err := instance.New(w.Name, w.StateDir)
	if err != nil {
		t.Fatal(err)
	}

	var body bytes.Buffer
	client := controlsocket.NewClient(running.ControlSocket())
	if _, err := client.Get(t.Context(), controlsocket.ObservedPath, nil, &body); err != nil {
		t.Fatal(err)
	}
	var reports []observed.Report
	if err := json.Unmarshal(body.Bytes(), &reports); err != nil {
		t.Fatal(err)
	}

	for _, report := range reports {
		for _, name := range report.FailedNames {
			line := fmt.Sprintf("%s %s x%d", podsByIP[name.Client.String()], name.Service, name.Count)
			if name.Similar.Name != "" {
				line += " " + name.Similar.String()
			}
			lines = append(lines, line)
		}
	}
	slices.Sort(lines)
	return lines
}
