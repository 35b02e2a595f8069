package kubeconfig

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"minato/test/kit/testenv"
)

func TestMergeGivesAwayOnlyWhatItCreates(t *testing.T) {
	testenv.RequireRoot(t) // giving files away needs root
	const user = 4242
	dir := t.TempDir()
	for _, file := range []string{"beside", "home/.kube/config"} {
		if err := Merge(filepath.Join(dir, file), "minato", []byte(cluster), user, user); err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]uint32{".": 0, "beside": user, "home": user, "home/.kube/config": user} {
		info, err := os.Stat(filepath.Join(dir, path))
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Sys().(*syscall.Stat_t).Uid; got != want {
			t.Errorf("%s belongs to %d, want %d", path, got, want)
		}
	}
}
