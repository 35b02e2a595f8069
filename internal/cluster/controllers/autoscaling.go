package controllers

import (
	"context"
	"errors"
	"time"

	"k8s.io/kubernetes/pkg/controller/podautoscaler"
	"k8s.io/kubernetes/pkg/controller/podautoscaler/metrics"
	resourceclient "k8s.io/metrics/pkg/client/clientset/versioned/typed/metrics/v1beta1"
	"k8s.io/metrics/pkg/client/custom_metrics"
	"k8s.io/metrics/pkg/client/external_metrics"
)

// Upstream's defaults of the --horizontal-pod-autoscaler flags.
const (
	hpaSyncPeriod              = 15 * time.Second
	hpaDownscaleStabilization  = 5 * time.Minute
	hpaTolerance               = 0.1
	hpaCPUInitializationPeriod = 5 * time.Minute
	hpaInitialReadinessDelay   = 30 * time.Second
)

// addAutoscaler adds the HorizontalPodAutoscaler controller. It reads the CPU and memory usage of pods from
// metrics.k8s.io. Other metrics work if the user has installed an API for them.
func (b *builder) addAutoscaler(ctx context.Context) {
	resources, err := resourceclient.NewForConfig(b.cfg.RESTConfig)
	external, externalErr := external_metrics.NewForConfig(b.cfg.RESTConfig)
	if err := errors.Join(err, externalErr); err != nil {
		b.add("horizontalpodautoscaler", err, nil)
		return
	}

	versions := custom_metrics.NewAvailableAPIsGetter(b.client.Discovery())
	custom := custom_metrics.NewForConfig(b.cfg.RESTConfig, b.mapper, versions)
	autoscaler := podautoscaler.NewHorizontalController(ctx, b.client.CoreV1(), b.scaleClient, b.client.AutoscalingV2(),
		b.mapper, metrics.NewRESTMetricsClient(resources, custom, external),
		b.informers.Autoscaling().V2().HorizontalPodAutoscalers(), b.informers.Core().V1().Pods(),
		hpaSyncPeriod, hpaDownscaleStabilization, hpaTolerance, hpaCPUInitializationPeriod, hpaInitialReadinessDelay)
	b.add("horizontalpodautoscaler", nil, func(ctx context.Context) { autoscaler.Run(ctx, workers) })
	b.add("versions of custom metrics", nil, func(ctx context.Context) {
		custom_metrics.PeriodicallyInvalidate(versions, time.Minute, ctx.Done())
	})
}
