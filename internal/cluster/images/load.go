package images

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// nameAnnotation is the annotation in which containerd and Docker store the full name of an image. In their archives,
// refAnnotation may contain only the tag.
const nameAnnotation = "io.containerd.image.name"

// ErrNotAnArchive indicates that a file is neither a `docker save` archive nor a tar of an OCI layout.
var ErrNotAnArchive = errors.New("not an image archive; make one with `docker save NAME:TAG -o FILE.tar`")

// ErrUnnamedImage indicates that an image in an archive has no name by which pods could refer to it.
var ErrUnnamedImage = errors.New(
	"the archive does not name its image; save the image by name and not by ID: `docker save NAME:TAG`")

// Load adds the images in an archive to the store, replacing any with the same names, and returns them. The archive
// comes from `docker save` or has the OCI layout, and may be compressed.
//
// If an image is invalid, Load still adds the images before it, and returns them with the error. Errors do not name the
// file, because it is only a temporary copy of the user's archive.
func (s *Store) Load(ctx context.Context, file string) ([]Image, error) {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	images, err := s.loadArchive(ctx, file)
	s.collectGarbage()
	return images, err
}

// loadArchive detects the compression and format of an archive, and adds its images. The caller must hold s.writeMu.
func (s *Store) loadArchive(ctx context.Context, file string) ([]Image, error) {
	tarFile, err := s.decompressArchive(ctx, file)
	if err != nil {
		return nil, err
	}

	open := func() (io.ReadCloser, error) { return os.Open(tarFile) }
	isDocker, isOCI, err := inspectArchive(tarFile)
	if err != nil {
		return nil, err
	}

	// Prefer Docker's format. If its manifest is unusable, the archive may still be an OCI layout.
	if isDocker {
		manifest, err := tarball.LoadManifest(open)
		if err == nil && len(manifest) > 0 {
			return s.loadDocker(ctx, open, manifest)
		}
	}

	if !isOCI {
		return nil, fmt.Errorf("the tar file has no manifest.json or index.json that lists images, so it is %w",
			ErrNotAnArchive)
	}
	return s.loadOCI(ctx, tarFile)
}

// loadDocker adds the images in a `docker save` archive, once for each of their tags.
func (s *Store) loadDocker(ctx context.Context, open tarball.Opener, manifest tarball.Manifest) (loaded []Image,
	err error) {
	for _, entry := range manifest {
		if len(entry.RepoTags) == 0 {
			return loaded, ErrUnnamedImage
		}

		for _, repoTag := range entry.RepoTags {
			tag, err := name.NewTag(repoTag, name.WeakValidation)
			if err != nil {
				return loaded, err
			}
			image, err := tarball.Image(open, &tag)
			if err != nil {
				return loaded, err
			}
			added, err := s.addImage(ctx, image, repoTag)
			if err != nil {
				return loaded, fmt.Errorf("%s: %w", repoTag, err)
			}
			loaded = append(loaded, added)
		}
	}
	return loaded, nil
}

// addImage stores an image under the name ref, with uncompressed layers.
func (s *Store) addImage(ctx context.Context, image v1.Image, ref string) (Image, error) {
	config, err := image.RawConfigFile()
	if err != nil {
		return Image{}, err
	}

	layers, err := image.Layers()
	if err != nil {
		return Image{}, err
	}

	// The configuration names the digests. Asking a compressed layer for its own would decompress it twice.
	diffIDs, err := partial.DiffIDs(image)
	if err != nil {
		return Image{}, err
	}
	if len(diffIDs) != len(layers) {
		return Image{}, fmt.Errorf("the image has %d layers, but its configuration lists %d", len(layers), len(diffIDs))
	}

	manifest := v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1}
	for i, layer := range layers {
		d, err := s.addLayer(ctx, layer, diffIDs[i])
		if err != nil {
			return Image{}, err
		}
		manifest.Layers = append(manifest.Layers, d)
	}

	if manifest.Config, err = s.blobs.putBytes(ctx, config, types.OCIConfigJSON); err != nil {
		return Image{}, err
	}

	raw, err := json.Marshal(manifest)
	if err != nil {
		return Image{}, err
	}

	d, err := s.blobs.putBytes(ctx, raw, types.OCIManifestSchema1)
	if err != nil {
		return Image{}, err
	}
	return s.tagImage(ref, d)
}

// addLayer stores a layer uncompressed, and returns its descriptor. It fails unless that content has the digest diffID.
func (s *Store) addLayer(ctx context.Context, layer v1.Layer, diffID v1.Hash) (v1.Descriptor, error) {
	r, err := layer.Uncompressed()
	if err != nil {
		return v1.Descriptor{}, err
	}
	defer r.Close()

	if err := s.blobs.putBlob(ctx, diffID, r); err != nil {
		return v1.Descriptor{}, err
	}

	fi, err := os.Stat(s.blobs.blobPath(diffID))
	if err != nil {
		return v1.Descriptor{}, err
	}
	return v1.Descriptor{MediaType: types.OCIUncompressedLayer, Digest: diffID, Size: fi.Size()}, nil
}

// loadOCI adds the images that the index of an OCI layout archive lists.
func (s *Store) loadOCI(ctx context.Context, file string) (loaded []Image, err error) {
	index, err := s.importOCIBlobs(ctx, file)
	if err != nil {
		return nil, err
	}

	for _, desc := range index.Manifests {
		ref := desc.Annotations[nameAnnotation]
		if ref == "" {
			ref = desc.Annotations[refAnnotation]
		}
		if ref == "" {
			return loaded, ErrUnnamedImage
		}
		if err := s.checkBlobsPresent(desc); err != nil {
			return loaded, fmt.Errorf("%s: %w", ref, err)
		}

		added, err := s.tagImage(ref, desc)
		if err != nil {
			return loaded, err
		}
		loaded = append(loaded, added)
	}

	if len(loaded) == 0 {
		return nil, ErrUnnamedImage
	}
	return loaded, nil
}

// importOCIBlobs verifies and stores all blobs in an OCI layout archive, and returns the archive's index.
func (s *Store) importOCIBlobs(ctx context.Context, file string) (*v1.IndexManifest, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	var index *v1.IndexManifest
	archive := tar.NewReader(f)
	for {
		entry, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrNotAnArchive, err)
		}
		if entry.Typeflag != tar.TypeReg {
			continue
		}

		dir, base := path.Split(path.Clean(entry.Name))
		switch {
		case dir == "" && base == "index.json":
			if err := json.NewDecoder(archive).Decode(&index); err != nil {
				return nil, fmt.Errorf("read index.json: %w", err)
			}
		case dir == "blobs/sha256/":
			if err := s.blobs.putBlob(ctx, v1.Hash{Algorithm: "sha256", Hex: base}, archive); err != nil {
				return nil, err
			}
		}
	}

	if index == nil {
		return nil, ErrNotAnArchive
	}
	return index, nil
}

// checkBlobsPresent returns an error if a blob of an image is missing. For a multi-platform index, one complete
// platform is enough, because archives often contain no more.
func (s *Store) checkBlobsPresent(desc v1.Descriptor) error {
	// A foreign layer, which has its own download URLs, need not be in the archive.
	if !s.blobs.hasBlob(desc.Digest) && len(desc.URLs) == 0 {
		return fmt.Errorf("the image is incomplete: blobs/%s/%s is missing", desc.Digest.Algorithm, desc.Digest.Hex)
	}
	if !isManifest(desc) {
		return nil
	}

	data, err := os.ReadFile(s.blobs.blobPath(desc.Digest))
	if err != nil {
		return err
	}

	parts, err := parseChildren(data)
	if err != nil {
		return fmt.Errorf("read the manifest %s: %w", desc.Digest, err)
	}

	// An index needs any one of its parts, whereas an image needs all of them.
	isIndex := desc.MediaType.IsIndex()
	for _, part := range parts {
		err = s.checkBlobsPresent(part)
		if isIndex && err == nil {
			return nil
		}
		if !isIndex && err != nil {
			return err
		}
	}
	return err
}
