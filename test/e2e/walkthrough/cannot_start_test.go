//go:build linux

package walkthrough

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

func TestStatusFailsWhileNoPodCanStart(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	hide := func(path string) (restore func()) {
		move := func(from, to string) {
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
		}
		move(path, path+".away")
		return func() { move(path+".away", path) }
	}
	restore := hide(filepath.Join(w.StateDir, "containerd/cni/bin/minato-cni"))
	awaitStatus(t, w, 1, "cni/bin/minato-cni") // before any pod has tried
	restore()

	// Only a trial finds this fault. The pod has faults of its own, which stay after the repair.
	restore = hide(filepath.Join("/run/minato", w.Name, "cni.sock"))
	w.Kubectl(t, "run", "broken", "--image=missing", "--image-pull-policy=Never", "--overrides",
		`{"spec":{"securityContext":{"sysctls":[{"name":"net.ipv4.ip_local_port_range","value":"wrong"}]}}}`)
	awaitStatus(t, w, 1, "cni.sock")
	restore()
	poll.OKWithin(t, podTime, func() error {
		if events := w.Kubectl(t, "get", "events"); !strings.Contains(events, "ip_local_port_range") {
			return fmt.Errorf("the pod has not failed at its sysctl:\n%s", events)
		}
		return nil
	})
	awaitStatus(t, w, 0, "")
}
