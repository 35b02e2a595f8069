//go:build linux

package containerd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/containerd/containerd/api/services/snapshots/v1"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"
)

// syncedLabel marks a layer whose files have reached the disk. Its value is the summary of these files.
const syncedLabel = "minato/synced"

// snapshot is an unpacked layer of an image, named by its chain ID, or the writable layer of a container or sandbox,
// named by the ID of that.
type snapshot struct {
	*snapshots.Info
	snapshotter string
	client      snapshots.SnapshotsClient
}

// withSnapshots calls use with all snapshots of the CRI, and with the context that their methods need.
func (d *Daemon) withSnapshots(ctx context.Context, use func(context.Context, []snapshot) error) error {
	d.layersMu.Lock()
	defer d.layersMu.Unlock()

	ctx, conn, err := d.dialAPI(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	client := snapshots.NewSnapshotsClient(conn)
	var list []snapshot
	for _, snapshotter := range []string{"overlayfs", "native"} {
		stream, err := client.List(ctx, &snapshots.ListSnapshotsRequest{Snapshotter: snapshotter})
		for err == nil {
			var part *snapshots.ListSnapshotsResponse
			part, err = stream.Recv()
			for _, info := range part.GetInfo() {
				list = append(list, snapshot{info, snapshotter, client})
			}
		}
		if !errors.Is(err, io.EOF) && status.Code(err) != codes.InvalidArgument { // the snapshotter is not loaded
			return fmt.Errorf("list the layers: %w", err)
		}
	}
	return use(ctx, list)
}

func (s snapshot) isLayer() bool { return s.Kind == snapshots.Kind_COMMITTED }

func (s snapshot) isSynced() bool { return s.Labels[syncedLabel] != "" }

// setSyncedLabel sets syncedLabel. The empty value removes it.
func (s snapshot) setSyncedLabel(ctx context.Context, value string) error {
	_, err := s.client.Update(ctx, &snapshots.UpdateSnapshotRequest{
		Snapshotter: s.snapshotter,
		Info:        &snapshots.Info{Name: s.Name, Labels: map[string]string{syncedLabel: value}},
		UpdateMask:  &fieldmaskpb.FieldMask{Paths: []string{"labels." + syncedLabel}},
	})
	return ignoreNotFound(err)
}

func (s snapshot) remove(ctx context.Context, name string) error {
	_, err := s.client.Remove(ctx, &snapshots.RemoveSnapshotRequest{Snapshotter: s.snapshotter, Key: name})
	return ignoreNotFound(err)
}

// ignoreNotFound is for calls about snapshots and blobs, which containerd's garbage collector can remove at any time.
func ignoreNotFound(err error) error {
	if status.Code(err) == codes.NotFound {
		return nil
	}
	return err
}

// layerDir returns the folder of a layer. containerd tells it only in the mounts of a view.
func (s snapshot) layerDir(ctx context.Context) (string, error) {
	key := "minato-view-" + rand.Text()
	view, err := s.client.View(ctx, &snapshots.ViewSnapshotRequest{Snapshotter: s.snapshotter, Key: key, Parent: s.Name})
	if err != nil && strings.Contains(err.Error(), syscall.ENOENT.Error()) { // gRPC carries only the text
		return "", fs.ErrNotExist
	}
	if err != nil {
		return "", err
	}
	if err := s.remove(ctx, key); err != nil {
		return "", err
	}

	for _, mount := range view.Mounts {
		if mount.Type == "bind" {
			return mount.Source, nil
		}
		for _, option := range mount.Options {
			if dirs, ok := strings.CutPrefix(option, "lowerdir="); ok {
				top, _, _ := strings.Cut(dirs, ":")
				return top, nil
			}
		}
	}
	return "", fmt.Errorf("no folder in the mounts %v", view.Mounts)
}

// layerStats describes the files of a layer. A power cut leaves files missing, too short, or with blocks that were never
// written, so the files need not be read.
type layerStats struct {
	inodes, bytes int64
	diskUsage     int64 // on the disk, as containerd counts it, but without the savings of compression
	hasHoles      bool
}

func (c layerStats) summary() string { return fmt.Sprintf("%d files, %d bytes", c.inodes, c.bytes) }

func (s snapshot) scanFiles(ctx context.Context) (stats layerStats, err error) {
	dir, err := s.layerDir(ctx)
	if err != nil {
		return stats, err
	}

	seen := map[uint64]bool{}
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var file unix.Stat_t
		if err = errors.Join(err, ctx.Err(), unix.Lstat(path, &file)); err != nil || seen[file.Ino] {
			return err
		}

		seen[file.Ino] = true
		stats.inodes++
		space := file.Blocks * 512
		if file.Mode&unix.S_IFMT == unix.S_IFREG && file.Size > 0 {
			const block = 4096
			stats.bytes += file.Size
			stats.hasHoles = stats.hasHoles || (space >= file.Size && hasHole(path, file.Size))
			space = max(space, (file.Size+block-1)/block*block)
		}

		stats.diskUsage += space
		return nil
	})
	return stats, err
}

// hasHole reports whether a part of a file was never written.
func hasHole(path string, size int64) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	hole, err := f.Seek(0, unix.SEEK_HOLE)
	return err == nil && hole < size
}

// isIntact reports whether a layer has all that was unpacked. Without syncedLabel, the only record of that is the disk
// usage that containerd has measured.
func (s snapshot) isIntact(ctx context.Context, stats layerStats) (bool, error) {
	if s.isSynced() {
		return stats.summary() == s.Labels[syncedLabel], nil
	}
	usage, err := s.client.Usage(ctx, &snapshots.UsageRequest{Snapshotter: s.snapshotter, Key: s.Name})
	return !stats.hasHoles && stats.inodes >= usage.GetInodes() && stats.diskUsage >= usage.GetSize(), err
}
