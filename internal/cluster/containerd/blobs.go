//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/containerd/containerd/api/services/content/v1"
)

// containerd downloads an image as blobs. This file removes blobs that a power loss may have corrupted, because one
// corrupt blob can make every later pull of its image fail.

// contentPath returns a path inside containerd's content store.
func (p paths) contentPath(path ...string) string {
	return filepath.Join(p.rootDir, "io.containerd.content.v1.content", filepath.Join(path...))
}

// removePartialDownloads deletes unfinished blob downloads; containerd must not be running. Otherwise containerd would
// resume them, although a power loss may have corrupted the bytes downloaded so far.
func (p paths) removePartialDownloads() error { return os.RemoveAll(p.contentPath("ingest")) }

// removeMissingBlobRecords deletes containerd's records of blobs whose files are missing. containerd 1.6 records a blob
// before its directory entry is synced, and never downloads a recorded blob again.
func (d *Daemon) removeMissingBlobRecords(ctx context.Context) error {
	ctx, conn, err := d.dialNativeAPI(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	client := content.NewContentClient(conn)
	var blobs []*content.Info
	stream, err := client.List(ctx, &content.ListContentRequest{})
	for err == nil {
		var part *content.ListContentResponse
		part, err = stream.Recv()
		blobs = append(blobs, part.GetInfo()...)
	}
	if !errors.Is(err, io.EOF) {
		return fmt.Errorf("list the blobs: %w", err)
	}

	var errs []error
	for _, blob := range blobs {
		algorithm, name, _ := strings.Cut(blob.Digest, ":")
		_, err := os.Stat(d.paths.contentPath("blobs", algorithm, name))
		if errors.Is(err, fs.ErrNotExist) {
			d.cfg.Log.Warn("a part of an image is lost, as by a power cut; the next pull gets it again", "blob", blob.Digest)
			_, err := client.Delete(ctx, &content.DeleteContentRequest{Digest: blob.Digest})
			errs = append(errs, ignoreNotFound(err))
		}
	}
	return errors.Join(errs...)
}
