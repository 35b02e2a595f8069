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

// Image is one image of the store.
type Image struct {
	Ref    string // full reference, such as docker.io/library/nginx:latest
	Digest string // of the manifest or index, sha256:...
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

// Store is a folder of images in OCI layout. It is safe for concurrent use by one process.
type Store struct {
	dir   string
	blobs blobs
	log   *slog.Logger
	mu    sync.Mutex // guards index.json

	pushed blobs // they belong to no image yet; emptied by Open, with the files of CreateTemp

	loading sync.Mutex // held by Load, because sweep would remove the new blobs of another Load
}

// Open opens or creates the store in dir, and removes damaged images, and blobs that no image refers to.
func Open(dir string, log *slog.Logger) (*Store, error) {
	s := &Store{
		dir:    dir,
		blobs:  blobs(filepath.Join(dir, "blobs", "sha256")),
		pushed: blobs(filepath.Join(dir, "pushed")),
		log:    log,
	}
	if err := errors.Join(os.MkdirAll(string(s.blobs), 0o700), os.RemoveAll(string(s.pushed)),
		os.Mkdir(string(s.pushed), 0o700)); err != nil {
		return nil, fmt.Errorf("make the image store: %w", err)
	}
	if err := os.WriteFile(filepath.Join(dir, "oci-layout"), []byte(`{"imageLayoutVersion":"1.0.0"}`), 0o600); err != nil {
		return nil, fmt.Errorf("make the image store: %w", err)
	}

	if err := s.removeDamaged(); err != nil {
		log.Warn("checking the loaded images failed", "error", err)
	}

	s.sweep()
	return s, nil
}

// CreateTemp returns a new file, which the caller removes. If the process ends before that, Open removes it.
func (s *Store) CreateTemp() (*os.File, error) {
	return os.CreateTemp(string(s.pushed), temporaryPrefix)
}

// List returns the images of the store, sorted by reference.
func (s *Store) List() ([]Image, error) {
	index, err := s.index()
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}
	var list []Image
	for _, d := range index.Manifests {
		list = append(list, Image{d.Annotations[refAnnotation], d.Digest.String()})
	}
	slices.SortFunc(list, func(a, b Image) int { return cmp.Compare(a.Ref, b.Ref) })
	return list, nil
}

// tag makes ref refer to the manifest or index d. Entries for the parts of an index, which clients push by digest
// before the index, are no longer needed then.
func (s *Store) tag(ref string, d v1.Descriptor) (Image, error) {
	full, err := NormalizeRef(ref)
	if err != nil {
		return Image{}, err
	}

	parts, err := s.blobs.reachable([]v1.Descriptor{d})
	if err != nil {
		return Image{}, err
	}

	obsolete := []string{full}
	for _, part := range parts {
		if part.Digest != d.Digest {
			obsolete = append(obsolete, Image{full, part.Digest.String()}.DigestRef())
		}
	}

	if err := atomicfile.SyncDir(string(s.blobs)); err != nil { // the index must not get to the disk before its blobs
		return Image{}, err
	}

	d.Annotations = map[string]string{refAnnotation: full}
	return Image{full, d.Digest.String()}, s.replace(obsolete, d)
}

// replace removes the entries with these references from the index, and adds others at the end.
func (s *Store) replace(refs []string, others ...v1.Descriptor) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	index, err := s.index()
	if err != nil {
		return err
	}
	index.Manifests = append(slices.DeleteFunc(index.Manifests,
		func(d v1.Descriptor) bool { return slices.Contains(refs, d.Annotations[refAnnotation]) }), others...)
	data, err := json.Marshal(index)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(s.dir, "index.json"), data)
}

func (s *Store) index() (*v1.IndexManifest, error) {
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

// find returns the manifest or index with a tag or digest, among the images of a repository. It returns nil if there is
// none.
func (s *Store) find(repository, reference string) (*v1.Descriptor, error) {
	index, err := s.index()
	if err != nil {
		return nil, err
	}

	all := slices.DeleteFunc(index.Manifests, func(d v1.Descriptor) bool {
		ref := d.Annotations[refAnnotation]
		return !strings.HasPrefix(ref, repository+":") && !strings.HasPrefix(ref, repository+"@")
	})

	matches := func(d v1.Descriptor) bool { return d.Annotations[refAnnotation] == repository+":"+reference }
	if strings.Contains(reference, ":") {
		matches = func(d v1.Descriptor) bool { return d.Digest.String() == reference && isManifest(d) }
		if all, err = s.blobs.reachable(all); err != nil {
			return nil, err
		}
	}

	if i := slices.IndexFunc(all, matches); i >= 0 {
		return &all[i], nil
	}
	return nil, nil
}

// sweep removes blobs that no image refers to, and the files of an interrupted load. An error is only logged, because
// all images still work.
func (s *Store) sweep() {
	if err := s.removeUnused(); err != nil {
		s.log.Warn("removing replaced images failed", "error", err)
	}
}

func (s *Store) removeUnused() error {
	index, err := s.index()
	if err != nil {
		return err
	}

	used, err := s.blobs.reachable(index.Manifests)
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
	if found, err := s.find(repository, tag); err != nil || found != nil {
		return err
	}
	image, err := pauseImage()
	if err == nil {
		_, err = s.add(context.Background(), image, PauseImage)
	}
	if err != nil {
		return fmt.Errorf("add the pause image: %w", err)
	}
	return nil
}
