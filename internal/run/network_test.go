package run

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"minato/internal/run/instance"
)

func TestTheContextLeavesTheKubeconfigThatIsNoLongerUsed(t *testing.T) {
	dir := t.TempDir()
	u := runner{inst: instance.Instance{Name: "moved", StateDir: dir}}
	for _, name := range []string{"one", "two"} {
		file := filepath.Join(dir, name)
		u.cfg = instance.Config{Families: make([]instance.Family, 1), Kubeconfig: file}
		if err := u.saveConfig(); err != nil {
			t.Fatal(err)
		}
		context := "contexts: [{name: " + u.inst.KubeContext() + ", context: {cluster: c}}]"
		if err := os.WriteFile(file, []byte(context), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := os.Stat(filepath.Join(dir, "one")); !errors.Is(err, fs.ErrNotExist) { // because nothing was left in it
		t.Errorf("the first kubeconfig is still there: %v", err)
	}
}
