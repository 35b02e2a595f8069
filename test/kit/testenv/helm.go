package testenv

import (
	"os"
	"path/filepath"
	"testing"
)

// WithEachHelm runs a test with Helm 3 and with Helm 4, as the only program on the PATH. scripts/helm installs them.
func WithEachHelm(t *testing.T, test func(*testing.T)) {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}

	for _, version := range []string{"3", "4"} {
		t.Run("Helm "+version, func(t *testing.T) {
			dir := filepath.Join(cache, "minato", "helm"+version, "bin")
			if _, err := os.Stat(filepath.Join(dir, "helm")); err != nil {
				SkipUnsupported(t, "Helm 3 and 4 are not installed; run `make test-unit`")
			}

			t.Setenv("PATH", dir)
			test(t)
		})
	}
}
