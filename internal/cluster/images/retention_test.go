package images

import (
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// Tilt and Skaffold push every build with a new tag.
func TestOnlyTheNewestImageOfAPushedRepositoryMustStay(t *testing.T) {
	s := open(t)
	const old = "localhost:5001/app:b2"
	for _, ref := range []string{"nginx:1", "nginx:2", old, "localhost:5001/team/app:c3", "localhost:5001/app:a1"} {
		if _, err := s.Load(t.Context(), dockerArchive(t, ref, randomImage(t))); err != nil {
			t.Fatal(err)
		}
	}
	keep, err := s.PinnedRefs()
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]bool{"docker.io/library/nginx:1": true, "docker.io/library/nginx:2": true,
		"localhost:5001/team/app:c3": true, "localhost:5001/app:a1": true}
	if diff := cmp.Diff(want, keep); diff != "" {
		t.Error(diff)
	}
	if err := s.Remove([]string{"docker.io/library/pulled:1", old}); err != nil {
		t.Fatal(err)
	}
	blobs, err := os.ReadDir(string(s.blobs))
	if list := refs(t, s); err != nil || len(list) != 4 || len(blobs) != 4*4 { // manifest, configuration, two layers
		t.Errorf("left are %q with %d blobs, %v", list, len(blobs), err)
	}
}
