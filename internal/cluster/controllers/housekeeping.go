package controllers

import (
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/controller/certificates/rootcacertpublisher"
	"k8s.io/kubernetes/pkg/controller/clusterroleaggregation"
	"k8s.io/kubernetes/pkg/controller/garbagecollector"
	"k8s.io/kubernetes/pkg/controller/namespace"
	"k8s.io/kubernetes/pkg/controller/podgc"
	"k8s.io/kubernetes/pkg/controller/serviceaccount"
)

const (
	// namespaceResyncPeriod is how often all namespaces are checked again, as in upstream.
	namespaceResyncPeriod = 5 * time.Minute
	// discoveryPeriod is how often the controllers look for new resources, such as custom resources.
	discoveryPeriod = 30 * time.Second
	// maxTerminatedPods is how many finished pods are kept. It is upstream's default.
	maxTerminatedPods = 12500
)

// addHousekeepingControllers adds the controllers that set up new namespaces, and those that delete objects that are no
// longer needed.
func (b *builder) addHousekeepingControllers(ctx context.Context) {
	core := b.informers.Core().V1()

	namespaces := namespace.NewNamespaceController(ctx, b.client, b.metadataClient,
		b.client.Discovery().ServerPreferredNamespacedResources, core.Namespaces(), namespaceResyncPeriod,
		corev1.FinalizerKubernetes)
	b.add("namespace", nil, func(ctx context.Context) { namespaces.Run(ctx, workers) })

	accounts, err := serviceaccount.NewServiceAccountsController(klog.FromContext(ctx), core.ServiceAccounts(),
		core.Namespaces(), b.client, serviceaccount.DefaultServiceAccountsControllerOptions())
	b.add("serviceaccount", err, func(ctx context.Context) { accounts.Run(ctx, 1) })

	tokens, err := serviceaccount.NewTokensController(klog.FromContext(ctx), core.ServiceAccounts(), core.Secrets(),
		b.client, serviceaccount.TokensControllerOptions{TokenGenerator: b.cfg.TokenGenerator, RootCA: b.cfg.RootCA})
	b.add("serviceaccount-token", err, func(ctx context.Context) { tokens.Run(ctx, 1) })

	rootCA, err := rootcacertpublisher.NewPublisher(core.ConfigMaps(), core.Namespaces(), b.client, b.cfg.RootCA)
	b.add("root-ca-certificate-publisher", err, func(ctx context.Context) { rootCA.Run(ctx, 1) })

	roles := clusterroleaggregation.NewClusterRoleAggregation(b.informers.Rbac().V1().ClusterRoles(), b.client.RbacV1())
	b.add("clusterrole-aggregation", nil, func(ctx context.Context) { roles.Run(ctx, 1) })

	pods := podgc.NewPodGC(ctx, b.client, core.Pods(), core.Nodes(), maxTerminatedPods)
	b.add("pod-garbage-collector", nil, pods.Run)

	b.addGarbageCollector(ctx)
}

// addGarbageCollector adds the garbage collector. It watches all resources that discovery lists, including custom
// resources that are defined later.
func (b *builder) addGarbageCollector(ctx context.Context) {
	ignored := map[schema.GroupResource]struct{}{}
	for gr := range garbagecollector.DefaultIgnoredResources() {
		ignored[gr] = struct{}{}
	}

	graph := garbagecollector.NewDependencyGraphBuilder(ctx, b.metadataClient, b.mapper, ignored,
		b.genericInformers, b.informersStarted)
	gc, err := garbagecollector.NewComposedGarbageCollector(ctx, b.client, b.metadataClient, b.mapper, graph)
	b.add("garbage-collector", err, func(ctx context.Context) { gc.Run(ctx, workers, discoveryPeriod) })
	b.add("garbage-collector-discovery", err,
		func(ctx context.Context) { gc.Sync(ctx, b.client.Discovery(), discoveryPeriod) })
	b.addStorageMigrationControllers(graph)
}
