package images

import (
	"os"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// smallBlob is the size up to which Open reads a blob to check it. A larger blob is read only if its size is wrong.
const smallBlob = 64 << 10

// removeDamaged removes blobs that a power cut has damaged, and their images. Earlier versions did not sync blobs.
func (s *Store) removeDamaged() error {
	index, err := s.index()
	if err != nil {
		return err
	}

	var refs []string
	for _, image := range index.Manifests {
		parts, err := s.blobs.reachable([]v1.Descriptor{image})
		if err != nil {
			return err
		}
		if slices.ContainsFunc(parts, s.blobs.damaged) {
			ref := image.Annotations[refAnnotation]
			refs = append(refs, ref)
			if ref != PauseImage { // EnsurePauseImage adds it again
				s.log.Warn("a loaded image is damaged, as by a power cut, and was removed; load it again", "image", ref)
			}
		}
	}

	if len(refs) == 0 {
		return nil
	}
	return s.replace(refs)
}

// damaged reports whether the content of a blob is known to be wrong.
func (b blobs) damaged(d v1.Descriptor) bool {
	if fi, err := os.Stat(b.path(d.Digest)); err != nil || (fi.Size() == d.Size && d.Size > smallBlob) {
		return false
	}
	got, err := b.digest(d.Digest)
	return err == nil && got != d.Digest
}

// digest returns the digest of what is stored as the blob h.
func (b blobs) digest(h v1.Hash) (v1.Hash, error) {
	f, err := os.Open(b.path(h))
	if err != nil {
		return v1.Hash{}, err
	}
	defer f.Close()
	got, _, err := v1.SHA256(f)
	return got, err
}
