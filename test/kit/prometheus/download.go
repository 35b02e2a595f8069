// Package prometheus runs Debian's Prometheus for tests.
package prometheus

import (
	"context"
	"os"
	"path/filepath"

	"minato/test/kit/deb"
	"minato/test/kit/recipe"
)

// Download returns the file of Debian's package, which it keeps in the cache of the test images.
func Download(ctx context.Context) (string, error) {
	cache, err := recipe.Cache()
	if err != nil {
		return "", err
	}
	archive, err := deb.Load(ctx, []string{"prometheus"})
	if err != nil {
		return "", err
	}
	debs, prometheus := filepath.Join(cache, "debs"), archive["prometheus"]
	if err := os.MkdirAll(debs, 0o755); err != nil {
		return "", err
	}
	return filepath.Join(debs, prometheus.File()), deb.Download(ctx, debs, []deb.Package{prometheus})
}
