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

// serviceCIDRRetryInterval is how often an agent asks for ServiceCIDRs that the API does not have or forbids.
const serviceCIDRRetryInterval = 10 * time.Minute

// WatchServiceCIDRs calls changed with the ranges of all ServiceCIDRs, by name, whenever they may have changed. It ends
// with ctx. If the API is older than Kubernetes 1.33, or the account lacks the right, it says so once, and asks rarely.
func WatchServiceCIDRs(ctx context.Context, client kubernetes.Interface, log *slog.Logger,
	changed func(map[string][]netip.Prefix)) {
	store := cache.NewUndeltaStore(func(all []any) {
		ranges := map[string][]netip.Prefix{}
		for _, item := range all {
			o := item.(*networkingv1.ServiceCIDR) // the reflector drops other types
			ranges[o.Name] = ParseServiceCIDR(o)
		}
		changed(ranges)
	}, cache.MetaNamespaceKeyFunc)
	reflector := cache.NewReflector(newListWatch(client, NewResourceClient(client, source.ServiceCIDRKind, source.Query{})),
		new(networkingv1.ServiceCIDR), store, 0)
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
