//go:build linux

package instance

import (
	"flag"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

var suspends = flag.Int("suspends", 50, "how often the instance is suspended")

const (
	suspended = 14 * time.Second // longer than the node controller waits for a sign of life
	recovery  = 10 * time.Second // until every pod must be Ready again
	calm      = 3 * time.Second  // some rounds of the node controller, after which nothing gets worse
)

// sleepers are pods with and without volumes, each kind behind a Service: the kubelet looks at pods with volumes more
// often.
const sleepers = `---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  replicas: 4
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      automountServiceAccountToken: %[2]t
      containers: [{name: nginx, image: nginx}]
---
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec: {type: NodePort, selector: {app: %[1]s}, ports: [{port: 80, nodePort: %[3]d}]}
`

// TestPodsAreReadySoonAfterASuspend stops minato as a machine that sleeps does, although only minato: its clocks go on,
// so that all nodes look dead afterwards.
func TestPodsAreReadySoonAfterASuspend(t *testing.T) {
	testenv.SkipIfShort(t)
	w := world.Start(t, world.Config{Images: []string{"nginx"}})
	apply(t, w, fmt.Sprintf(sleepers, "mounted", true, 32410)+fmt.Sprintf(sleepers, "bare", false, 32411))
	for _, name := range []string{"mounted", "bare"} {
		w.Kubectl(t, "rollout", "status", "deployment/"+name, "--timeout=60s")
	}
	var slowest time.Duration
	for round := range *suspends {
		suspend(t, w)
		began := time.Now()
		var took time.Duration // until the last sign of trouble
		for time.Since(began) < took+calm {
			if left := notReady(t, w); left != "" {
				took = time.Since(began)
				if took > recovery {
					t.Fatalf("round %d: %v after the suspend these are not ready:\n%s", round+1, took, left)
				}
			}
		}
		slowest = max(slowest, took)
		t.Logf("round %d: all was ready after %v", round+1, took.Round(time.Millisecond))
		for _, port := range []string{"32410", "32411"} {
			if r := w.OnLAN("curl", "-sS", "-m", "3", "-o", "/dev/null", "http://172.30.0.12:"+port); r.Err != nil {
				t.Fatalf("round %d: %v: %s", round+1, r.Err, r.Output())
			}
		}
	}
	t.Logf("%d suspends, the slowest recovery took %v", *suspends, slowest.Round(time.Millisecond))
}

func suspend(t *testing.T, w *world.World) {
	t.Helper()
	pids := processes(t, w, w.Minato+"\x00up")
	if len(pids) != 1 {
		t.Fatalf("%d processes of minato", len(pids))
	}
	if err := syscall.Kill(pids[0], syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	time.Sleep(suspended)
	if err := syscall.Kill(pids[0], syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
}

// notReady lists the nodes and pods that are not Ready.
func notReady(t *testing.T, w *world.World) string {
	t.Helper()
	all := w.Kubectl(t, "get", "nodes,pods", "-o",
		`jsonpath={range .items[*]}{.kind} {.metadata.name} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}`)
	var left []string
	for line := range strings.Lines(all) {
		if !strings.HasSuffix(line, " True\n") {
			left = append(left, line)
		}
	}
	return strings.Join(left, "")
}
