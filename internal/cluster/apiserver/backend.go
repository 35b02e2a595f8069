package apiserver

import (
	"context"
	"fmt"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/feature"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"minato/internal/cluster/apiserver/store"
	"minato/internal/cluster/apiserver/watchhistory"
	"minato/internal/sys/wake"
)

// storageBackend connects upstream's storage of one resource to the store in this process. Upstream's own factory would
// open one or two gRPC connections for each of some seventy resources, with buffers and goroutines at both ends.
type storageBackend struct{ store *store.Store }

// newUncachedStorage is a generic.StorageDecorator without a cache: every read goes to the store.
func (b storageBackend) newUncachedStorage(cfg *storagebackend.ConfigForResource, prefix string,
	_ func(runtime.Object) (string, error),
	newObject, newList func() runtime.Object, _ storage.AttrFunc, _ storage.IndexerFuncs, _ *cache.Indexers,
) (storage.Interface, factory.DestroyFunc, error) {
	kube, compactor, disconnect, err := b.newClient(cfg, prefix)
	if err != nil {
		return nil, nil, fmt.Errorf("store %s: %w", cfg.GroupResource, err)
	}

	versioner := storage.APIObjectVersioner{}
	s, err := etcd3.New(kube, compactor, cfg.Codec, newObject, newList, cfg.Prefix, prefix, cfg.GroupResource,
		identity.NewEncryptCheckTransformer(), cfg.LeaseManagerConfig,
		etcd3.WithCorruptObjErrorHandlingDecoder(etcd3.NewDefaultDecoder(cfg.Codec, versioner)), versioner)
	if err != nil {
		disconnect()
		return nil, nil, fmt.Errorf("store %s: %w", cfg.GroupResource, err)
	}

	// Subresources share the storage, and each of them destroys it.
	cleanup := sync.OnceFunc(func() {
		s.Close()
		disconnect()
	})
	return bookmarkingStorage{etcd3.NewStoreWithUnsafeCorruptObjectDeletion(s, cfg.GroupResource)}, cleanup, nil
}

// bookmarkingStorage sends watch bookmarks for a resource without a watch cache; upstream sends them only from the
// cache. Without bookmarks, the version of a quiet watch expires, and its client has to list again every few minutes.
type bookmarkingStorage struct{ storage.Interface }

func (b bookmarkingStorage) Watch(ctx context.Context, key string, o storage.ListOptions) (watch.Interface, error) {
	o.ProgressNotify = o.ProgressNotify || o.Predicate.AllowWatchBookmarks
	return b.Interface.Watch(ctx, key, o)
}

// newCachedStorage is a generic.StorageDecorator with upstream's watch cache, which serves watches and most reads from
// memory.
func (b storageBackend) newCachedStorage(cfg *storagebackend.ConfigForResource, prefix string,
	key func(runtime.Object) (string, error),
	newObject, newList func() runtime.Object, attrs storage.AttrFunc, triggers storage.IndexerFuncs,
	indexers *cache.Indexers,
) (storage.Interface, factory.DestroyFunc, error) {
	s, destroy, err := b.newUncachedStorage(cfg, prefix, key, newObject, newList, attrs, triggers, indexers)
	if err != nil {
		return nil, nil, err
	}

	// The cache calls its key function for every event, so use that to tell the history trimmer about changes.
	changed := wake.New()
	notifyingKeyFunc := func(o runtime.Object) (string, error) {
		changed.Notify()
		return key(o)
	}

	c, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage:             s,
		Versioner:           storage.APIObjectVersioner{},
		GroupResource:       cfg.GroupResource,
		EventsHistoryWindow: cfg.EventsHistoryWindow,
		ResourcePrefix:      prefix,
		KeyFunc:             notifyingKeyFunc,
		NewFunc:             newObject,
		NewListFunc:         newList,
		GetAttrsFunc:        attrs,
		IndexerFuncs:        triggers,
		Indexers:            indexers,
		Codec:               cfg.Codec,
	})
	if err != nil {
		destroy()
		return nil, nil, fmt.Errorf("cache %s: %w", cfg.GroupResource, err)
	}

	// Trim the cache's history of events in the background. The cache also works without that.
	trimming, stopTrimming := context.WithCancel(context.Background())
	if history, err := watchhistory.New(c); err != nil {
		klog.ErrorS(err, "a watch cache keeps its old events, and needs more memory", "resource", cfg.GroupResource)
	} else {
		go history.Run(trimming, changed)
	}

	d := cacher.NewCacheDelegator(c, s)
	cleanup := sync.OnceFunc(func() {
		stopTrimming()
		d.Stop()
		c.Stop()
		destroy()
	})
	return d, cleanup, nil
}

// clientWithEndpoint gives the in-process client a dummy endpoint. Upstream asks each endpoint for its version, to
// learn whether the store supports watch progress. Only then does the watch cache serve consistent reads.
type clientWithEndpoint struct{ *clientv3.Client }

func (clientWithEndpoint) Endpoints() []string { return []string{"minato"} }

func checkEtcdFeatures(ctx context.Context, client *clientv3.Client) {
	feature.DefaultFeatureSupportChecker.CheckClient(ctx, clientWithEndpoint{client}, storage.RequestWatchProgress)
}
