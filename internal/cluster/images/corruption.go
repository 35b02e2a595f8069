package images

import (
	"os"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// maxSmallBlobSize is the size up to which Open always verifies a blob's digest. A larger blob is verified only if its
// size is wrong.
const maxSmallBlobSize = 64 << 10

// removeCorruptImages removes images with corrupt blobs from the index. Earlier versions of minato did not fsync blobs,
// so a power failure could corrupt them.
func (s *Store) removeCorruptImages() error {
	index, err := s.readIndex()
	if err != nil {
		return err
	}

	var refs []string
	for _, image := range index.Manifests {
		parts, err := s.blobs.reachableFrom([]v1.Descriptor{image})
		if err != nil {
			return err
		}
		if slices.ContainsFunc(parts, s.blobs.isCorrupt) {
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
	return s.updateIndex(refs)
}

// isCorrupt reports whether a blob's content is known not to match its digest. A missing or unreadable blob does not
// count as corrupt.
func (b blobDir) isCorrupt(d v1.Descriptor) bool {
	info, err := os.Stat(b.blobPath(d.Digest))
	if err != nil {
		return false
	}
	if info.Size() == d.Size && d.Size > maxSmallBlobSize {
		return false
	}

	got, err := b.computeDigest(d.Digest)
	return err == nil && got != d.Digest
}

// computeDigest returns the actual SHA-256 digest of the file that is stored under h.
func (b blobDir) computeDigest(h v1.Hash) (v1.Hash, error) {
	f, err := os.Open(b.blobPath(h))
	if err != nil {
		return v1.Hash{}, err
	}
	defer f.Close()
	got, _, err := v1.SHA256(f)
	return got, err
}
