//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

func TestAStallIsNoNodeFailure(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"nginx"}})
	if r := w.Shell("/", everywhere); r.Err != nil {
		t.Fatalf("%v\n%s", r.Err, r.Output())
	}
	f := failing{w: w}
	w.Kubectl(t, "rollout", "status", "daemonset/web", "--timeout=60s")
	f.addr = w.Kubectl(t, "get", "service", "web", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}")
	f.serves(t, "node1", "node2", "node3")
	host := world.Start(t, world.Config{Up: []string{"--host"}, IPv4: "the machine's address is of IPv4"})
	state := func() (s string) {
		for _, w := range []*world.World{w, host} {
			s += w.Kubectl(t, "get", "nodes,pods,endpointslices", "-o", `jsonpath={range .items[*]}{.metadata.name} `+
				`{.metadata.generation} {.status.conditions[?(@.type=="Ready")].lastTransitionTime}{"\n"}{end}`)
		}
		return s + w.Verb("show", "announcements").Stdout
	}
	before := state()
	// One long stall, and then a process that hardly gets a CPU.
	for _, stall := range []time.Duration{10 * time.Second, 700 * time.Millisecond, 500 * time.Millisecond} {
		w.Signal(t, syscall.SIGSTOP)
		host.Signal(t, syscall.SIGSTOP)
		time.Sleep(stall)
		w.Signal(t, syscall.SIGCONT)
		host.Signal(t, syscall.SIGCONT)
		time.Sleep(20 * time.Millisecond)
	}
	for range 3 {
		time.Sleep(400 * time.Millisecond)
		if after := state(); after != before {
			t.Fatalf("before the stall:\n%s\nafter it:\n%s", before, after)
		}
	}
	for _, w := range []*world.World{w, host} {
		awaitStatus(t, w, 0, "")
		if events := w.Kubectl(t, "get", "events", "-A"); strings.Contains(events, "NodeNotReady") ||
			strings.Contains(events, "AddressConflict") {
			t.Error(events)
		}
	}
}

func awaitStatus(t *testing.T, w *world.World, code int, text string) {
	t.Helper()
	poll.OKWithin(t, podTime, func() error {
		if r := w.Verb("status", "-v"); r.Code() != code || !strings.Contains(r.Stdout, text) {
			return fmt.Errorf("status ends with %d, want %d and %q:\n%s", r.Code(), code, text, r.Output())
		}
		return nil
	})
}
