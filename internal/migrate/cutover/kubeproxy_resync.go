package cutover

import (
	"context"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/migrate/preflight"
)

// dummyEndpointSlices returns empty EndpointSlices that belong to no real Service. There is one per IP family, because
// kube-proxy syncs each family separately.
func dummyEndpointSlices() (result []*discoveryv1.EndpointSlice) {
	for _, family := range []discoveryv1.AddressType{discoveryv1.AddressTypeIPv4, discoveryv1.AddressTypeIPv6} {
		result = append(result, &discoveryv1.EndpointSlice{
			AddressType: family,
			ObjectMeta: metav1.ObjectMeta{
				Name:   fieldManager + "-" + strings.ToLower(string(family)),
				Labels: map[string]string{discoveryv1.LabelServiceName: fieldManager},
			},
		})
	}
	return result
}

// resyncKubeProxy makes kube-proxy open the health check ports that an agent has just closed. kube-proxy only retries
// these ports after an endpoint change, so this creates and deletes dummy EndpointSlices.
func (p *proxyWorkload) resyncKubeProxy(ctx context.Context) error {
	api := p.Client.DiscoveryV1().EndpointSlices(preflight.SystemNamespace)
	for _, slice := range dummyEndpointSlices() {
		err := p.retry(ctx, "create EndpointSlice "+slice.Name, func() error {
			_, err := api.Create(ctx, slice, metav1.CreateOptions{})
			if apierrors.IsAlreadyExists(err) {
				return nil // a concurrent call created it; the deletion below still triggers a sync
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return p.deleteDummySlices(ctx)
}

func (p *proxyWorkload) deleteDummySlices(ctx context.Context) error {
	api := p.Client.DiscoveryV1().EndpointSlices(preflight.SystemNamespace)
	for _, slice := range dummyEndpointSlices() {
		err := p.retry(ctx, "delete EndpointSlice "+slice.Name, func() error {
			return ignoreNotFound(api.Delete(ctx, slice.Name, metav1.DeleteOptions{}))
		})
		if err != nil {
			return err
		}
	}
	return nil
}
