//go:build linux

package imagegc

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"minato/internal/cluster/images"
	"minato/internal/text/plural"
)

// Remover removes images at a user's request, from both the store and the runtime. All fields are required.
type Remover struct {
	Store   *images.Store
	Runtime internalapi.RuntimeService
	Images  internalapi.ImageManagerService
	Untag   func(ctx context.Context, ref string) error // removes one tag from an image in the runtime
}

// imageIDPattern matches an image ID or a prefix of at least 12 digits. Shorter prefixes are not accepted, because "db"
// or "cafe" could be mistyped image names.
var imageIDPattern = regexp.MustCompile(`^(?:sha256:)?([0-9a-f]{12,64})$`)

var errPauseImageRequired = errors.New("every pod needs the pause image, so it cannot be removed")

// Remove removes an image by name, digest or ID, following the rules of `docker rmi`. It returns the removed names.
func (r Remover) Remove(ctx context.Context, name string, force bool) ([]string, error) {
	ref, image, err := r.findImage(ctx, name)
	if err != nil {
		return nil, err
	}
	if ref == images.PauseImage {
		return nil, errPauseImageRequired
	}

	loaded, err := r.Store.List()
	if err != nil {
		return nil, err
	}

	// An image that could not be unpacked exists only in the store, not in the runtime.
	var storeRefs []string
	for _, stored := range loaded {
		if stored.Ref == ref || stored.DigestRef() == ref {
			storeRefs = append(storeRefs, stored.Ref)
		}
	}

	tags := image.GetRepoTags()
	switch {
	case image == nil && len(storeRefs) == 0:
		return nil, fmt.Errorf("there is no image %s; `minato image list` shows the loaded ones", ref)
	case image == nil: // the image is in the store, but not in the runtime
		return storeRefs, r.Store.Remove(storeRefs)
	case len(tags) > 1 && slices.Contains(tags, ref): // one of several tags: the image stays
		return []string{ref}, r.removeTag(ctx, ref)
	case slices.Contains(tags, images.PauseImage):
		return nil, errPauseImageRequired
	case len(tags) > 1 && !force: // the user gave an ID or digest, which would remove all tags
		return nil, fmt.Errorf("the image has the tags %s; remove them by name, or add --force", strings.Join(tags, ", "))
	}

	if !force {
		if err := r.checkUnused(ctx, image); err != nil {
			return nil, err
		}
	}

	// Remove the image from the store first. If it stayed there, the next start would unpack it again.
	if err := r.Store.Remove(slices.Concat(storeRefs, image.RepoTags, image.RepoDigests)); err != nil {
		return nil, err
	}
	if err := r.Images.RemoveImage(ctx, &cri.ImageSpec{Image: image.Id}); err != nil {
		return nil, err
	}

	if len(image.RepoTags) == 0 {
		return []string{ref}, nil
	}
	return image.RepoTags, nil
}

// findImage looks up an image in the runtime by name or ID. ref is the fully qualified name or the full ID. The image
// is nil if the runtime does not have it.
func (r Remover) findImage(ctx context.Context, name string) (ref string, _ *cri.Image, err error) {
	runtimeImages, err := r.Images.ListImages(ctx, nil)
	if err != nil {
		return "", nil, fmt.Errorf("list images: %w", err)
	}

	if id := imageIDPattern.FindStringSubmatch(name); id != nil {
		for _, image := range runtimeImages {
			if strings.HasPrefix(image.Id, "sha256:"+id[1]) {
				return image.Id, image, nil
			}
		}
	}

	if ref, err = images.NormalizeRef(name); err != nil {
		return "", nil, err
	}

	for _, image := range runtimeImages {
		if hasNameIn(image, map[string]bool{ref: true}) {
			return ref, image, nil
		}
	}
	return ref, nil, nil
}

// removeTag removes one tag from an image that has several. It waits until the CRI no longer lists the tag, so that the
// next Remove counts the tags correctly.
func (r Remover) removeTag(ctx context.Context, ref string) error {
	if err := r.Store.Remove([]string{ref}); err != nil {
		return err
	}
	if err := r.Untag(ctx, ref); err != nil {
		return err
	}

	tagRemoved := func(ctx context.Context) (bool, error) {
		_, image, err := r.findImage(ctx, ref)
		return image == nil, err
	}
	return wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, time.Minute, true, tagRemoved)
}

// checkUnused returns an error if any container uses the image. The error names the affected pods.
func (r Remover) checkUnused(ctx context.Context, image *cri.Image) error {
	const maxListedPods = 3
	containers, err := r.Runtime.ListContainers(ctx, nil)
	if err != nil {
		return fmt.Errorf("list containers: %w", err)
	}

	var pods []string
	for _, c := range containers {
		if hasNameIn(image, map[string]bool{c.ImageRef: true, c.GetImage().GetImage(): true}) {
			pods = append(pods, c.Labels["io.kubernetes.pod.namespace"]+"/"+c.Labels["io.kubernetes.pod.name"])
		}
	}

	if len(pods) == 0 {
		return nil
	}

	slices.Sort(pods)
	pods = plural.Truncate(slices.Compact(pods), maxListedPods)
	return fmt.Errorf("the image is used by pod %s; delete the pods first, or add --force", strings.Join(pods, ", "))
}
