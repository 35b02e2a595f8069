package teardown

import (
	"bytes"
	"errors"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/internal/run/instance"
	"minato/test/kit/testenv"
)

func TestOnAFullDiskTheVolumesOfPodsGoAndNothingElse(t *testing.T) {
	const volume = "nodes/node1/pods/some-uid/volumes/cache/file"
	for name, c := range map[string]struct {
		least   uint64
		running bool
		kept    bool
	}{
		"there is room":     {least: 0, kept: true},
		"there is none":     {least: math.MaxUint64},
		"the instance runs": {least: math.MaxUint64, running: true, kept: true},
	} {
		t.Run(name, func(t *testing.T) {
			if !c.kept {
				testenv.RequirePrivileges(t) // the network is removed first
			}
			dir := t.TempDir()
			inst := instance.Instance{Name: "room", StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run")}
			cfg, err := instance.Config{}.Complete(2)
			static := filepath.Join(inst.NodeDir("node1"), "manifests")
			if err := errors.Join(err, inst.MakeDirs(), inst.SaveConfig(cfg), os.MkdirAll(static, 0o700),
				os.WriteFile(filepath.Join(static, "web.yaml"), nil, 0o600)); err != nil {
				t.Fatal(err)
			}
			file := filepath.Join(inst.StateDir, volume)
			for _, dir := range []string{filepath.Dir(file),
				filepath.Join(inst.NodeDir("node1"), "logs", "default_web_some-uid")} {
				if err := os.MkdirAll(dir, 0o700); err != nil {
					t.Fatal(err)
				}
			}
			if err := os.WriteFile(file, make([]byte, 3<<20), 0o600); err != nil {
				t.Fatal(err)
			}
			if c.running {
				unlock, err := inst.Lock()
				if err != nil {
					t.Fatal(err)
				}
				defer unlock()
			}
			var out bytes.Buffer
			if err := FreeDiskSpace(t.Context(), inst, c.least, &out); err != nil {
				t.Fatal(err)
			}
			if _, err := os.Stat(file); (err == nil) != c.kept {
				t.Errorf("the volume is there: %t, want %t", err == nil, c.kept)
			}
			if said := strings.Contains(out.String(), "removed the emptyDir volumes of pod default/web: 3 MiB"); said == c.kept {
				t.Errorf("output %q", out.String())
			}
			if _, err := os.Stat(filepath.Join(inst.NodeDir("node1"), "manifests", "web.yaml")); err != nil {
				t.Errorf("the manifest of a static pod: %v", err)
			}
		})
	}
}
