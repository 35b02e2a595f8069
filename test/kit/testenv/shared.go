package testenv

import (
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"minato/internal/sys/lockfile"
	"minato/test/kit/poll"
)

// buildTimeout is how long another suite may take to build the same binary with empty caches.
const buildTimeout = 20 * time.Minute

// BuildShared is like [Build], for a binary that several suites use. It returns a path below bin/test in the checkout.
// Go leaves that file alone while it is up to date, so only the first suite pays for linking it.
func BuildShared(pkg string, flags ...string) (string, error) {
	out, err := runGo(".", "list", "-m", "-f", "{{.Dir}}", "minato")
	if err != nil {
		return "", err
	}

	top := strings.TrimSpace(out)
	file := filepath.Join(top, "bin", "test", path.Base(pkg))
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return "", err
	}

	var lock *os.File
	err = poll.Retry(buildTimeout, func() (err error) {
		lock, err = lockfile.Lock(file + ".lock")
		return err
	})
	if err != nil {
		return "", err
	}
	defer lock.Close()

	// A suite with a module of its own builds minato's programs with minato's module, and others with its own.
	dir := "."
	if strings.HasPrefix(pkg, "minato/") {
		dir = top
	}
	return file, buildIn(dir, file, pkg, flags)
}
