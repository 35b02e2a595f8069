package cutover

import (
	"context"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/migrate/preflight"
)

// resyncSlices are empty EndpointSlices of no Service. kube-proxy syncs each IP family on its own.
func resyncSlices() (result []*discoveryv1.EndpointSlice) {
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

// resyncKubeProxy makes kube-proxy open the health check ports that an agent has just closed. It tries them again only
// after a change of endpoints, so the resyncSlices come and go.
func (p *proxyWorkload) resyncKubeProxy(ctx context.Context) error {
	for _, slice := range resyncSlices() {
		if err := p.retry(ctx, "create EndpointSlice "+slice.Name, func() error {
			_, err := p.Client.DiscoveryV1().EndpointSlices(preflight.SystemNamespace).Create(ctx, slice, metav1.CreateOptions{})
			if apierrors.IsAlreadyExists(err) { // for another node; deleting it is a change too
				return nil
			}
			return err
		}); err != nil {
			return err
		}
	}
	return p.deleteResyncSlices(ctx)
}

func (p *proxyWorkload) deleteResyncSlices(ctx context.Context) error {
	for _, slice := range resyncSlices() {
		if err := p.retry(ctx, "delete EndpointSlice "+slice.Name, func() error {
			return ignoreNotFound(p.Client.DiscoveryV1().EndpointSlices(preflight.SystemNamespace).Delete(ctx, slice.Name,
				metav1.DeleteOptions{}))
		}); err != nil {
			return err
		}
	}
	return nil
}
