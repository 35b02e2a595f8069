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

// NewLeaseClient returns a client that can create Leases even if RBAC limits the account to specific Lease names. This
// is needed because Argo CD does not apply the Leases in the chart.
func NewLeaseClient(client kubernetes.Interface) typed.LeasesGetter {
	return fallbackLeasesGetter{client.CoordinationV1()}
}

type fallbackLeasesGetter struct{ typed.LeasesGetter }

func (n fallbackLeasesGetter) Leases(namespace string) typed.LeaseInterface {
	return fallbackLeaseClient{n.LeasesGetter.Leases(namespace)}
}

type fallbackLeaseClient struct{ typed.LeaseInterface }

// Create falls back to an update if creating is forbidden, because an update has the name in its URL, where RBAC can
// match it. Without a resourceVersion, the API accepts the update only if the Lease does not exist.
func (c fallbackLeaseClient) Create(ctx context.Context, l *coordinationv1.Lease,
	o metav1.CreateOptions) (*coordinationv1.Lease, error) {
	created, err := c.LeaseInterface.Create(kube.MarkOptional(ctx), l, o)
	if apierrors.IsForbidden(err) {
		return c.Update(ctx, l, metav1.UpdateOptions{})
	}
	return created, err
}
