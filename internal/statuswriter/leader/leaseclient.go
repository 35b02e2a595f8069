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

// NewLeaseClient returns a client that can create Leases even if RBAC limits the account to specific Lease names.
// minato's Helm chart contains the Leases, but Argo CD does not apply them.
func NewLeaseClient(client kubernetes.Interface) typed.LeasesGetter {
	return fallbackLeasesGetter{client.CoordinationV1()}
}

type fallbackLeasesGetter struct{ typed.LeasesGetter }

func (n fallbackLeasesGetter) Leases(namespace string) typed.LeaseInterface {
	return fallbackLeaseClient{n.LeasesGetter.Leases(namespace)}
}

type fallbackLeaseClient struct{ typed.LeaseInterface }

// Create falls back to Update if RBAC forbids the creation. A rule with resourceNames never allows a create, but does
// allow an update. An update without a resourceVersion creates the Lease, and fails if it already exists.
func (c fallbackLeaseClient) Create(ctx context.Context, l *coordinationv1.Lease,
	o metav1.CreateOptions) (*coordinationv1.Lease, error) {
	created, err := c.LeaseInterface.Create(kube.MarkRequestsOptional(ctx), l, o)
	if apierrors.IsForbidden(err) {
		return c.Update(ctx, l, metav1.UpdateOptions{})
	}
	return created, err
}
