//go:build linux

package agent_test

import (
	"fmt"
	"net/http"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"minato/test/kit/agenttest"
)

func TestTheAgentPrintsItsVersion(t *testing.T) {
	program := agenttest.Binary(t)
	out, err := exec.Command(program, "--version").Output()
	if want := "minato-agent v9.8.7-test (" + runtime.Version() + ")\n"; err != nil || string(out) != want {
		t.Errorf("%q, %v; want %q", out, err, want)
	}
}

func TestTheVersionIsInTheLogAndInAMetric(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.run("--node-name=node1", "--components=proxy").AwaitLog(`version=v9.8.7-test workload=agent`)
	pod := w.startPod(2, w.newAccount(), "--workload=ingress")
	pod.awaitStatus("10249/metrics", http.StatusOK)
	w.awaitPorts(map[string]bool{"127.0.0.1:10249": true})
	want := fmt.Sprintf("\nminato_build_info{goversion=%q,version=%q} 1\n", runtime.Version(), agenttest.Version)
	for _, at := range []string{"127.0.0.1", pod.addr} {
		if !strings.Contains(w.get(at+":10249/metrics"), want) {
			t.Errorf("the metrics at %s have no %q", at, want)
		}
	}
}
