package kube

import (
	"context"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"minato/internal/model"
	"minato/internal/source"
)

// WatchLease calls changed with every version of a Lease, and with nil while there is none, until ctx ends. The caller
// can do without it: if the account may not read it, WatchLease calls forbidden once, and asks again every minute.
func WatchLease(ctx context.Context, client kubernetes.Interface, name model.ObjectName,
	changed func(*coordinationv1.Lease), forbidden func(error)) {
	leases := typed(client.CoordinationV1().Leases(name.Namespace), source.Named(name))
	var store *cache.UndeltaStore
	store = cache.NewUndeltaStore(func([]any) {
		found, _, _ := store.GetByKey(name.String())
		lease, _ := found.(*coordinationv1.Lease)
		changed(lease)
	}, cache.MetaNamespaceKeyFunc)
	reflector := cache.NewReflector(listWatch(client, leases), &coordinationv1.Lease{}, store, 0)
	runOptional(ctx, reflector, time.Minute, forbidden)
}
