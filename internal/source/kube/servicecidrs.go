package kube

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"minato/internal/source"
)

// askAgain is how often an agent asks for ServiceCIDRs that the API does not have or forbids.
const askAgain = 10 * time.Minute

// WatchServiceCIDRs calls changed with the ranges of all ServiceCIDRs, by name, whenever they may have changed. It ends
// with ctx. If the API is older than Kubernetes 1.33, or the account lacks the right, it says so once, and asks rarely.
func WatchServiceCIDRs(ctx context.Context, client kubernetes.Interface, log *slog.Logger,
	changed func(map[string][]netip.Prefix)) {
	reflector := cache.NewReflector(listWatch(client, ResourceOf(client, source.ServiceCIDRKind, source.Query{})),
		new(networkingv1.ServiceCIDR), &cidrStore{map[string][]netip.Prefix{}, changed}, 0)
	runOptional(ctx, reflector, askAgain, func(err error) {
		log.Info("ServiceCIDRs cannot be read, so only the ranges of --service-cidr are guarded", "error", err)
	})
}

// cidrStore is a cache.ReflectorStore of ServiceCIDRs.
type cidrStore struct {
	ranges  map[string][]netip.Prefix
	changed func(map[string][]netip.Prefix)
}

func (s *cidrStore) Add(obj any) error    { return s.edit(false, obj) }
func (s *cidrStore) Update(obj any) error { return s.edit(false, obj) }
func (s *cidrStore) Delete(obj any) error { return s.edit(true, obj) }
func (s *cidrStore) Resync() error        { return nil }

func (s *cidrStore) Replace(list []any, _ string) error {
	clear(s.ranges)
	return s.edit(false, list...)
}

func (s *cidrStore) edit(gone bool, objects ...any) error {
	for _, obj := range objects {
		o, ok := obj.(*networkingv1.ServiceCIDR)
		if !ok {
			return fmt.Errorf("watch gave a %T", obj)
		}
		if s.ranges[o.Name] = ServiceRanges(o); gone {
			delete(s.ranges, o.Name)
		}
	}
	s.changed(maps.Clone(s.ranges))
	return nil
}

// ServiceRanges returns the valid ranges of a ServiceCIDR.
func ServiceRanges(o *networkingv1.ServiceCIDR) (ranges []netip.Prefix) {
	for _, cidr := range o.Spec.CIDRs {
		if p, err := netip.ParsePrefix(cidr); err == nil {
			ranges = append(ranges, p)
		}
	}
	return ranges
}
