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

// retryDelay is how long images wait for the next attempt after an error.
const retryDelay = 10 * time.Second

// Loader takes the archives of `minato image load`, and unpacks their images at once.
type Loader struct {
	Store   *images.Store
	Runtime internalapi.ImageManagerService
	OnLoad  func(refs []string) // called with the names of unpacked images, so that pods that wait for them start
	Log     *slog.Logger

	// RemoveCorruptImages checks unpacked images, and reports whether it has removed any, also others with the same
	// layers.
	RemoveCorruptImages func(ctx context.Context, refs []string) (bool, error)
}

// Run unpacks images that were loaded before this process began, because that may have been interrupted, and
// repairs damaged ones.
func (l *Loader) Run(ctx context.Context) error {
	for first := true; ctx.Err() == nil; first = false {
		loaded, err := l.Store.List()
		if err == nil {
			var refsToCheck []string
			if first { // an image that can never be unpacked must not cause a check of all files at every attempt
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

// unpackAndRepair unpacks loaded images, and repairs those that check names.
func (l *Loader) unpackAndRepair(ctx context.Context, loaded []images.Image, refsToCheck []string) error {
	err := PullImages(ctx, l.Runtime, loaded)
	removed, checkErr := l.RemoveCorruptImages(ctx, refsToCheck)
	if removed {
		if loaded, err = l.Store.List(); err == nil {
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

// Load loads an archive, and returns the names of its images. The archive is kept in a file meanwhile, because it is
// read more than once.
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
	loaded, err := l.Store.Load(ctx, f.Name())
	return imageRefs(loaded), errors.Join(err, l.unpackAndRepair(ctx, loaded, imageRefs(loaded)))
}

// UnpackPushed unpacks an image that has arrived at the registry of the store. If that fails, the runtime pulls the
// image when a pod needs it.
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
