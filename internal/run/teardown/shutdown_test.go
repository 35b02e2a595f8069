package teardown

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"minato/internal/run/instance"
)

func TestTheShutdownUnitStopsTheInstanceOnlyWhileTheLinkExists(t *testing.T) {
	inst := instance.Instance{Name: "lab", RunDir: t.TempDir()}
	expect := func(want string) {
		t.Helper()
		out, err := exec.Command("/bin/sh", "-c", shutdownScript(inst, 90*time.Second)).CombinedOutput()
		if err != nil || string(out) != want {
			t.Errorf("got %q, %v, want %q", out, err, want)
		}
	}
	expect("")
	program := filepath.Join(t.TempDir(), "an odd $name")
	if err := os.WriteFile(program, []byte("#!/bin/sh\necho \"$@\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(program, instance.BinarySymlink(inst)); err != nil {
		t.Fatal(err)
	}
	expect("down --name lab --grace 1m30s\n")
}
