package kube

import (
	"context"
	"slices"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/gateway"
)

// Reader implements source.Reader with requests to an API server. It caches which kinds the server has, so use a new
// Reader for each snapshot.
type Reader struct {
	client kubernetes.Interface

	mu               sync.Mutex
	discoveryByGroup map[string]func() (*metav1.APIResourceList, error) // keyed by "group/version"
}

// NewReader returns a Reader for client. To read custom resources, client must have a dynamic client (see NewClient).
func NewReader(client kubernetes.Interface) *Reader { return &Reader{client: client} }

// Each implements source.Reader.
func (r *Reader) Each(ctx context.Context, kind source.Kind, q source.Query, yield func(source.Object)) error {
	return r.TryVersions(kind, func(kind source.Kind) error {
		_, err := NewResourceClient(r.client, kind, q).Each(ctx, yield)
		return err
	})
}

// TryVersions calls read with each candidate version of kind, until read does not fail with NotFound. It translates
// errors as source.Reader requires: NotFound becomes nil, and Forbidden becomes a *source.UnreadableError.
func (r *Reader) TryVersions(kind source.Kind, read func(source.Kind) error) error {
	versions, err := r.versionsToTry(kind)
	for _, version := range versions {
		kind.Versions = []string{version}
		err = read(kind)
		if !apierrors.IsNotFound(err) {
			break
		}
		err = nil
	}

	if apierrors.IsForbidden(err) {
		return &source.UnreadableError{Kind: kind, Err: err}
	}
	return err
}

// versionsToTry returns the API versions in which to request kind, or nil if no request is needed. For Gateway API
// kinds, it first asks the discovery API whether they are installed. Listing them would not tell, because an account
// without permission gets Forbidden even for a kind that does not exist.
func (r *Reader) versionsToTry(kind source.Kind) ([]string, error) {
	if !kind.IsCustomResource() {
		return kind.Versions, nil
	}
	if DynamicClient(r.client) == nil {
		return nil, nil
	}
	if !kind.IsGatewayAPI() {
		return kind.Versions, nil
	}

	// Third-party policies matter only if the Gateway API is installed.
	if kind.Group != model.GatewayGroup && !slices.ContainsFunc(gateway.Kinds(), r.isInstalled) {
		return nil, nil
	}
	return r.servedVersion(kind)
}

// isInstalled reports whether the API is known to serve a Gateway API kind.
func (r *Reader) isInstalled(kind gateway.Kind) bool {
	versions, err := r.servedVersion(source.Kind{Group: kind.Group, Resource: kind.Resource, Versions: kind.Versions})
	return len(versions) > 0 && err == nil
}

// servedVersion returns a slice with the most preferred version in which the API serves kind, or nil if there is none.
// It uses discovery, which needs no special permissions.
func (r *Reader) servedVersion(kind source.Kind) ([]string, error) {
	isKind := func(resource metav1.APIResource) bool { return resource.Name == kind.Resource }

	for _, version := range kind.Versions {
		groupVersion := kind.GroupVersionResource(version).GroupVersion()
		resources, err := r.discoverResources(groupVersion.String())
		if apierrors.IsNotFound(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(resources.APIResources, isKind) {
			return []string{version}, nil
		}
	}
	return nil, nil
}

// discoverResources returns the resources of an API group version. It sends only one request for each group version,
// even if it is called concurrently.
func (r *Reader) discoverResources(groupVersion string) (*metav1.APIResourceList, error) {
	r.mu.Lock()
	fetch := r.discoveryByGroup[groupVersion]
	if fetch == nil {
		fetch = sync.OnceValues(func() (*metav1.APIResourceList, error) {
			return r.client.Discovery().ServerResourcesForGroupVersion(groupVersion)
		})
		if r.discoveryByGroup == nil {
			r.discoveryByGroup = map[string]func() (*metav1.APIResourceList, error){}
		}
		r.discoveryByGroup[groupVersion] = fetch
	}
	r.mu.Unlock()

	return fetch()
}
