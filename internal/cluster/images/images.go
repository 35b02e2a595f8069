package images

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"minato/internal/sys/atomicfile"
)

// refAnnotation is the annotation with the full reference of an index entry (OCI image-spec, annotations.md).
const refAnnotation = "org.opencontainers.image.ref.name"

// Image identifies an image in the store.
type Image struct {
	Ref    string // full reference, such as docker.io/library/nginx:latest
	Digest string // digest of the manifest or index, sha256:...
}

// DigestRef returns the image's reference by digest, such as docker.io/library/nginx@sha256:...
func (i Image) DigestRef() string {
	repository, _, byDigest := strings.Cut(i.Ref, "@")
	if !byDigest {
		repository = i.Ref[:strings.LastIndexByte(i.Ref, ':')]
	}
	return repository + "@" + i.Digest
}

// NormalizeRef returns an image reference in containerd's form, with the registry and a tag or digest.
func NormalizeRef(ref string) (string, error) {
	r, err := name.ParseReference(ref, name.WeakValidation)
	if err != nil {
		return "", fmt.Errorf("image name %q: %w", ref, err)
	}
	if path, ok := strings.CutPrefix(r.Name(), name.DefaultRegistry+"/"); ok {
		return "docker.io/" + path, nil
	}
	return r.Name(), nil
}

// Store is a directory of images in OCI layout. It is safe for concurrent use within one process.
type Store struct {
	dir     string
	blobs   blobDir
	log     *slog.Logger
	indexMu sync.Mutex // guards index.json

	// pendingBlobs holds uploads, pushed blobs that belong to no image yet, and the files of CreateTemp. Open empties it.
	pendingBlobs blobDir

	// writeMu serializes loads, pushes and removals. Otherwise one of them could garbage-collect the new blobs of another.
	writeMu sync.Mutex
}

// Open opens or creates the store in dir. It removes corrupt images and unreferenced blobs.
func Open(dir string, log *slog.Logger) (*Store, error) {
	s := &Store{
		dir:          dir,
		blobs:        blobDir(filepath.Join(dir, "blobs", "sha256")),
		pendingBlobs: blobDir(filepath.Join(dir, "pushed")),
		log:          log,
	}

	err := errors.Join(
		os.MkdirAll(string(s.blobs), 0o700),
		os.RemoveAll(string(s.pendingBlobs)),
		os.Mkdir(string(s.pendingBlobs), 0o700),
	)
	if err != nil {
		return nil, fmt.Errorf("make the image store: %w", err)
	}

	layoutMarker := []byte(`{"imageLayoutVersion":"1.0.0"}`)
	if err := os.WriteFile(filepath.Join(dir, "oci-layout"), layoutMarker, 0o600); err != nil {
		return nil, fmt.Errorf("make the image store: %w", err)
	}

	if err := s.removeCorruptImages(); err != nil {
		log.Warn("checking the loaded images failed", "error", err)
	}

	s.collectGarbage()
	return s, nil
}

// CreateTemp creates a temporary file in the store, which the caller must remove. If the process exits first, the next
// Open removes it.
func (s *Store) CreateTemp() (*os.File, error) {
	return os.CreateTemp(string(s.pendingBlobs), temporaryPrefix)
}

// List returns the images of the store, sorted by reference.
func (s *Store) List() ([]Image, error) {
	index, err := s.readIndex()
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}

	var list []Image
	for _, d := range index.Manifests {
		list = append(list, Image{Ref: d.Annotations[refAnnotation], Digest: d.Digest.String()})
	}
	slices.SortFunc(list, func(a, b Image) int { return cmp.Compare(a.Ref, b.Ref) })
	return list, nil
}

// tagImage points ref at the manifest or index desc. It also drops the separate entries of an index's manifests, which
// clients push by digest before the index itself.
func (s *Store) tagImage(ref string, desc v1.Descriptor) (Image, error) {
	fullRef, err := NormalizeRef(ref)
	if err != nil {
		return Image{}, err
	}

	parts, err := s.blobs.reachableFrom([]v1.Descriptor{desc})
	if err != nil {
		return Image{}, err
	}

	obsolete := []string{fullRef}
	for _, part := range parts {
		if part.Digest != desc.Digest {
			child := Image{Ref: fullRef, Digest: part.Digest.String()}
			obsolete = append(obsolete, child.DigestRef())
		}
	}

	// The blobs must be durable before the index refers to them.
	if err := atomicfile.SyncDir(string(s.blobs)); err != nil {
		return Image{}, err
	}

	desc.Annotations = map[string]string{refAnnotation: fullRef}
	image := Image{Ref: fullRef, Digest: desc.Digest.String()}
	return image, s.updateIndex(obsolete, desc)
}

// updateIndex rewrites index.json: it removes the entries named in removeRefs, and appends the entries in add.
func (s *Store) updateIndex(removeRefs []string, add ...v1.Descriptor) error {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	index, err := s.readIndex()
	if err != nil {
		return err
	}

	index.Manifests = slices.DeleteFunc(index.Manifests, func(d v1.Descriptor) bool {
		return slices.Contains(removeRefs, d.Annotations[refAnnotation])
	})
	index.Manifests = append(index.Manifests, add...)

	data, err := json.Marshal(index)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(s.dir, "index.json"), data)
}

// readIndex reads index.json. It returns an empty index if the file does not exist.
func (s *Store) readIndex() (*v1.IndexManifest, error) {
	index := &v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex}
	data, err := os.ReadFile(filepath.Join(s.dir, "index.json"))
	if errors.Is(err, fs.ErrNotExist) {
		return index, nil
	}
	if err != nil {
		return nil, err
	}
	return index, json.Unmarshal(data, index)
}

// findManifest looks up a manifest or index in a repository. reference is a tag or a digest. It returns nil if there is
// no match.
func (s *Store) findManifest(repository, reference string) (*v1.Descriptor, error) {
	index, err := s.readIndex()
	if err != nil {
		return nil, err
	}

	candidates := slices.DeleteFunc(index.Manifests, func(d v1.Descriptor) bool {
		ref := d.Annotations[refAnnotation]
		return !strings.HasPrefix(ref, repository+":") && !strings.HasPrefix(ref, repository+"@")
	})

	matches := func(d v1.Descriptor) bool { return d.Annotations[refAnnotation] == repository+":"+reference }
	if strings.Contains(reference, ":") { // a digest, which may also name a manifest inside an index
		matches = func(d v1.Descriptor) bool { return d.Digest.String() == reference && isManifest(d) }
		if candidates, err = s.blobs.reachableFrom(candidates); err != nil {
			return nil, err
		}
	}

	if i := slices.IndexFunc(candidates, matches); i >= 0 {
		return &candidates[i], nil
	}
	return nil, nil
}

// collectGarbage removes unreferenced blobs and the leftovers of interrupted loads. It only logs errors, because all
// images still work.
func (s *Store) collectGarbage() {
	if err := s.removeUnusedBlobs(); err != nil {
		s.log.Warn("removing replaced images failed", "error", err)
	}
}

// removeUnusedBlobs deletes every file in the blob directory that is not reachable from the index.
func (s *Store) removeUnusedBlobs() error {
	index, err := s.readIndex()
	if err != nil {
		return err
	}

	used, err := s.blobs.reachableFrom(index.Manifests)
	if err != nil {
		return err
	}

	keep := make(map[string]bool)
	for _, d := range used {
		keep[d.Digest.Hex] = true
	}

	files, err := os.ReadDir(string(s.blobs))
	if err != nil {
		return err
	}

	for _, file := range files {
		if keep[file.Name()] {
			continue
		}
		if err := os.Remove(filepath.Join(string(s.blobs), file.Name())); err != nil {
			return err
		}
	}
	return nil
}

// EnsurePauseImage adds the built-in pause image if it is missing.
func (s *Store) EnsurePauseImage() error {
	repository, tag, _ := strings.Cut(PauseImage, ":")
	if found, err := s.findManifest(repository, tag); err != nil || found != nil {
		return err
	}

	image, err := buildPauseImage()
	if err == nil {
		_, err = s.addImage(context.Background(), image, PauseImage)
	}
	if err != nil {
		return fmt.Errorf("add the pause image: %w", err)
	}
	return nil
}
