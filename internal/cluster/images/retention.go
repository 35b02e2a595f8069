package images

import (
	"fmt"
	"strings"
)

// PinnedRefs returns the references of the images that must stay when the disk is full: all that the user has loaded,
// and the newest image of each repository of the registry. Development tools push every build with a new tag, and never
// remove the older ones.
func (s *Store) PinnedRefs() (map[string]bool, error) {
	index, err := s.index()
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}

	// newest is by repository
	keep := map[string]bool{}
	newest := map[string]string{}
	for _, d := range index.Manifests { // the image that got its name last comes last
		ref := d.Annotations[refAnnotation]
		if strings.HasPrefix(ref, "localhost:") { // see Registry.Host
			repository, _, _ := strings.Cut(Image{ref, d.Digest.String()}.DigestRef(), "@")
			delete(keep, newest[repository])
			newest[repository] = ref
		}
		keep[ref] = true
	}
	return keep, nil
}

// Remove removes the images with these references, if the store has any, and frees their disk space.
func (s *Store) Remove(refs []string) error {
	s.loading.Lock()
	defer s.loading.Unlock()
	err := s.replace(refs)
	if err == nil {
		err = s.removeUnused()
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", strings.Join(refs, ", "), err)
	}
	return nil
}
