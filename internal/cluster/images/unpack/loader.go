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

// retryAfter is how long images wait for the next attempt after an error.
const retryAfter = 10 * time.Second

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
			var check []string
			if first { // an image that can never be unpacked must not cause a check of all files at every attempt
				check = names(loaded)
			}
			err = l.unpack(ctx, loaded, check)
		}

		if err == nil {
			<-ctx.Done()
			return nil
		}

		l.Log.Warn("unpacking loaded images failed; trying again", "error", err)
		select {
		case <-ctx.Done():
		case <-time.After(retryAfter):
		}
	}
	return nil
}

// unpack unpacks loaded images, and repairs those that check names.
func (l *Loader) unpack(ctx context.Context, loaded []images.Image, check []string) error {
	err := PullImages(ctx, l.Runtime, loaded)
	removed, checkErr := l.RemoveCorruptImages(ctx, check)
	if removed {
		if loaded, err = l.Store.List(); err == nil {
			err = PullImages(ctx, l.Runtime, loaded)
		}
	}

	err = errors.Join(err, checkErr)
	var refs []string
	for _, i := range loaded {
		refs = append(refs, i.Ref, i.DigestRef())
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
	return names(loaded), errors.Join(err, l.unpack(ctx, loaded, names(loaded)))
}

// UnpackPushed unpacks an image that has arrived at the registry of the store. If that fails, the runtime pulls the
// image when a pod needs it.
func (l *Loader) UnpackPushed(ctx context.Context, image images.Image) {
	if err := l.unpack(ctx, []images.Image{image}, []string{image.Ref}); err != nil {
		l.Log.Warn("unpacking a pushed image failed", "image", image.Ref, "error", err)
	}
}

// ListImages lists the names of all loaded images.
func (l *Loader) ListImages(context.Context) ([]string, error) {
	loaded, err := l.Store.List()
	return names(loaded), err
}

func names(loaded []images.Image) (all []string) {
	for _, i := range loaded {
		all = append(all, i.Ref)
	}
	return all
}
