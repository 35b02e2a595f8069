// Package scheduler runs upstream's kube-scheduler in this process, with its default profile.
package scheduler

import (
	"context"
	"fmt"

	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/dynamic/dynamicinformer"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/events"
	"k8s.io/kubernetes/pkg/scheduler"
	"k8s.io/kubernetes/pkg/scheduler/profile"
)

// Config configures the scheduler.
type Config struct {
	// RESTConfig is a client configuration for system:kube-scheduler.
	RESTConfig *rest.Config
	// Informers are shared with the process's other components.
	Informers informers.SharedInformerFactory
}

// Run schedules pods until ctx is canceled.
func Run(ctx context.Context, cfg Config) error {
	restConfig := rest.CopyConfig(cfg.RESTConfig)
	restConfig.QPS = -1 // no client-side rate limit
	client, err := kubernetes.NewForConfig(restConfig)
	if err != nil {
		return fmt.Errorf("make the scheduler's client: %w", err)
	}

	dynamicConfig := rest.CopyConfig(restConfig)
	dynamicConfig.ContentType, dynamicConfig.AcceptContentTypes = "", "" // the dynamic client speaks JSON
	dynamicClient, err := dynamic.NewForConfig(dynamicConfig)
	if err != nil {
		return fmt.Errorf("make the scheduler's client: %w", err)
	}

	broadcaster := events.NewBroadcaster(&events.EventSinkImpl{Interface: client.EventsV1()})
	defer broadcaster.Shutdown()

	if err := broadcaster.StartRecordingToSinkWithContext(ctx); err != nil {
		return fmt.Errorf("record the scheduler's Events: %w", err)
	}

	factory := activePodsFactory{SharedInformerFactory: cfg.Informers, pods: scheduler.NewInformerFactory(client, 0, nil)}
	dynamicFactory := dynamicinformer.NewDynamicSharedInformerFactory(dynamicClient, 0)
	s, err := scheduler.New(ctx, client, factory, dynamicFactory, profile.NewRecorderFactory(broadcaster),
		scheduler.WithKubeConfig(restConfig))
	if err != nil {
		return fmt.Errorf("make the scheduler: %w", err)
	}

	// Start the shared informers first. The API server reads RBAC roles through them, and would refuse the scheduler's
	// requests until they have synced.
	factory.Start(ctx.Done())
	factory.WaitForCacheSync(ctx.Done())

	factory.pods.Start(ctx.Done())
	dynamicFactory.Start(ctx.Done())
	factory.pods.WaitForCacheSync(ctx.Done())
	dynamicFactory.WaitForCacheSync(ctx.Done())
	if err := s.WaitForHandlersSync(ctx); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return fmt.Errorf("fill the scheduler's caches: %w", err)
	}

	s.Run(ctx)
	factory.pods.Shutdown()
	dynamicFactory.Shutdown()
	return nil
}
