package apiserver

import (
	"fmt"
	"path"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apiserver/pkg/registry/generic"
	serverstorage "k8s.io/apiserver/pkg/server/storage"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kube-aggregator/pkg/apis/apiregistration"
	aggregatorscheme "k8s.io/kube-aggregator/pkg/apiserver/scheme"

	"minato/internal/cluster/apiserver/store"
)

// keyPrefix is the prefix of the etcd keys of all API objects.
const keyPrefix = "/registry"

// storageOptions configures how the objects of a scheme are stored.
type storageOptions struct {
	store     *store.Store
	scheme    *runtime.Scheme
	codecs    serializer.CodecFactory
	mediaType string
}

// GetRESTOptions implements generic.RESTOptionsGetter.
func (o storageOptions) GetRESTOptions(gr schema.GroupResource, _ runtime.Object) (generic.RESTOptions, error) {
	gr = storageResource(gr)
	// APIServices are not in the main scheme. o is a copy, so this affects only this call.
	if gr.Group == apiregistration.GroupName {
		o.scheme = aggregatorscheme.Scheme
		o.codecs = aggregatorscheme.Codecs
	}

	// Objects are stored in the preferred version of their group.
	versions := o.scheme.PrioritizedVersionsForGroup(gr.Group)
	if len(versions) == 0 {
		return generic.RESTOptions{}, fmt.Errorf("store %s: no version of its group is registered", gr)
	}

	cfg := storagebackend.NewDefaultConfig(keyPrefix, nil)
	codec, encodeVersioner, err := serverstorage.NewStorageCodec(serverstorage.StorageCodecConfig{
		StorageMediaType:  o.mediaType,
		StorageSerializer: o.codecs,
		StorageVersion:    versions[0],
		MemoryVersion:     schema.GroupVersion{Group: gr.Group, Version: runtime.APIVersionInternal},
		Config:            *cfg,
	})
	if err != nil {
		return generic.RESTOptions{}, fmt.Errorf("store %s: %w", gr, err)
	}

	cfg.Codec = codec
	cfg.EncodeVersioner = encodeVersioner
	rest := restOptions(o.store, gr, cfg)
	if !cachedResources.Has(gr.Resource) {
		rest.Decorator = storageBackend{o.store}.newUncachedStorage
	}
	return rest, nil
}

// cachedResources are the resources that get a watch cache, because they change often or many clients watch them. The
// other 40 or so have none, because each cache costs ten goroutines, memory and startup time. Events are not cached, as
// in upstream.
var cachedResources = sets.New(
	"configmaps", "customresourcedefinitions", "deployments", "endpoints", "endpointslices", "ingresses", "jobs",
	"leases", "namespaces", "nodes", "persistentvolumeclaims", "pods", "replicasets", "secrets", "serviceaccounts",
	"services", "statefulsets",
)

// customResourceOptions configures how custom resources are stored: unchanged, as JSON.
type customResourceOptions struct {
	store    *store.Store
	lazyCRDs *lazyCRDs
}

// GetRESTOptions implements generic.RESTOptionsGetter.
func (o customResourceOptions) GetRESTOptions(gr schema.GroupResource, _ runtime.Object) (generic.RESTOptions, error) {
	rest := restOptions(o.store, gr, storagebackend.NewDefaultConfig(keyPrefix, unstructured.UnstructuredJSONScheme))
	// Upstream creates a kind's storage when it first serves a request for it. Use that moment to tell lazyCRDs to stop
	// sending empty results for the kind.
	rest.Decorator = func(cfg *storagebackend.ConfigForResource, prefix string, key func(runtime.Object) (string, error),
		newObject, newList func() runtime.Object, attrs storage.AttrFunc, triggers storage.IndexerFuncs,
		indexers *cache.Indexers) (storage.Interface, factory.DestroyFunc, error) {
		s, destroy, err := storageBackend{o.store}.newCachedStorage(cfg, prefix, key, newObject,
			newList, attrs, triggers, indexers)
		if err == nil {
			o.lazyCRDs.activate(gr, s)
		}
		return s, destroy, err
	}
	return rest, nil
}

func restOptions(s *store.Store, gr schema.GroupResource, cfg *storagebackend.Config) generic.RESTOptions {
	return generic.RESTOptions{
		StorageConfig:           cfg.ForResource(gr),
		Decorator:               storageBackend{s}.newCachedStorage,
		EnableGarbageCollection: true,
		DeleteCollectionWorkers: 1,
		ResourcePrefix:          resourcePrefix(gr),
	}
}

// storageResource returns the resource under which the objects of gr are stored. Events are shared by two API groups.
func storageResource(gr schema.GroupResource) schema.GroupResource {
	if gr.Resource == "events" {
		gr.Group = ""
	}
	return gr
}

func resourcePrefix(gr schema.GroupResource) string { return path.Join(gr.Group, gr.Resource) }
