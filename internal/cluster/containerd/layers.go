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

// syncedLabel marks a layer whose files have been synced to disk. Its value is the layerStats summary of those files.
const syncedLabel = "minato/synced"

// snapshot is a containerd snapshot. An unpacked image layer is named by its chain ID. The writable layer of a
// container or sandbox is named by that container's or sandbox's ID.
type snapshot struct {
	*snapshots.Info
	snapshotter string
	client      snapshots.SnapshotsClient
}

// withSnapshots lists all snapshots and calls use with them, holding layersMu. The context passed to use selects the
// containerd namespace, and must be passed to the snapshots' methods.
func (d *Daemon) withSnapshots(ctx context.Context, use func(context.Context, []snapshot) error) error {
	d.layersMu.Lock()
	defer d.layersMu.Unlock()

	ctx, conn, err := d.dialNativeAPI(ctx)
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
				list = append(list, snapshot{Info: info, snapshotter: snapshotter, client: client})
			}
		}
		if !errors.Is(err, io.EOF) && status.Code(err) != codes.InvalidArgument { // InvalidArgument: snapshotter not loaded
			return fmt.Errorf("list the layers: %w", err)
		}
	}
	return use(ctx, list)
}

func (s snapshot) isLayer() bool { return s.Kind == snapshots.Kind_COMMITTED }

func (s snapshot) isSynced() bool { return s.Labels[syncedLabel] != "" }

// setSyncedLabel sets syncedLabel on the snapshot. An empty value removes the label.
func (s snapshot) setSyncedLabel(ctx context.Context, value string) error {
	_, err := s.client.Update(ctx, &snapshots.UpdateSnapshotRequest{
		Snapshotter: s.snapshotter,
		Info:        &snapshots.Info{Name: s.Name, Labels: map[string]string{syncedLabel: value}},
		UpdateMask:  &fieldmaskpb.FieldMask{Paths: []string{"labels." + syncedLabel}},
	})
	return ignoreNotFound(err)
}

// remove deletes the snapshot with the given name, which need not be s but must have the same snapshotter.
func (s snapshot) remove(ctx context.Context, name string) error {
	_, err := s.client.Remove(ctx, &snapshots.RemoveSnapshotRequest{Snapshotter: s.snapshotter, Key: name})
	return ignoreNotFound(err)
}

// ignoreNotFound returns nil for a gRPC NotFound error. containerd's garbage collector can remove snapshots and blobs
// at any time.
func ignoreNotFound(err error) error {
	if status.Code(err) == codes.NotFound {
		return nil
	}
	return err
}

// layerDir returns the directory that holds a layer's files. containerd has no call for that, so layerDir creates a
// temporary read-only snapshot (a view) of the layer, and reads the directory from its mounts.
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

	// The view is either a bind mount of the layer, or an overlay whose first lower directory is the layer.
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

// layerStats summarizes the files of a layer. A power loss leaves files missing, truncated or with unwritten blocks,
// all of which can be detected without reading the files.
type layerStats struct {
	inodes, bytes int64
	diskUsage     int64 // bytes on disk, as if the file system did not compress
	hasHoles      bool
}

func (c layerStats) summary() string { return fmt.Sprintf("%d files, %d bytes", c.inodes, c.bytes) }

// scanFiles walks the layer's directory and returns its statistics. Hard links are counted once.
func (s snapshot) scanFiles(ctx context.Context) (stats layerStats, err error) {
	dir, err := s.layerDir(ctx)
	if err != nil {
		return stats, err
	}

	seen := map[uint64]bool{}
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var file unix.Stat_t
		err = errors.Join(err, ctx.Err(), unix.Lstat(path, &file))
		if err != nil || seen[file.Ino] {
			return err
		}

		seen[file.Ino] = true
		stats.inodes++
		space := file.Blocks * 512 // Blocks counts units of 512 bytes
		if file.Mode&unix.S_IFMT == unix.S_IFREG && file.Size > 0 {
			const block = 4096
			stats.bytes += file.Size
			// A hole in a fully allocated file is a block that was never written. In a sparse file, holes are normal.
			stats.hasHoles = stats.hasHoles || (space >= file.Size && hasHole(path, file.Size))
			// Count at least the file's size, so that a file that the file system has compressed does not look truncated.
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

// isIntact reports whether a layer still has all its files and data. It compares stats with the summary in syncedLabel,
// or for an unlabeled layer with the disk usage that containerd recorded.
func (s snapshot) isIntact(ctx context.Context, stats layerStats) (bool, error) {
	if s.isSynced() {
		return stats.summary() == s.Labels[syncedLabel], nil
	}
	usage, err := s.client.Usage(ctx, &snapshots.UsageRequest{Snapshotter: s.snapshotter, Key: s.Name})
	return !stats.hasHoles && stats.inodes >= usage.GetInodes() && stats.diskUsage >= usage.GetSize(), err
}
