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

// A pull downloads an image as blobs. If a power cut damages one, each later pull of the image can fail.

func (f paths) contentPath(path ...string) string {
	return filepath.Join(f.root, "io.containerd.content.v1.content", filepath.Join(path...))
}

// removePartialDownloads removes the unfinished blobs of a containerd that does not run. It would resume each at its end,
// although the bytes before may not have reached the disk.
func (f paths) removePartialDownloads() error { return os.RemoveAll(f.contentPath("ingest")) }

// removeMissingBlobRecords removes the records of blobs that have no file. containerd 1.6 records a blob before the name of its
// file is on the disk, and never downloads a recorded blob again.
func (d *Daemon) removeMissingBlobRecords(ctx context.Context) error {
	ctx, conn, err := d.dialAPI(ctx)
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
		if _, err := os.Stat(d.paths.contentPath("blobs", algorithm, name)); errors.Is(err, fs.ErrNotExist) {
			d.cfg.Log.Warn("a part of an image is lost, as by a power cut; the next pull gets it again", "blob", blob.Digest)
			_, err := client.Delete(ctx, &content.DeleteContentRequest{Digest: blob.Digest})
			errs = append(errs, ignoreNotFound(err))
		}
	}
	return errors.Join(errs...)
}
