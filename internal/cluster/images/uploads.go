package images

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// A push has three stages, and only the last one changes the images of the store:
//
//	pushed/upload-ID  an upload, which grows with each request
//	pushed/DIGEST     a finished blob, which waits for a manifest
//	blobs/DIGEST      a blob of an image
const (
	uploadPrefix    = "upload-"
	temporaryPrefix = "temporary-" // see CreateTemp

	// uploadTTL is how long the files of an unfinished push are kept after their last activity.
	uploadTTL = 24 * time.Hour
)

// newUpload creates an empty upload and returns its ID, which is also the name of its file in pendingBlobs.
func (s *Store) newUpload() (id string, err error) {
	s.removeAbandonedUploads()

	f, err := os.CreateTemp(string(s.pendingBlobs), uploadPrefix)
	if err != nil {
		return "", err
	}
	return filepath.Base(f.Name()), f.Close()
}

// removeAbandonedUploads removes the files of pushes that have been idle for uploadTTL. Errors are only logged, because
// the files are also removed when the store is next opened.
func (s *Store) removeAbandonedUploads() {
	entries, err := os.ReadDir(string(s.pendingBlobs))
	for _, entry := range entries {
		info, statErr := entry.Info()
		if statErr != nil || strings.HasPrefix(entry.Name(), temporaryPrefix) {
			continue
		}
		if time.Since(info.ModTime()) > uploadTTL {
			err = errors.Join(err, os.RemoveAll(filepath.Join(string(s.pendingBlobs), entry.Name())))
		}
	}
	if err != nil {
		s.log.Warn("removing abandoned uploads failed", "error", err)
	}
}

// findUpload returns the path and current size of an upload.
func (s *Store) findUpload(id string) (file string, size int64, err error) {
	file = filepath.Join(string(s.pendingBlobs), id)
	info, err := os.Stat(file)
	if !strings.HasPrefix(id, uploadPrefix) || errors.Is(err, fs.ErrNotExist) {
		return "", 0, fmt.Errorf("%w: %q", errUploadUnknown, id)
	}
	if err != nil {
		return "", 0, err
	}
	return file, info.Size(), nil
}

// appendUpload appends data to an upload, and returns the upload's new size. If the copy fails, it deletes the upload,
// because clients restart from the beginning and the disk may be full.
func (s *Store) appendUpload(id string, data io.Reader) (size int64, err error) {
	file, size, err := s.findUpload(id)
	if err != nil {
		return 0, err
	}

	f, err := os.OpenFile(file, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()

	added, err := io.Copy(f, data)
	if err != nil {
		return 0, errors.Join(err, os.Remove(file))
	}
	return size + added, nil
}

func (s *Store) cancelUpload(id string) error {
	file, _, err := s.findUpload(id)
	if err != nil {
		return err
	}
	return os.Remove(file)
}

// finishUpload verifies an upload against digest and stores it as a pending blob. It always removes the upload file,
// even on failure.
func (s *Store) finishUpload(ctx context.Context, id, digest string) error {
	file := filepath.Join(string(s.pendingBlobs), id)
	defer os.Remove(file)

	h, err := v1.NewHash(digest)
	if err != nil || h.Algorithm != "sha256" {
		return fmt.Errorf("%w: %q is not a SHA-256 digest", errDigestInvalid, digest)
	}

	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()

	err = s.pendingBlobs.putBlob(ctx, h, f)
	if errors.Is(err, errWrongDigest) {
		return fmt.Errorf("%w: the uploaded data is not %s", errDigestInvalid, h)
	}
	return err
}

// openBlob opens a blob of a stored image, or an uploaded blob whose manifest has not arrived yet. Docker needs the
// latter, because it checks for each blob again after uploading it.
func (s *Store) openBlob(digest string) (*os.File, error) {
	h, err := v1.NewHash(digest)
	if err != nil || h.Algorithm != "sha256" {
		return nil, fmt.Errorf("%w: %q", errBlobUnknown, digest)
	}

	// Blobs only ever move from pendingBlobs to blobs, so checking in this order cannot miss one.
	if f, err := os.Open(s.pendingBlobs.blobPath(h)); err == nil {
		// The client will skip uploading this blob, so keep it from expiring. This fails only if it has moved to s.blobs.
		_ = os.Chtimes(f.Name(), time.Time{}, time.Now())
		return f, nil
	}

	f, err := os.Open(s.blobs.blobPath(h))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %s", errBlobUnknown, h)
	}
	return f, err
}

// addPushedImage stores a pushed manifest under ref and moves its pending blobs into the store. An index may lack the
// manifests of some platforms.
func (s *Store) addPushedImage(
	ctx context.Context, ref string, manifest []byte, mediaType types.MediaType,
) (Image, error) {
	children, err := parseChildren(manifest)
	if err != nil {
		return Image{}, fmt.Errorf("%w: %w", errManifestInvalid, err)
	}
	if !isManifest(v1.Descriptor{MediaType: mediaType}) {
		return Image{}, fmt.Errorf("%w: %q is not the media type of an image or an index", errManifestInvalid, mediaType)
	}

	s.writeMu.Lock() // otherwise collectGarbage could remove the blobs before they belong to an image
	defer s.writeMu.Unlock()

	// Check before moving anything: a rejected manifest must leave the pending blobs for the client's next attempt.
	for _, part := range children {
		// Foreign layers have their own download URLs, and an index may list platforms that were not pushed.
		isOptional := isManifest(part) || len(part.URLs) > 0
		if !isOptional && !s.pendingBlobs.hasBlob(part.Digest) && !s.blobs.hasBlob(part.Digest) {
			return Image{}, fmt.Errorf("%w: %s", errManifestBlobUnknown, part.Digest)
		}
	}

	desc, err := s.blobs.putBytes(ctx, manifest, mediaType)
	if err != nil {
		return Image{}, err
	}
	if _, digest, ok := strings.Cut(ref, "@"); ok && digest != desc.Digest.String() {
		return Image{}, fmt.Errorf("%w: the manifest is %s, not %s", errDigestInvalid, desc.Digest, digest)
	}

	// Move the uploaded blobs into the store. A missing file is fine: the blob is already stored, or optional.
	for _, part := range children {
		err := os.Rename(s.pendingBlobs.blobPath(part.Digest), s.blobs.blobPath(part.Digest))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return Image{}, err
		}
	}

	image, err := s.tagImage(ref, desc)
	if err != nil {
		return Image{}, err
	}

	s.collectGarbage()
	return image, nil
}
