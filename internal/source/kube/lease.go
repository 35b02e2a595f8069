package kube

import (
	"context"
	"time"

	"github.com/google/uuid"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"minato/internal/model"
	"minato/internal/source"
)

// WatchLease calls onChange with every version of a Lease until ctx is canceled, or with nil if the Lease does not
// exist. The Lease is treated as optional: if RBAC forbids reading it, WatchLease calls onForbidden once and retries
// every minute.
func WatchLease(
	ctx context.Context, client kubernetes.Interface, name model.ObjectName,
	onChange func(*coordinationv1.Lease), onForbidden func(error),
) {
	leases := wrapTypedClient(client.CoordinationV1().Leases(name.Namespace), source.QueryByName(name))
	watchSingleObject(ctx, newListWatch(client, leases), &coordinationv1.Lease{}, name, onChange, onForbidden)
}

// WatchSecret is like WatchLease, but watches a Secret.
func WatchSecret(
	ctx context.Context, client kubernetes.Interface, name model.ObjectName,
	onChange func(*corev1.Secret), onForbidden func(error),
) {
	secrets := wrapTypedClient(client.CoreV1().Secrets(name.Namespace), source.QueryByName(name))
	watchSingleObject(ctx, newListWatch(client, secrets), &corev1.Secret{}, name, onChange, onForbidden)
}

// watchSingleObject implements WatchLease and WatchSecret.
func watchSingleObject[T runtime.Object](
	ctx context.Context, listWatch cache.ListerWatcher, expectedType T, name model.ObjectName,
	onChange func(T), onForbidden func(error),
) {
	reflector := cache.NewReflector(listWatch, expectedType, newSingleObjectStore(name, onChange), 0)
	runOptionalReflector(ctx, reflector, time.Minute, onForbidden)
}

// newSingleObjectStore returns a store that calls onChange with every version of the named object.
func newSingleObjectStore[T runtime.Object](name model.ObjectName, onChange func(T)) *cache.UndeltaStore {
	var store *cache.UndeltaStore
	store = cache.NewUndeltaStore(func([]any) {
		item, _, _ := store.GetByKey(cache.NewObjectName(name.Namespace, name.Name).String())
		obj, _ := item.(T) // nil if the object does not exist
		onChange(obj)
	}, cache.MetaNamespaceKeyFunc)
	return store
}

// NewHolderIdentity returns a Lease's holder identity for one candidacy of a process. It is unique, so that a restarted
// process does not mistake its predecessor's Lease for its own.
func NewHolderIdentity(process string) string { return process + "/" + uuid.NewString() }
