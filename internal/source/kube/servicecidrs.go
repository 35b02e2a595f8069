package kube

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"minato/internal/source"
)

// serviceCIDRRetryInterval is how often an agent retries if the API forbids ServiceCIDRs or does not serve them.
const serviceCIDRRetryInterval = 10 * time.Minute

// WatchServiceCIDRs calls onChange with the ranges of all ServiceCIDRs, by name, whenever they may have changed. It
// runs until ctx is canceled. If the cluster is older than Kubernetes 1.33, or RBAC forbids the watch, it logs that
// once and retries at long intervals.
func WatchServiceCIDRs(
	ctx context.Context, client kubernetes.Interface, log *slog.Logger, onChange func(map[string][]netip.Prefix),
) {
	store := cache.NewUndeltaStore(func(items []any) {
		rangesByName := map[string][]netip.Prefix{}
		for _, item := range items {
			serviceCIDR := item.(*networkingv1.ServiceCIDR) // the reflector drops other types
			rangesByName[serviceCIDR.Name] = ParseServiceCIDR(serviceCIDR)
		}
		onChange(rangesByName)
	}, cache.MetaNamespaceKeyFunc)

	listWatch := newListWatch(client, NewResourceClient(client, source.ServiceCIDRKind, source.Query{}))
	reflector := cache.NewReflector(listWatch, new(networkingv1.ServiceCIDR), store, 0)
	runOptionalReflector(ctx, reflector, serviceCIDRRetryInterval, func(err error) {
		log.Info("ServiceCIDRs cannot be read, so only the ranges of --service-cidr are guarded", "error", err)
	})
}

// ParseServiceCIDR returns the valid ranges of a ServiceCIDR.
func ParseServiceCIDR(serviceCIDR *networkingv1.ServiceCIDR) (ranges []netip.Prefix) {
	for _, cidr := range serviceCIDR.Spec.CIDRs {
		if p, err := netip.ParsePrefix(cidr); err == nil {
			ranges = append(ranges, p)
		}
	}
	return ranges
}
