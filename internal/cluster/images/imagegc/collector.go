//go:build linux

// Package imagegc removes unused images from the container runtime when the disk fills up (pkg/kubelet/images).
//
// The rules and limits are the kubelet's, but one collector serves all nodes, because they share one set of images. It
// keeps images that are in use or listed by Keep, such as those that a user has loaded. It does not remove the writable
// layers and logs of containers.
package imagegc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// The kubelet's imageGCHighThresholdPercent, imageGCLowThresholdPercent and imageMinimumGCAge, and its interval.
const (
	HighThresholdPercent = 85 // percentage of disk usage at which images are removed
	LowThresholdPercent  = 80 // percentage of disk usage at which the removal stops
	MinAge               = 2 * time.Minute
	Interval             = 5 * time.Minute
)

// DiskStats is the size of the file system with the images.
type DiskStats struct{ Capacity, Available uint64 } // bytes

// StatDisk returns the size of the file system that contains dir.
func StatDisk(dir string) (DiskStats, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return DiskStats{}, fmt.Errorf("disk of images: %w", err)
	}
	return DiskStats{fs.Blocks * uint64(fs.Bsize), fs.Bavail * uint64(fs.Bsize)}, nil
}

// bytesToFree returns how many bytes must be freed.
func (d DiskStats) bytesToFree() uint64 {
	if d.Capacity == 0 || 100-d.Available*100/d.Capacity < HighThresholdPercent {
		return 0
	}
	return d.Capacity*(100-LowThresholdPercent)/100 - d.Available
}

// Collector removes unused images. All exported fields are required.
type Collector struct {
	Runtime internalapi.RuntimeService
	Images  internalapi.ImageManagerService
	// PinnedRefs returns the references of images that must stay, such as docker.io/library/nginx:latest.
	PinnedRefs func() (map[string]bool, error)
	// OnRemove is called with the references of each image that was removed.
	OnRemove func(refs []string) error
	StatDisk func() (DiskStats, error)
	Log      *slog.Logger

	mu          sync.Mutex
	recordsByID map[string]imageRecord // by the ID of the image
}

// imageRecord says when an image was first seen and last used since this program started.
type imageRecord struct{ firstSeenAt, lastUsedAt time.Time }

// Run calls Collect every Period until ctx ends.
func (c *Collector) Run(ctx context.Context) error {
	tick := time.NewTicker(Interval)
	defer tick.Stop()
	for {
		if err := c.Collect(ctx, time.Now()); err != nil && ctx.Err() == nil {
			c.Log.Warn("removing unused images failed", "error", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// Collect records which images are in use. If the disk is too full, it removes unused images, beginning with those that
// have been unused for the longest time.
func (c *Collector) Collect(ctx context.Context, now time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	unused, err := c.findUnusedImages(ctx, now)
	if err != nil {
		return err
	}

	disk, err := c.StatDisk()
	if err != nil {
		return err
	}

	bytesToFree := disk.bytesToFree()
	if bytesToFree == 0 {
		return nil
	}

	freed, err := c.removeImages(ctx, unused, bytesToFree)
	if err == nil && freed < bytesToFree {
		err = fmt.Errorf("the disk is %d%% full, and removing all unused images freed only %d of %d bytes",
			100-disk.Available*100/disk.Capacity, freed, bytesToFree)
	}
	return err
}

// DeleteUnusedImages removes all images that may be removed, regardless of the disk usage.
func (c *Collector) DeleteUnusedImages(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	unused, err := c.findUnusedImages(ctx, time.Now())
	if err == nil {
		_, err = c.removeImages(ctx, unused, math.MaxUint64)
	}
	return err
}

// findUnusedImages records which images are in use, and returns those that may be removed, in the order of their removal.
func (c *Collector) findUnusedImages(ctx context.Context, now time.Time) (unused []*cri.Image, err error) {
	images, err := c.Images.ListImages(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}

	containers, err := c.Runtime.ListContainers(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", err)
	}

	pinned, err := c.PinnedRefs()
	if err != nil {
		return nil, err
	}

	used := make(map[string]bool) // the IDs and references of the images of all containers
	for _, container := range containers {
		used[container.ImageRef], used[container.GetImage().GetImage()] = true, true
	}

	previous := c.recordsByID
	c.recordsByID = make(map[string]imageRecord, len(images))
	for _, image := range images {
		record, known := previous[image.Id]
		if !known {
			record.firstSeenAt = now
		}
		if hasNameIn(image, used) {
			record.lastUsedAt = now
		}
		c.recordsByID[image.Id] = record
		if !image.Pinned && !hasNameIn(image, pinned) && record.lastUsedAt.Before(now) && now.Sub(record.firstSeenAt) >= MinAge {
			unused = append(unused, image)
		}
	}

	slices.SortFunc(unused, func(a, b *cri.Image) int {
		x, y := c.recordsByID[a.Id], c.recordsByID[b.Id]
		return cmp.Or(x.lastUsedAt.Compare(y.lastUsedAt), x.firstSeenAt.Compare(y.firstSeenAt))
	})
	return unused, nil
}

// hasNameIn reports whether the ID, a tag or a digest of an image is in a set.
func hasNameIn(image *cri.Image, set map[string]bool) bool {
	in := func(name string) bool { return set[name] }
	return in(image.Id) || slices.ContainsFunc(image.RepoTags, in) || slices.ContainsFunc(image.RepoDigests, in)
}

// removeImages removes images until it has freed excess bytes.
func (c *Collector) removeImages(ctx context.Context, images []*cri.Image, bytesToFree uint64) (freed uint64, err error) {
	var errs []error
	for _, image := range images {
		if freed >= bytesToFree {
			break
		}
		if err := c.Images.RemoveImage(ctx, &cri.ImageSpec{Image: image.Id}); err != nil {
			errs = append(errs, fmt.Errorf("remove image %s: %w", image.Id, err))
			continue
		}
		if err := c.OnRemove(slices.Concat(image.RepoTags, image.RepoDigests)); err != nil {
			errs = append(errs, err)
		}

		c.Log.Info("removed an unused image because the disk is nearly full", "image", image.RepoTags, "id", image.Id,
			"bytes", image.Size)
		delete(c.recordsByID, image.Id)
		freed += image.Size
	}
	return freed, errors.Join(errs...)
}
