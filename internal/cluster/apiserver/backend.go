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

// storageBackend connects upstream's storage layer directly to the etcd in this process. Upstream's own factory would
// open one or two gRPC connections for each of about 70 resources, with buffers and goroutines at both ends.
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

	// Clean up only once: a resource and its subresources share the storage, and each of them calls cleanup.
	cleanup := sync.OnceFunc(func() {
		s.Close()
		disconnect()
	})
	return bookmarkingStorage{etcd3.NewStoreWithUnsafeCorruptObjectDeletion(s, cfg.GroupResource)}, cleanup, nil
}

// bookmarkingStorage adds watch bookmarks to resources that have no watch cache; upstream sends them only from the
// cache. Without bookmarks, the resource version of an idle watch expires, and the client must relist every few
// minutes.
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

	// Wake the goroutine that trims the cache's history after every event. The key function serves as the hook, because
	// the cache calls it for each event.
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

	// Trim the cache's history of events in the background. If that is not possible, the cache only needs more memory.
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

// clientWithEndpoint gives the in-process etcd client a dummy endpoint. Upstream checks each endpoint for support of
// watch progress requests. Without that support, the watch cache cannot serve consistent reads.
type clientWithEndpoint struct{ *clientv3.Client }

func (clientWithEndpoint) Endpoints() []string { return []string{"minato"} }

func checkEtcdFeatures(ctx context.Context, client *clientv3.Client) {
	feature.DefaultFeatureSupportChecker.CheckClient(ctx, clientWithEndpoint{client}, storage.RequestWatchProgress)
}
