//go:build linux

package agent_test

import (
	"bufio"
	"os/exec"
	"strings"
	"testing"

	"minato/test/kit/agenttest"
	"minato/test/kit/netnstest"
)

// Abstract sockets have no permissions, so every program in the node's network can have the one for --started.
func TestAnotherProgramCannotFailTheStartupProbe(t *testing.T) {
	w := newWorld(t)
	at := agenttest.Binary(t)
	container := exec.CommandContext(t.Context(), "unshare", "--pid", "--kill-child", "sh", "-c", `
		readlink /proc/self/ns/pid; read go
		"$0" --state-dir "$1" --kubeconfig "$2" --node-name node1 --components proxy &
		for i in $(seq 600); do "$0" --state-dir "$1" --started && exit; sleep 0.1; done
		exit 1`, at, w.state, w.kubeconf)
	var log strings.Builder
	container.Stderr = &log
	in, err := container.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := container.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := netnstest.Start(w.node, container); err != nil {
		t.Fatal(err)
	}
	name, _, err := bufio.NewReader(out).ReadLine()
	if err != nil {
		t.Fatal(err)
	}
	other, err := w.node.Listen(t.Context(), "unixpacket", "@minato-agent/"+string(name))
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	in.Close()
	if err := container.Wait(); err != nil {
		t.Errorf("%v\n%s", err, log.String())
	}
}
