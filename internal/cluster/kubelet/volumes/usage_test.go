//go:build linux

package volumes

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestUsageCountsWhatTakesSpaceOnce(t *testing.T) {
	dir := t.TempDir()
	empty, files, err := DiskUsage(dir)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "file")
	sparse, err := os.Create(filepath.Join(dir, "sparse"))
	err = errors.Join(err, os.WriteFile(file, make([]byte, 1<<20), 0o600), os.Link(file, filepath.Join(dir, "again")),
		sparse.Truncate(1<<30), sparse.Close())
	if err != nil {
		t.Fatal(err)
	}
	got, all, err := DiskUsage(dir)
	if err != nil || got-empty < 1<<20 || got-empty > 1<<20+64<<10 || all-files != 2 {
		t.Errorf("%d bytes in %d files (%v), want about 1 MiB in 2", got-empty, all-files, err)
	}
	if got, all, err := DiskUsage(filepath.Join(dir, "absent")); got != 0 || all != 0 || err != nil {
		t.Errorf("of what is not there: %d in %d files, %v", got, all, err)
	}
}
