package controllers

import (
	"context"

	apiextensions "k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset/typed/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/resourceversion"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kubernetes/pkg/controller/garbagecollector"
	migrator "k8s.io/kubernetes/pkg/controller/storageversionmigrator"
)

// addStorageMigrationControllers adds the StorageVersionMigration controllers, which start when the first migration
// exists. They find the objects to rewrite in the garbage collector's graph.
func (b *builder) addStorageMigrationControllers(graph *garbagecollector.GraphBuilder) {
	informer := b.informers.Storagemigration().V1().StorageVersionMigrations().Informer()
	needs := map[cache.SharedIndexInformer]func(any) bool{informer: anyObject}
	b.buildWhenNeeded("storage version migrations", needs, func(b *builder, ctx context.Context) {
		const name = "storage-version-migrator-controller"
		migrations := b.informers.Storagemigration().V1().StorageVersionMigrations()

		objects, err := dynamic.NewForConfig(b.cfg.RESTConfig)
		b.add(name, err, migrator.NewSVMController(ctx, b.client, objects, migrations, name, b.mapper, graph).Run)
		b.add(name, nil, migrator.NewResourceVersionController(ctx, b.client, b.client.Discovery(),
			newestVersionClient{b.metadataClient}, migrations, b.mapper).Run)

		definitions, err := apiextensions.NewForConfig(b.cfg.RESTConfig)
		b.add(name, err,
			migrator.NewCustomResourceController(ctx, b.client, migrations, definitions.CustomResourceDefinitions()).Run)
	})
}

// newestVersionClient makes storage migrations start sooner. A migration lists its objects, and waits until an informer
// has reached the list's resource version. That can take a minute or two, until the next watch bookmark. So this client
// reports the version of the list's newest object instead.
type newestVersionClient struct{ metadata.Interface }

func (n newestVersionClient) Resource(kind schema.GroupVersionResource) metadata.Getter {
	return newestVersionGetter{n.Interface.Resource(kind)}
}

type newestVersionGetter struct{ metadata.Getter }

func (n newestVersionGetter) Namespace(string) metadata.ResourceInterface { return n }

func (n newestVersionGetter) List(
	ctx context.Context, _ metav1.ListOptions,
) (*metav1.PartialObjectMetadataList, error) {
	list, err := n.Getter.List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}

	list.ResourceVersion = "1" // the result for an empty list
	for _, o := range list.Items {
		order, err := resourceversion.CompareResourceVersion(o.ResourceVersion, list.ResourceVersion)
		if err != nil {
			return nil, err
		}
		if order > 0 {
			list.ResourceVersion = o.ResourceVersion
		}
	}
	return list, nil
}
