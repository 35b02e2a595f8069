package controllers

import (
	"context"

	apiextensions "k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset/typed/apiextensions/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kubernetes/pkg/controller/garbagecollector"
	migrator "k8s.io/kubernetes/pkg/controller/storageversionmigrator"
)

// migrations adds the controllers of StorageVersionMigrations, with the first one. They find the objects to write again
// in the graph of the garbage collector.
func (b *builder) migrations(graph *garbagecollector.GraphBuilder) {
	b.buildWhenNeeded("storage version migrations", map[cache.SharedIndexInformer]func(any) bool{
		b.inf.Storagemigration().V1().StorageVersionMigrations().Informer(): always,
	}, func(b *builder, ctx context.Context) {
		const name = "storage-version-migrator-controller"
		all := b.inf.Storagemigration().V1().StorageVersionMigrations()
		objects, err := dynamic.NewForConfig(b.cfg.API)
		b.add(name, err, migrator.NewSVMController(ctx, b.client, objects, all, name, b.mapper, graph).Run)
		b.add(name, nil,
			migrator.NewResourceVersionController(ctx, b.client, b.client.Discovery(), b.metadata, all, b.mapper).Run)
		definitions, err := apiextensions.NewForConfig(b.cfg.API)
		b.add(name, err,
			migrator.NewCustomResourceController(ctx, b.client, all, definitions.CustomResourceDefinitions()).Run)
	})
}
