package images

import (
	"fmt"
	"strings"
)

// PinnedRefs returns the references of the images that must stay when the disk is full: all that the user has loaded,
// and the newest image of each repository of the registry. Development tools push every build with a new tag, and never
// remove the older ones.
func (s *Store) PinnedRefs() (map[string]bool, error) {
	index, err := s.readIndex()
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}

	// newest is by repository
	pinned := map[string]bool{}
	newestByRepository := map[string]string{}
	for _, desc := range index.Manifests { // the image that got its name last comes last
		ref := desc.Annotations[refAnnotation]
		if strings.HasPrefix(ref, "localhost:") { // see Registry.Host
			repository, _, _ := strings.Cut(Image{ref, desc.Digest.String()}.DigestRef(), "@")
			delete(pinned, newestByRepository[repository])
			newestByRepository[repository] = ref
		}
		pinned[ref] = true
	}
	return pinned, nil
}

// Remove removes the images with these references, if the store has any, and frees their disk space.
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
