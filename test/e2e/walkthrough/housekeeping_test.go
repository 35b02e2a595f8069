//go:build linux

package walkthrough

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

func TestLogsAreRotatedAndCommandsWithoutRootGiveAdvice(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	for _, args := range [][]string{{"doctor"}, {"down"}} {
		args = append(args, "--name", w.Name, "--state-dir", w.StateDir)
		// The program is passed as an open file, because its folder may be root's alone.
		r := w.OnLAN(append([]string{"sh", "-c",
			`exec setpriv --reuid=65534 --regid=65534 --clear-groups /proc/self/fd/3 "$@" 3<"$0"`, w.Minato}, args...)...)
		if !strings.Contains(r.Output(), "sudo minato "+strings.Join(args, " ")) || args[0] == "doctor" && r.Err != nil {
			t.Errorf("%s without root: %v\n%s", args[0], r.Err, r.Output())
		}
	}
	for _, name := range []string{"minato.log", "containerd/containerd.log"} {
		file := filepath.Join(w.StateDir, name)
		if err := os.Truncate(file, 11<<20); err != nil {
			t.Fatal(err)
		}
		poll.OKWithin(t, 20*time.Second, func() error {
			if fi, err := os.Stat(file); err != nil || fi.Size() > 1<<20 {
				return fmt.Errorf("%s was not rotated: %v", name, err)
			}
			_, err := os.Stat(file + ".1")
			return err
		})
	}
}
