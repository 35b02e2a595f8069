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

// Reader is the source.Reader of an API. It remembers which kinds the API has, so use a new one for each snapshot.
type Reader struct {
	client kubernetes.Interface

	mu               sync.Mutex
	discoveryByGroup map[string]func() (*metav1.APIResourceList, error) // by group and version
}

// NewReader returns a Reader. For custom resources, the client should come from Client.
func NewReader(client kubernetes.Interface) *Reader { return &Reader{client: client} }

// Each implements source.Reader.
func (r *Reader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	return r.TryVersions(k, func(k source.Kind) error {
		_, err := NewResourceClient(r.client, k, q).Each(ctx, yield)
		return err
	})
}

// TryVersions calls read with the kind in one version after another, until the API has it. It returns the error of
// read as a source.Reader must.
func (r *Reader) TryVersions(k source.Kind, read func(source.Kind) error) error {
	versions, err := r.versionsToTry(k)
	for _, version := range versions {
		k.Versions = []string{version}
		if err = read(k); !apierrors.IsNotFound(err) {
			break
		}
		err = nil
	}
	if apierrors.IsForbidden(err) {
		return &source.UnreadableError{Kind: k, Err: err}
	}
	return err
}

// versionsToTry looks up the many kinds for Gateways first, because the API refuses an account without the right even
// if it lacks the kind. Without the Gateway API, no policy of a vendor matters.
func (r *Reader) versionsToTry(k source.Kind) ([]string, error) {
	inUse := func(g gateway.Kind) bool {
		versions, err := r.servedVersion(source.Kind{Group: g.Group, Resource: g.Resource, Versions: g.Versions})
		return len(versions) > 0 && err == nil
	}

	switch {
	case !k.IsCustomResource():
	case DynamicClient(r.client) == nil:
		return nil, nil
	case !k.IsGatewayAPI():
	case k.Group == model.GatewayGroup || slices.ContainsFunc(gateway.Kinds(), inUse):
		return r.servedVersion(k)
	default:
		return nil, nil
	}
	return k.Versions, nil
}

// servedVersion returns the best version in which the API has a kind, or none. Every account may ask.
func (r *Reader) servedVersion(k source.Kind) ([]string, error) {
	for _, version := range k.Versions {
		switch all, err := r.discoverResources(k.GroupVersionResource(version).GroupVersion().String()); {
		case apierrors.IsNotFound(err):
		case err != nil:
			return nil, err
		case slices.ContainsFunc(all.APIResources, func(r metav1.APIResource) bool { return r.Name == k.Resource }):
			return []string{version}, nil
		}
	}
	return nil, nil
}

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
