package images

import (
	"fmt"
	"strings"
)

// PinnedRefs returns the references of the images that garbage collection must keep: every loaded image, and the newest
// pushed image of each repository. Older pushed images are not pinned, because development tools push every build under
// a new tag and never remove the old ones.
func (s *Store) PinnedRefs() (map[string]bool, error) {
	index, err := s.readIndex()
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}

	pinned := map[string]bool{}
	newestByRepository := map[string]string{}
	for _, desc := range index.Manifests { // ordered by the time of tagging, oldest first
		ref := desc.Annotations[refAnnotation]
		if strings.HasPrefix(ref, "localhost:") { // only pushed images have this prefix; see Registry.Host
			image := Image{Ref: ref, Digest: desc.Digest.String()}
			repository, _, _ := strings.Cut(image.DigestRef(), "@")
			delete(pinned, newestByRepository[repository]) // unpin the previous push
			newestByRepository[repository] = ref
		}
		pinned[ref] = true
	}
	return pinned, nil
}

// Remove removes the images with the given references and frees their disk space. Unknown references are ignored.
func (s *Store) Remove(refs []string) error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()

	err := s.updateIndex(refs)
	if err == nil {
		err = s.removeUnusedBlobs()
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", strings.Join(refs, ", "), err)
	}
	return nil
}
