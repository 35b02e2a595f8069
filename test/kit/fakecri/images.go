package fakecri

import (
	"context"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// Images is a fake CRI image service that pulls from an in-memory registry.
type Images struct {
	internalapi.ImageManagerService

	mu        sync.Mutex
	registry  map[string]bool
	pulled    map[string]bool
	pullCount int
}

// NewImages returns an image service with the images in registry, none of which has been pulled yet.
func NewImages(registry ...string) *Images {
	i := &Images{registry: make(map[string]bool), pulled: make(map[string]bool)}
	i.Publish(registry...)
	return i
}

// Publish makes images available for pulls.
func (i *Images) Publish(names ...string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, name := range names {
		i.registry[name] = true
	}
}

// PullCount returns the number of PullImage calls, including failed ones.
func (i *Images) PullCount() int {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.pullCount
}

// ImageStatus returns the status of an image. The response's Image is nil if the image has not been pulled.
func (i *Images) ImageStatus(_ context.Context, spec *cri.ImageSpec, _ bool) (*cri.ImageStatusResponse, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.pulled[spec.Image] {
		return &cri.ImageStatusResponse{}, nil
	}
	return &cri.ImageStatusResponse{Image: &cri.Image{Id: spec.Image, Size: 1}}, nil
}

// ListImages returns the images that were pulled.
func (i *Images) ListImages(context.Context, *cri.ImageFilter) (list []*cri.Image, err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for name := range i.pulled {
		list = append(list, &cri.Image{Id: name, Size: 1})
	}
	return list, nil
}

// PullImage pulls an image from the registry.
func (i *Images) PullImage(_ context.Context, spec *cri.ImageSpec, _ *cri.AuthConfig,
	_ *cri.PodSandboxConfig) (string, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.pullCount++
	if !i.registry[spec.Image] {
		return "", status.Errorf(codes.Unknown, "%s: not found", spec.Image)
	}
	i.pulled[spec.Image] = true
	return spec.Image, nil
}
