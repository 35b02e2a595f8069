// Package unpack copies loaded images to the container runtime, which all nodes share.
//
// The runtime pulls them from the mirror in package images. Loading an image under an existing name moves the name to
// the new image, as in kind and k3d, so a rollout uses the new image with any pull policy. The old image stays until
// the garbage collector needs its space.
package unpack

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"minato/internal/cluster/images"
)

// PullImages makes the runtime pull each loaded image, unless the runtime already has the same image under that name.
// It continues after errors and returns all of them.
func PullImages(ctx context.Context, runtime internalapi.ImageManagerService, loaded []images.Image) error {
	present, err := runtime.ListImages(ctx, nil)
	if err != nil {
		return fmt.Errorf("list the images of the container runtime: %w", err)
	}

	var errs []error
	for _, image := range loaded {
		if slices.ContainsFunc(present, func(p *cri.Image) bool { return isSameImage(p, image) }) {
			continue
		}
		if _, err := runtime.PullImage(ctx, &cri.ImageSpec{Image: image.Ref}, nil, nil); err != nil {
			errs = append(errs, fmt.Errorf("unpack image %s: %w", image.Ref, err))
		}
	}
	return errors.Join(errs...)
}

// isSameImage reports whether an image in the runtime has the same name and digest as a loaded image.
func isSameImage(present *cri.Image, loaded images.Image) bool {
	sameName := strings.Contains(loaded.Ref, "@") || slices.Contains(present.RepoTags, loaded.Ref)
	return sameName && slices.Contains(present.RepoDigests, loaded.DigestRef())
}
