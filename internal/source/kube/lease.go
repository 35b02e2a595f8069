package kube

import (
	"context"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"minato/internal/model"
	"minato/internal/source"
)

// WatchLease calls changed with every version of a Lease, and with nil while there is none, until ctx ends. The caller
// can do without it: if the account may not read it, WatchLease calls forbidden once, and asks again every minute.
func WatchLease(ctx context.Context, client kubernetes.Interface, name model.ObjectName,
	changed func(*coordinationv1.Lease), forbidden func(error)) {
	leases := wrapTypedClient(client.CoordinationV1().Leases(name.Namespace), source.QueryByName(name))
	watchSingleObject(ctx, newListWatch(client, leases), &coordinationv1.Lease{}, name, changed, forbidden)
}

// WatchSecret is WatchLease for a Secret.
func WatchSecret(ctx context.Context, client kubernetes.Interface, name model.ObjectName,
	changed func(*corev1.Secret), forbidden func(error)) {
	secrets := wrapTypedClient(client.CoreV1().Secrets(name.Namespace), source.QueryByName(name))
	watchSingleObject(ctx, newListWatch(client, secrets), &corev1.Secret{}, name, changed, forbidden)
}

func watchSingleObject[T runtime.Object](ctx context.Context, list cache.ListerWatcher, example T, name model.ObjectName,
	changed func(T), forbidden func(error)) {
	var store *cache.UndeltaStore
	store = cache.NewUndeltaStore(func([]any) {
		found, _, _ := store.GetByKey(name.String())
		object, _ := found.(T)
		changed(object)
	}, cache.MetaNamespaceKeyFunc)
	runOptionalReflector(ctx, cache.NewReflector(list, example, store, 0), time.Minute, forbidden)
}
