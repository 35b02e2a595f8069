package unpack

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	internalapi "k8s.io/cri-api/pkg/apis"

	"minato/internal/cluster/images"
)

// retryDelay is how long Run waits before it retries a failed unpack.
const retryDelay = 10 * time.Second

// Loader adds the archives from `minato image load` to the store, and immediately unpacks their images in the runtime.
type Loader struct {
	Store   *images.Store
	Runtime internalapi.ImageManagerService
	OnLoad  func(refs []string) // called with the unpacked images, so that pods waiting for them can start
	Log     *slog.Logger

	// RemoveCorruptImages verifies the given unpacked images. It removes corrupt ones, along with other images that share
	// their layers, and reports whether it removed any.
	RemoveCorruptImages func(ctx context.Context, refs []string) (bool, error)
}

// Run unpacks all stored images into the runtime, and repairs any that an earlier process left half unpacked. It
// retries until this succeeds, and then blocks until ctx is canceled.
func (l *Loader) Run(ctx context.Context) error {
	for firstAttempt := true; ctx.Err() == nil; firstAttempt = false {
		loaded, err := l.Store.List()
		if err == nil {
			// Verify only once. Otherwise an image that can never be unpacked would cause a full check on every retry.
			var refsToCheck []string
			if firstAttempt {
				refsToCheck = imageRefs(loaded)
			}
			err = l.unpackAndRepair(ctx, loaded, refsToCheck)
		}
		if err == nil {
			<-ctx.Done()
			return nil
		}

		l.Log.Warn("unpacking loaded images failed; trying again", "error", err)
		select {
		case <-ctx.Done():
		case <-time.After(retryDelay):
		}
	}
	return nil
}

// unpackAndRepair unpacks the loaded images and verifies the images in refsToCheck. If corrupt images were removed from
// the runtime, it unpacks all images in the store again. It calls OnLoad even after an error.
func (l *Loader) unpackAndRepair(ctx context.Context, loaded []images.Image, refsToCheck []string) error {
	err := PullImages(ctx, l.Runtime, loaded)
	removed, checkErr := l.RemoveCorruptImages(ctx, refsToCheck)
	if removed {
		loaded, err = l.Store.List()
		if err == nil {
			err = PullImages(ctx, l.Runtime, loaded)
		}
	}
	err = errors.Join(err, checkErr)

	var refs []string
	for _, image := range loaded {
		refs = append(refs, image.Ref, image.DigestRef())
	}
	l.OnLoad(refs)
	return err
}

// Load reads an image archive from r, stores and unpacks its images, and returns their names. It buffers the archive in
// a temporary file, because the archive is read more than once.
func (l *Loader) Load(ctx context.Context, r io.Reader) ([]string, error) {
	f, err := l.Store.CreateTemp()
	if err != nil {
		return nil, fmt.Errorf("store the archive: %w", err)
	}
	defer os.Remove(f.Name())

	_, err = io.Copy(f, r)
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("store the archive: %w", err)
	}

	loaded, loadErr := l.Store.Load(ctx, f.Name())
	unpackErr := l.unpackAndRepair(ctx, loaded, imageRefs(loaded))
	return imageRefs(loaded), errors.Join(loadErr, unpackErr)
}

// UnpackPushed unpacks an image that was pushed to the built-in registry. A failure is only logged, because the runtime
// pulls the image anyway when a pod needs it.
func (l *Loader) UnpackPushed(ctx context.Context, image images.Image) {
	if err := l.unpackAndRepair(ctx, []images.Image{image}, []string{image.Ref}); err != nil {
		l.Log.Warn("unpacking a pushed image failed", "image", image.Ref, "error", err)
	}
}

// ListImages lists the names of all loaded images.
func (l *Loader) ListImages(context.Context) ([]string, error) {
	loaded, err := l.Store.List()
	return imageRefs(loaded), err
}

func imageRefs(loaded []images.Image) (refs []string) {
	for _, image := range loaded {
		refs = append(refs, image.Ref)
	}
	return refs
}
