package leader

import (
	"context"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	typed "k8s.io/client-go/kubernetes/typed/coordination/v1"

	"minato/internal/source/kube"
)

// NewLeaseClient returns a client that creates Leases also with a right that is limited to their names. Argo CD does
// not apply those of the chart.
func NewLeaseClient(client kubernetes.Interface) typed.LeasesGetter {
	return fallbackLeasesGetter{client.CoordinationV1()}
}

type fallbackLeasesGetter struct{ typed.LeasesGetter }

func (n fallbackLeasesGetter) Leases(namespace string) typed.LeaseInterface {
	return fallbackLeaseClient{n.LeasesGetter.Leases(namespace)}
}

type fallbackLeaseClient struct{ typed.LeaseInterface }

// Create falls back to an update, which has the name in its path. Without a resourceVersion, the API takes it only for
// a Lease that does not exist.
func (c fallbackLeaseClient) Create(ctx context.Context, l *coordinationv1.Lease,
	o metav1.CreateOptions) (*coordinationv1.Lease, error) {
	created, err := c.LeaseInterface.Create(kube.MarkOptional(ctx), l, o)
	if apierrors.IsForbidden(err) {
		return c.Update(ctx, l, metav1.UpdateOptions{})
	}
	return created, err
}
