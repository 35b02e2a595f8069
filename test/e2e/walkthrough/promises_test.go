//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/promises"
	"minato/test/kit/world"
)

// The exit codes that need a running instance; internal/cli has the others.
func TestPromisesOfExitCodes(t *testing.T) {
	t.Parallel()
	w, today := world.Start(t, world.Config{Up: []string{"--nodes", "1"}, IPv4: lessonsNeedIPv4}), promises.Set{}
	// add takes the code only if the command has printed its result, because any error also ends with 1.
	add := func(subject, prints string, r world.Result) {
		t.Helper()
		if !strings.Contains(r.Stdout, prints) {
			t.Errorf("%s does not print %q: %v\n%s", subject, prints, r.Err, r.Output())
		}
		today.Add("exit code of "+subject, fmt.Sprint(r.Code()))
	}
	var status world.Result
	poll.OK(t, func() error { status = w.Verb("status", "-o", "json"); return status.Err })
	add("status when healthy", `"healthy":true`, status)
	add("diff when equal", "[]", w.Verb("diff", "-o", "json"))
	minato := []string{w.Minato, "--name", w.Name, "--state-dir", w.StateDir}
	add("doctor when a check fails", "containerd is not on the PATH",
		w.OnLAN(append(append([]string{"env", "PATH=/nowhere"}, minato...), "doctor")...))

	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
		how := signalled(t, w, append(minato, "tutorial", "1", "--yes"), "kubectl", signal)
		today.Add("exit code of a command that cleans up after signal "+fmt.Sprint(int(signal)),
			strings.TrimPrefix(how, "exit status "))
	}

	w.Must(t, append(minato, "node", "pause-agent", "node1")...)
	add("status when not healthy", `"healthy":false`, w.Verb("status", "-o", "json"))
	// minato cannot repair a table that a running nft owns.
	add("diff when different", "node1: ", w.Shell("/", fmt.Sprintf(`
		exec 3> >(minato node exec node1 -- nft -i >&2)
		echo 'delete table %[1]s minato; add table %[1]s minato { flags owner; }' >&3
		until minato node exec node1 -- nft list table %[1]s minato | grep -q 'flags owner'; do sleep 0.1; done
		minato diff`, world.Default().Table)))
	promises.Keep(t, "minato-exit", today)
}
