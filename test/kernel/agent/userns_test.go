//go:build linux

package agent_test

import (
	"bufio"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

// As on the nodes of rootless clusters.
func TestTheAgentRunsInAUserNamespace(t *testing.T) {
	t.Parallel()
	at, err := binary()
	if err != nil {
		t.Fatal(err)
	}
	w := newWorld(t)
	w.endpoints(one)
	agent := exec.Command("unshare", "--map-root-user", "--net", "sh", "-ec", `
		ip link set lo up; ip address add $3 dev lo; ip address add $4 dev lo; ip route add default dev lo src $3
		echo; read go
		exec "$0" --state-dir "$1" --kubeconfig "$2" --node-name node1`, at, w.state, w.kubeconf, nodeAddr, one)
	var log strings.Builder
	agent.Stderr = &log
	in, err := agent.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := agent.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = agent.Process.Kill()
		if _ = agent.Wait(); t.Failed() {
			t.Log(log.String())
		}
	})
	if _, _, err := bufio.NewReader(out).ReadLine(); err != nil {
		t.Fatal(err)
	}
	w.node = netns.FromPath(fmt.Sprintf("/proc/%d/ns/net", agent.Process.Pid))
	w.serveAPI(w.node, "127.0.0.1:6443")
	netnstest.ServeTCP(t, w.node, one, one+":8080")
	fmt.Fprintln(in)
	w.eventually(one)
	await(t, w.started)
}
