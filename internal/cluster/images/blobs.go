package images

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// blobDir is a directory of files that are named by their SHA-256 digests. Its methods are safe for concurrent use.
type blobDir string

func (b blobDir) blobPath(h v1.Hash) string { return filepath.Join(string(b), h.Hex) }

func (b blobDir) hasBlob(h v1.Hash) bool {
	_, err := os.Stat(b.blobPath(h))
	return err == nil
}

var errWrongDigest = errors.New("the archive is damaged")

// putBlob stores the content of r, which must have the digest h. It does not read r if an intact copy of the blob
// already exists.
func (b blobDir) putBlob(ctx context.Context, h v1.Hash, r io.Reader) error {
	if h.Algorithm != "sha256" || strings.ContainsRune(h.Hex, filepath.Separator) {
		return fmt.Errorf("unsupported digest %s", h)
	}
	if got, err := b.computeDigest(h); err == nil && got == h {
		return nil
	}

	f, err := os.CreateTemp(string(b), "load-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()

	got, _, err := v1.SHA256(io.TeeReader(cancelableReader(ctx, r), f))
	if err != nil {
		return err
	}
	if got != h {
		return fmt.Errorf("blob %s: %w, its digest is %s", h, errWrongDigest, got)
	}

	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), b.blobPath(h))
}

// cancelableReader returns a reader that reads from r until ctx is canceled, and then fails with the context's error.
func cancelableReader(ctx context.Context, r io.Reader) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		return r.Read(p)
	})
}

// readerFunc adapts a function to io.Reader.
type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// putBytes stores data and returns its descriptor.
func (b blobDir) putBytes(ctx context.Context, data []byte, mediaType types.MediaType) (v1.Descriptor, error) {
	h, n, err := v1.SHA256(bytes.NewReader(data))
	if err != nil {
		return v1.Descriptor{}, err
	}
	return v1.Descriptor{MediaType: mediaType, Digest: h, Size: n}, b.putBlob(ctx, h, bytes.NewReader(data))
}

// reachableFrom returns the given descriptors and all blobs that they refer to, directly or indirectly, each once.
//
// Missing blobs are skipped, because a multi-platform image is often stored for only one platform. The children of an
// invalid manifest are skipped too, so that one bad image does not block the others.
func (b blobDir) reachableFrom(queue []v1.Descriptor) (reachable []v1.Descriptor, err error) {
	seen := map[v1.Hash]bool{}
	for len(queue) > 0 {
		desc := queue[0]
		queue = queue[1:]
		if seen[desc.Digest] || !b.hasBlob(desc.Digest) {
			continue
		}

		seen[desc.Digest] = true
		reachable = append(reachable, desc)
		if !isManifest(desc) {
			continue
		}

		data, err := os.ReadFile(b.blobPath(desc.Digest))
		if err != nil {
			return nil, err
		}
		if parts, err := parseChildren(data); err == nil {
			queue = append(queue, parts...)
		}
	}
	return reachable, nil
}

// parseChildren returns the descriptors that a manifest or index refers to: manifests, layers and the config.
func parseChildren(manifest []byte) ([]v1.Descriptor, error) {
	var m struct { // the union of v1.IndexManifest and v1.Manifest
		Manifests []v1.Descriptor `json:"manifests"`
		Layers    []v1.Descriptor `json:"layers"`
		Config    *v1.Descriptor  `json:"config"`
	}
	if err := json.Unmarshal(manifest, &m); err != nil {
		return nil, err
	}
	if m.Config != nil {
		m.Layers = append(m.Layers, *m.Config)
	}

	children := slices.Concat(m.Manifests, m.Layers)
	if slices.ContainsFunc(children, func(d v1.Descriptor) bool { return d.Digest == v1.Hash{} }) {
		return nil, errors.New("a part of the image has no digest")
	}
	return children, nil
}

// isManifest reports whether d describes the manifest of an image, or an index of manifests.
func isManifest(d v1.Descriptor) bool { return d.MediaType.IsIndex() || d.MediaType.IsImage() }
