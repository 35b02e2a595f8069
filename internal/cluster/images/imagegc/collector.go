//go:build linux

// Package imagegc removes unused images from the container runtime when the disk fills up (see pkg/kubelet/images).
//
// It uses the kubelet's rules and thresholds, but one collector serves all nodes, because they share one set of images.
// It keeps images that are in use or listed by Collector.PinnedRefs, such as the images that a user has loaded. It does
// not remove the writable layers or logs of containers.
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

// These values match the kubelet's imageGCHighThresholdPercent, imageGCLowThresholdPercent, imageMinimumGCAge and
// garbage collection interval.
const (
	HighThresholdPercent = 85 // percentage of disk usage at which images are removed
	LowThresholdPercent  = 80 // percentage of disk usage at which the removal stops
	MinImageAge          = 2 * time.Minute
	CollectInterval      = 5 * time.Minute
)

// DiskStats is the capacity and free space of the file system that holds the images.
type DiskStats struct{ Capacity, Available uint64 } // bytes

// StatDisk returns the capacity and free space of the file system that contains dir.
func StatDisk(dir string) (DiskStats, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return DiskStats{}, fmt.Errorf("disk of images: %w", err)
	}

	blockSize := uint64(fs.Bsize)
	return DiskStats{Capacity: fs.Blocks * blockSize, Available: fs.Bavail * blockSize}, nil
}

// usedPercent returns the disk usage from 0 to 100. Capacity must not be zero.
func (d DiskStats) usedPercent() uint64 {
	return 100 - d.Available*100/d.Capacity
}

// bytesToFree returns how many bytes must be freed to get down to LowThresholdPercent, or 0 if the disk usage is below
// HighThresholdPercent.
func (d DiskStats) bytesToFree() uint64 {
	if d.Capacity == 0 || d.usedPercent() < HighThresholdPercent {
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
	recordsByID map[string]imageRecord
}

// imageRecord tracks when an image was first seen and last used since this process started.
type imageRecord struct {
	firstSeenAt time.Time
	lastUsedAt  time.Time
}

// Run calls Collect every CollectInterval until ctx is canceled.
func (c *Collector) Run(ctx context.Context) error {
	tick := time.NewTicker(CollectInterval)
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

// Collect records which images are in use. If the disk usage has reached HighThresholdPercent, it removes unused
// images, least recently used first.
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
			disk.usedPercent(), freed, bytesToFree)
	}
	return err
}

// DeleteUnusedImages removes all images that are eligible for garbage collection, regardless of the disk usage.
func (c *Collector) DeleteUnusedImages(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	unused, err := c.findUnusedImages(ctx, time.Now())
	if err != nil {
		return err
	}
	_, err = c.removeImages(ctx, unused, math.MaxUint64)
	return err
}

// findUnusedImages updates the usage records, and returns the images that may be removed, least recently used first.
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
		used[container.ImageRef] = true
		used[container.GetImage().GetImage()] = true
	}

	// Start with an empty map, so that the records of deleted images are dropped.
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

		isPinned := image.Pinned || hasNameIn(image, pinned)
		isOldEnough := now.Sub(record.firstSeenAt) >= MinImageAge
		if !isPinned && record.lastUsedAt.Before(now) && isOldEnough {
			unused = append(unused, image)
		}
	}

	slices.SortFunc(unused, func(a, b *cri.Image) int {
		x, y := c.recordsByID[a.Id], c.recordsByID[b.Id]
		return cmp.Or(x.lastUsedAt.Compare(y.lastUsedAt), x.firstSeenAt.Compare(y.firstSeenAt))
	})
	return unused, nil
}

// hasNameIn reports whether set contains the image's ID, one of its tags or one of its digests.
func hasNameIn(image *cri.Image, set map[string]bool) bool {
	in := func(name string) bool { return set[name] }
	return in(image.Id) || slices.ContainsFunc(image.RepoTags, in) || slices.ContainsFunc(image.RepoDigests, in)
}

// removeImages removes images in order until it has freed bytesToFree. It continues after errors and returns all of
// them.
func (c *Collector) removeImages(
	ctx context.Context, images []*cri.Image, bytesToFree uint64,
) (freed uint64, err error) {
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
