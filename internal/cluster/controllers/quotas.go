package controllers

import (
	"context"
	"time"

	"k8s.io/apiserver/pkg/quota/v1/generic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kubernetes/pkg/controller/resourcequota"
	quotainstall "k8s.io/kubernetes/pkg/quota/v1/install"
)

const (
	// quotaRecountPeriod is how often all objects under quota are counted again, as in upstream.
	quotaRecountPeriod = 5 * time.Minute
	// quotaResyncPeriod is how often the informers send all objects to the quota controller again. It is long, because the
	// controller needs only changes.
	quotaResyncPeriod = 12 * time.Hour
)

// addQuotaControllerWhenNeeded adds the ResourceQuota controller once the first quota exists. Most clusters have none,
// and the controller is costly, because it watches every kind that a quota can limit.
func (b *builder) addQuotaControllerWhenNeeded() {
	needs := map[cache.SharedIndexInformer]func(any) bool{b.informers.Core().V1().ResourceQuotas().Informer(): anyObject}
	b.buildWhenNeeded("resource quotas", needs, (*builder).addQuotaController)
}

// addQuotaController adds the controller that updates the status of ResourceQuotas. Admission only increases the
// recorded usage. This controller subtracts objects that were deleted or have finished. It shares all informers with
// the garbage collector.
func (b *builder) addQuotaController(ctx context.Context) {
	config, err := quotainstall.NewQuotaConfigurationForControllers(
		generic.ListerFuncForResourceFunc(b.informers.ForResource),
		b.informers)
	if err != nil {
		b.add("resourcequota", err, nil)
		return
	}

	discover := b.client.Discovery().ServerPreferredNamespacedResources
	quotas, err := resourcequota.NewController(ctx, &resourcequota.ControllerOptions{
		QuotaClient:               b.client.CoreV1(),
		ResourceQuotaInformer:     b.informers.Core().V1().ResourceQuotas(),
		ResyncPeriod:              constantPeriod(quotaRecountPeriod),
		ReplenishmentResyncPeriod: constantPeriod(quotaResyncPeriod),
		Registry:                  generic.NewRegistry(config.Evaluators()),
		IgnoredResourcesFunc:      config.IgnoredResources,
		DiscoveryFunc:             discover,
		InformersStarted:          b.informersStarted,
		InformerFactory:           b.genericInformers,
		UpdateFilter:              quotainstall.DefaultUpdateFilter(),
	})
	b.add("resourcequota", err, func(ctx context.Context) { quotas.Run(ctx, workers) })
	b.add("resourcequota-discovery", err, func(ctx context.Context) { quotas.Sync(ctx, discover, discoveryPeriod) })
}

func constantPeriod(d time.Duration) func() time.Duration { return func() time.Duration { return d } }
