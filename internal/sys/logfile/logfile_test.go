//go:build linux

package logfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestALogStaysWithinItsLimits(t *testing.T) {
	for name, own := range map[string]bool{"of this process": true, "of another process": false} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "log")
			f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			var descriptors []int
			if own {
				descriptors = []int{int(f.Fd())}
			}
			for _, size := range []int64{100 * MaxSize, MaxSize, MaxSize, MaxSize, MaxSize} {
				if err := f.Truncate(size); err != nil {
					t.Fatal(err)
				}
				f.WriteString("before")
				if err := Rotate(path, descriptors...); err != nil {
					t.Fatal(err)
				}
				f.WriteString("after")
				now, _ := os.ReadFile(path)
				old, _ := os.ReadFile(path + ".1")
				if string(now) != "after" || !strings.HasSuffix(string(old), "before") || len(old) > 2*MaxSize {
					t.Fatalf("%d bytes became %d, and %d older ones", size, len(now), len(old))
				}
			}
			if files, _ := filepath.Glob(path + "*"); len(files) != 1+maxBackups {
				t.Errorf("files: %q", files)
			}
		})
	}
}
