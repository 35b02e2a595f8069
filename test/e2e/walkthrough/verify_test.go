//go:build linux

package walkthrough

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"minato/internal/inspect/verify"
	"minato/test/kit/agenttest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

const probeImage = "localhost/minato-agent:verify"

// noHostNetwork refuses the label that would lift Pod Security, and pods in the host network as its levels do. It also
// allows only plain ClusterIPs.
const noHostNetwork = `
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-host-network}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods, namespaces, services]}]
  validations:
  - expression: '!has(object.spec) || !has(object.spec.hostNetwork) || !object.spec.hostNetwork'
    message: not here
  - expression: '!has(object.spec) || !has(object.spec.type) || object.spec.type in ["ClusterIP", "ExternalName"]'
    message: no ports of nodes
  - expression: '!has(object.spec) || !has(object.spec.externalIPs)'
  - expression: '!has(object.metadata.labels) || !("pod-security.kubernetes.io/enforce" in object.metadata.labels)'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-host-network}
spec: {policyName: no-host-network, validationActions: [Deny]}
`

func TestVerify(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2", "--ip-family", "dual"}, IPv4: "it has both families"})
	dir := t.TempDir()
	archive := filepath.Join(dir, "image.tar")
	pack := exec.Command("go", "run", "minato/deploy/image", probeImage, archive, runtime.GOARCH+"="+agenttest.Binary(t))
	if out, err := pack.CombinedOutput(); err != nil {
		t.Fatalf("pack the agent's image: %v\n%s", err, out)
	}
	if r := w.Verb("image", "load", archive); r.Err != nil {
		t.Fatal(r.Output())
	}
	// stopped sends a signal to a run as soon as it has pods.
	stopped := func(signal string) world.Result {
		return w.Shell(dir, fmt.Sprintf(`set -m; minato verify --image %s 2>%s &
			for i in $(seq 300); do
				ns=$(grep -so 'minato-verify-[a-z0-9]*' %[2]s) && kubectl -n $ns get pod host-1 >/dev/null 2>&1 && break
				sleep 0.1
			done
			kill -%[2]s $!; wait $!`, probeImage, signal))
	}
	namespaces := func() string { return w.Kubectl(t, "get", "namespaces", "-l", "minato.io/verify", "-o", "name") }

	if r := stopped("KILL"); namespaces() == "" {
		t.Fatalf("a killed run has left nothing for the next one:\n%s", r.Output())
	}
	// These runs share the time, and must leave each other's namespaces alone.
	var healthy, interrupted, broken world.Result
	var wg sync.WaitGroup
	wg.Go(func() {
		healthy = w.Shell(dir, "minato verify -o json --load-balancers yes --ingress-class minato --image "+probeImage)
	})
	wg.Go(func() { interrupted = stopped("INT") })
	wg.Go(func() { broken = w.Shell(dir, "minato verify --image 'not an image'") })
	wg.Wait()
	checkHealthyReport(t, healthy)
	if interrupted.Code() != 130 {
		t.Errorf("Ctrl-C gives the exit code %d:\n%s", interrupted.Code(), interrupted.Output())
	}
	if broken.Code() != 1 || !strings.Contains(broken.Stderr, "cannot start on node") ||
		!strings.Contains(broken.Stderr, "not an image") {
		t.Errorf("a wrong image gives the exit code %d:\n%s", broken.Code(), broken.Output())
	}
	poll.OKWithin(t, podTime, func() error {
		if left := namespaces(); left != "" {
			return fmt.Errorf("namespaces are left:\n%s", left)
		}
		return nil
	})

	// Under a strict policy, the remaining probes still find a fault: a hung agent does not learn the new Services.
	if r := w.Shell(dir, "kubectl apply -f - <<'END'"+noHostNetwork+"END\nminato node pause-agent node2"); r.Err != nil {
		t.Fatal(r.Output())
	}
	poll.OKWithin(t, podTime, func() error {
		if r := w.Verb("kubectl", "run", "p", "--image=p", "--dry-run=server",
			`--overrides={"spec":{"hostNetwork":true}}`); !strings.Contains(r.Stderr, "not here") {
			return fmt.Errorf("the policy does not apply: %s", r.Output())
		}
		return nil
	})
	r := w.Shell(dir, "minato verify --settle 1ms --image "+probeImage)
	for _, want := range []string{"FAILED", "from pod on node2 to ClusterIP, endpoint on node1, IPv6",
		"the cluster refuses pods in the host network", "no ports of nodes"} {
		if r.Code() != 1 || !strings.Contains(r.Stdout, want) {
			t.Fatalf("exit code %d, want 1 and %q:\n%s", r.Code(), want, r.Output())
		}
	}
}

func checkHealthyReport(t *testing.T, r world.Result) {
	var report verify.Report
	if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil {
		t.Fatalf("%v:\n%s", err, r.Output())
	}
	if r.Code() != 0 {
		t.Errorf("exit code %d:\n%s", r.Code(), r.Stderr)
	}
	for _, p := range append(report.WithVerdict(verify.Failed), report.WithVerdict(verify.Skipped)...) {
		t.Error(p)
	}
	for _, want := range []string{
		"from pod on node1 to ClusterIP, endpoint on node2, UDP, IPv6: answered, source: client",
		"from pod on node1 to ClusterIP, no endpoints, IPv4: refused",
		"from pod on node2 to DNS, ExternalName, UDP, IPv6: answered",
		"from node node1 to health check at node1, endpoint on node2, IPv4: answered",
		"from outside to NodePort at node1, endpoint on node2, IPv4: answered, source: node",
		"from outside to NodePort at node1, policy Local, endpoint on node2, IPv4: timed out",
		"from outside to real load balancer, policy Local, endpoint on node2, IPv4: answered, source: client",
		"from outside to real load balancer, direct server return, IPv6: answered, source: client",
		"from outside to Ingress, endpoint on node2, IPv4: answered",
	} {
		if !slices.ContainsFunc(report.WithVerdict(verify.Passed), func(p verify.Result) bool {
			return strings.HasPrefix(p.String(), want)
		}) {
			t.Errorf("no result is %q", want)
		}
	}
}
