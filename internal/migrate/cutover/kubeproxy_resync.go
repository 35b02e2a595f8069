package cutover

import (
	"context"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/migrate/preflight"
)

// wakeUps are empty EndpointSlices of no Service. kube-proxy syncs each IP family on its own.
func wakeUps() (all []*discoveryv1.EndpointSlice) {
	for _, family := range []discoveryv1.AddressType{discoveryv1.AddressTypeIPv4, discoveryv1.AddressTypeIPv6} {
		all = append(all, &discoveryv1.EndpointSlice{
			AddressType: family,
			ObjectMeta: metav1.ObjectMeta{
				Name:   ownName + "-" + strings.ToLower(string(family)),
				Labels: map[string]string{discoveryv1.LabelServiceName: ownName},
			},
		})
	}
	return all
}

// wakeKubeProxy makes kube-proxy open the health check ports that an agent has just closed. It tries them again only
// after a change of endpoints, so the wakeUps come and go.
func (p *proxy) wakeKubeProxy(ctx context.Context) error {
	for _, slice := range wakeUps() {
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
	return p.deleteWakeUps(ctx)
}

func (p *proxy) deleteWakeUps(ctx context.Context) error {
	for _, slice := range wakeUps() {
		if err := p.retry(ctx, "delete EndpointSlice "+slice.Name, func() error {
			return absentIsFine(p.Client.DiscoveryV1().EndpointSlices(preflight.SystemNamespace).Delete(ctx, slice.Name,
				metav1.DeleteOptions{}))
		}); err != nil {
			return err
		}
	}
	return nil
}
