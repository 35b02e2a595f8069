//go:build linux

package containerd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestOnlyShimsAreKilled(t *testing.T) {
	f := paths{socket: filepath.Join(t.TempDir(), "containerd.sock")}
	for program, killed := range map[string]bool{"containerd-shim-runc-v2": true, "ctr": false} {
		cmd := exec.Command("sh", "-c", "echo; read line; exit 0", program, "-address", f.socket)
		stdin, err := cmd.StdinPipe()
		if err != nil {
			t.Fatal(err)
		}
		stdout, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		// The kernel shows the arguments of a process only a moment after Start has returned.
		if _, err := stdout.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		if err := f.killShims(t.Context()); err != nil {
			t.Error(err)
		}
		stdin.Close() // ends a process that is still running
		if err := cmd.Wait(); (err != nil) != killed {
			t.Errorf("%s ended with %v", program, err)
		}
	}
}

func TestSocketsOfShimsAreRemoved(t *testing.T) {
	for file, content := range map[string]string{ // containerd 1 and 2
		"address": "unix://%s", "bootstrap.json": `{"version":3,"address":"unix://%s","protocol":"ttrpc"}`,
	} {
		dir := t.TempDir()
		f := paths{stateDir: filepath.Join(dir, "state")}
		bundle := filepath.Join(f.stateDir, "io.containerd.runtime.v2.task", "k8s.io", "id")
		socket := filepath.Join(dir, "socket")
		for path, content := range map[string]string{filepath.Join(bundle, file): fmt.Sprintf(content, socket), socket: ""} {
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if err := f.removeShimSockets(); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(socket); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the socket that %s names is left: %v", file, err)
		}
	}
}
