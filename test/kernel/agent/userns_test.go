//go:build linux

package agent_test

import (
	"bufio"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/agenttest"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// As on the nodes of rootless clusters.
func TestTheAgentRunsInAUserNamespace(t *testing.T) {
	t.Parallel()
	at := agenttest.Binary(t)
	w := newWorld(t)
	w.endpoints(one)
	agent := exec.Command("unshare", "--map-root-user", "--net", "sh", "-ec", `
		ip link set lo up; ip address add $2 dev lo; ip address add $3 dev lo; ip route add default dev lo src $2
		echo; read kubeconfig
		exec "$0" --state-dir "$1" --kubeconfig "$kubeconfig" --node-name node1`, at, w.state, nodeAddr, one)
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
	fmt.Fprintln(in, w.kubeconf)
	w.eventually(one)
	poll.OK(t, w.started)
}
