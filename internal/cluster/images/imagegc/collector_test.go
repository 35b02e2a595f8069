//go:build linux

package imagegc

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// store is a fake runtime with containers, images of 10 bytes each, and a disk. Removing an image frees space on the
// disk.
type store struct {
	internalapi.ImageManagerService
	images     []*cri.Image
	containers []*cri.Container
	removed    []string
	told       []string // of Removed
	free       uint64   // of 100
}

func (s *store) ListImages(context.Context, *cri.ImageFilter) ([]*cri.Image, error) {
	return s.images, nil
}

type runtime struct {
	internalapi.RuntimeService
	store *store
}

func (r runtime) ListContainers(context.Context, *cri.ContainerFilter) ([]*cri.Container, error) {
	return r.store.containers, nil
}

func (s *store) RemoveImage(_ context.Context, image *cri.ImageSpec) error {
	s.removed = append(s.removed, image.Image)
	s.images = slices.DeleteFunc(s.images, func(i *cri.Image) bool { return i.Id == image.Image })
	s.free += 10
	return nil
}

func (s *store) add(id string) {
	s.images = append(s.images, &cri.Image{Id: id, RepoTags: []string{"docker.io/library/" + id + ":latest"}, Size: 10})
}

func newCollector(s *store) *Collector {
	return &Collector{
		Runtime: runtime{store: s}, Images: s, Log: slog.New(slog.DiscardHandler),
		PinnedRefs: func() (map[string]bool, error) {
			return map[string]bool{"docker.io/library/loaded:latest": true}, nil
		},
		OnRemove: func(refs []string) error { s.told = append(s.told, refs...); return nil },
		StatDisk: func() (DiskStats, error) { return DiskStats{Capacity: 100, Available: s.free}, nil },
	}
}

func TestImagesGoWhenTheDiskIsFullAndNoEarlier(t *testing.T) {
	for free, want := range map[uint64]int{16: 0, 15: 1, 10: 1, 9: 2, 0: 2} { // the goal is 20 free bytes
		s := &store{free: free}
		for _, id := range []string{"a", "b", "c"} {
			s.add(id)
		}
		c, now := newCollector(s), time.Unix(0, 0)
		if err := c.Collect(t.Context(), now); len(s.removed) > 0 {
			t.Errorf("%d free: images of unknown age went: %v, %v", free, s.removed, err)
		}
		if err := c.Collect(t.Context(), now.Add(MinImageAge)); err != nil || len(s.removed) != want {
			t.Errorf("%d free: %v went, %v, want %d", free, s.removed, err, want)
		}
	}
}

func TestTheLongestUnusedGoesFirst(t *testing.T) {
	s := &store{free: 50}
	for _, id := range []string{"never", "long", "lately"} {
		s.add(id)
	}
	c, now := newCollector(s), time.Unix(0, 0)
	for _, id := range []string{"lately", "long", "lately"} {
		s.containers = []*cri.Container{{ImageRef: id}}
		now = now.Add(time.Hour)
		if err := c.Collect(t.Context(), now); err != nil {
			t.Fatal(err)
		}
	}
	s.containers, s.free = nil, 0
	if err := c.Collect(t.Context(), now.Add(time.Hour)); err != nil ||
		!slices.Equal(s.removed, []string{"never", "long"}) {
		t.Errorf("%v went, %v", s.removed, err)
	}
}

func TestWhatIsUsedLoadedOrPinnedStays(t *testing.T) {
	s := &store{containers: []*cri.Container{{ImageRef: "used", State: cri.ContainerState_CONTAINER_EXITED},
		{Image: &cri.ImageSpec{Image: "docker.io/library/named:latest"}}}}
	for _, id := range []string{"used", "named", "loaded", "pinned", "other"} {
		s.add(id)
	}
	s.images[3].Pinned = true
	c, now := newCollector(s), time.Unix(0, 0)
	if err := c.Collect(t.Context(), now); err == nil || !strings.Contains(err.Error(), "the disk is 100% full") {
		t.Errorf("a full disk is not told: %v", err)
	}
	_ = c.Collect(t.Context(), now.Add(MinImageAge)) // reports it again
	if !slices.Equal(s.removed, []string{"other"}) || !slices.Equal(s.told, []string{"docker.io/library/other:latest"}) {
		t.Errorf("%v went, and Removed was told of %v", s.removed, s.told)
	}
}
