//go:build linux

package containerd_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	mount "k8s.io/mount-utils"

	"minato/internal/cluster/containerd"
	"minato/test/kit/containerdtest"
	"minato/test/kit/testenv"
)

func TestStopRemovesWhatContainersHaveWrittenAlsoWhenContainerdIsDead(t *testing.T) {
	w := containerdtest.Start(t)
	runtime, image := connect(t, w.Daemon)
	_, id := runPause(t, w, runtime, image, "writer")
	file := filepath.Join(writableLayer(t, id), "file")
	if err := os.WriteFile(file, []byte("written"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.Daemon.Close()
	if err := syscall.Kill(pid(t, w.Config), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if err := containerd.Stop(t.Context(), w.Config); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(file); err == nil {
		t.Errorf("%s is there still", file)
	}

	again, err := containerd.Start(t.Context(), w.Config)
	if err != nil {
		t.Fatal(err)
	}
	defer again.Close()
	runtime, image = connect(t, again)
	runPause(t, w, runtime, image, "next") // its image is intact
}

// writableLayer returns the folder to which a container writes.
func writableLayer(t *testing.T, id string) string {
	t.Helper()
	table, err := mount.NewWithoutSystemd("").List()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range table {
		for _, option := range m.Opts {
			if dir, ok := strings.CutPrefix(option, "upperdir="); ok && strings.Contains(m.Path, id) {
				return dir
			}
		}
	}
	testenv.SkipUnsupported(t, "overlayfs cannot use the temporary folder; set TMPDIR to one on a disk")
	return ""
}
