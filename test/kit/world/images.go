//go:build linux

package world

import (
	"maps"
	"os/exec"
	"slices"
	"sync"
	"testing"

	"minato/test/kit/recipe"
	"minato/test/kit/testenv"
)

// archives has the images that this process has asked for, because each question to apt takes seconds.
var archives struct {
	sync.Mutex
	files map[string]string
}

// imageFiles returns the paths of docker-archives by image name, with at least the named images.
func imageFiles(t testing.TB, names ...string) map[string]string {
	t.Helper()
	if _, err := exec.LookPath("apt-get"); err != nil {
		testenv.SkipUnsupported(t, "the pods' images are built with apt-get; run `make test` on Debian or Ubuntu")
	}
	archives.Lock()
	defer archives.Unlock()
	missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return archives.files[name] != "" })
	if len(missing) == 0 {
		return archives.files
	}
	cache, err := recipe.Cache()
	if err != nil {
		t.Fatal(err)
	}
	files, err := recipe.Tars(t.Context(), cache, missing...)
	if err != nil {
		t.Fatal(err)
	}
	maps.Copy(files, archives.files) // into the new map, because callers read the old one without the lock
	archives.files = files
	return files
}
