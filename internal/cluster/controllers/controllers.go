// Package controllers runs the kube-controller-manager controllers that workloads, Services, namespaces and nodes need,
// inside this process. They share one set of informers and use no leader election. The package does not assign pod
// CIDRs to Nodes, and it has no cloud provider.
package controllers

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"k8s.io/client-go/discovery/cached/memory"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/metadata/metadatainformer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/restmapper"
	"k8s.io/client-go/scale"
	"k8s.io/client-go/tools/cache"
	"k8s.io/controller-manager/pkg/informerfactory"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/serviceaccount"

	"minato/internal/cluster/localpv"
)

// Config configures the controllers.
type Config struct {
	// RESTConfig is a client configuration with all permissions.
	RESTConfig *rest.Config
	// Informers are shared with the process's other components.
	Informers informers.SharedInformerFactory
	// VolumeDir contains the persistent volumes.
	VolumeDir localpv.Dir
	// RootCA is published as the ConfigMap kube-root-ca.crt in every namespace.
	RootCA []byte
	// SigningCAFile is a file with the certificate and the key that sign approved CertificateSigningRequests.
	SigningCAFile string
	// TokenGenerator signs the tokens in Secrets of type kubernetes.io/service-account-token.
	TokenGenerator serviceaccount.TokenGenerator
	// NodeMonitorPeriod is the interval between two checks of the Nodes' heartbeats; zero means 1 s.
	NodeMonitorPeriod time.Duration
	// NodeMonitorGracePeriod is how long a Node may miss heartbeats before it becomes NotReady; zero means 8 s. Nodes must
	// renew their Lease several times within this period.
	NodeMonitorGracePeriod time.Duration
	// IsNodeAlive is optional. It reports whether a Node's kubelet still runs in this process. If so, an overdue Lease
	// counts as renewed, because the process was only slow or suspended.
	IsNodeAlive func(name string) bool
}

// controller is one registered controller. run blocks until ctx is canceled.
type controller struct {
	name string
	run  func(ctx context.Context)
}

// builder creates the controllers and collects the errors of their constructors.
type builder struct {
	cfg              Config
	client           kubernetes.Interface
	metadataClient   metadata.Interface
	mapper           *restmapper.DeferredDiscoveryRESTMapper
	scaleClient      scale.ScalesGetter
	informers        deferringFactory
	genericInformers informerfactory.InformerFactory // falls back to metadata informers for unknown resources
	informersStarted chan struct{}                   // closed when the informers are running

	controllers []controller
	errs        []error
}

// Run starts all controllers, and blocks until ctx is canceled and they have stopped.
func Run(ctx context.Context, cfg Config) error {
	if cfg.NodeMonitorPeriod == 0 {
		cfg.NodeMonitorPeriod = time.Second
	}
	if cfg.NodeMonitorGracePeriod == 0 {
		cfg.NodeMonitorGracePeriod = 8 * time.Second
	}

	b, err := newBuilder(cfg)
	if err != nil {
		return err
	}

	b.addWorkloadControllers(ctx)
	b.addServiceControllers(ctx)
	b.addHousekeepingControllers(ctx)
	b.addQuotaControllerWhenNeeded()
	b.addCertificateControllers()
	b.addPodCertificateCleaner()
	b.addTrustBundlePublisher()
	b.addAdmissionPolicyController()
	b.addFinalizerController()
	b.addNodeControllers(ctx)
	b.addVolumeControllersWhenNeeded()
	return b.run(ctx)
}

// run runs the controllers that were added, and blocks until they have stopped.
func (b *builder) run(ctx context.Context) error {
	if err := errors.Join(b.errs...); err != nil {
		return fmt.Errorf("make the controllers: %w", err)
	}
	// All constructors have finished, so their event handlers may run now; see deferringFactory.
	if err := b.informers.gate.open(); err != nil {
		return fmt.Errorf("add the controllers' handlers: %w", err)
	}

	var running sync.WaitGroup
	for _, c := range b.controllers {
		running.Go(func() { c.run(ctx) })
	}

	b.cfg.Informers.Start(ctx.Done())
	close(b.informersStarted)
	running.Wait()
	return nil
}

func newBuilder(cfg Config) (*builder, error) {
	api := rest.CopyConfig(cfg.RESTConfig)
	api.QPS = -1 // no client-side rate limit
	api.UserAgent = "kube-controller-manager"
	cfg.RESTConfig = api

	b := &builder{
		cfg:              cfg,
		informers:        deferringFactory{SharedInformerFactory: cfg.Informers, gate: &handlerGate{}},
		informersStarted: make(chan struct{}),
	}

	var err error
	if b.client, err = kubernetes.NewForConfig(api); err != nil {
		return nil, fmt.Errorf("make the controllers' client: %w", err)
	}
	if b.metadataClient, err = metadata.NewForConfig(api); err != nil {
		return nil, fmt.Errorf("make the controllers' client: %w", err)
	}

	metadataInformers := metadatainformer.NewSharedInformerFactory(b.metadataClient, 0)
	b.genericInformers = informerfactory.NewInformerFactory(cfg.Informers, metadataInformers)
	b.mapper = restmapper.NewDeferredDiscoveryRESTMapper(memory.NewMemCacheClient(b.client.Discovery()))

	scaleKinds := scale.NewDiscoveryScaleKindResolver(b.client.Discovery())
	b.scaleClient, err = scale.NewForConfig(api, b.mapper, dynamic.LegacyAPIPathResolverFunc, scaleKinds)
	if err != nil {
		return nil, fmt.Errorf("make the controllers' client: %w", err)
	}
	return b, nil
}

// add registers a controller, or the error of its constructor.
func (b *builder) add(name string, err error, run func(ctx context.Context)) {
	if err != nil {
		b.errs = append(b.errs, fmt.Errorf("%s: %w", name, err))
		return
	}
	b.controllers = append(b.controllers, controller{name, run})
}

// addWhenNeeded registers a controller that starts only when a matching object exists. triggers lists the informers to
// watch, each with a function that says which objects match.
func (b *builder) addWhenNeeded(name string, triggers map[cache.SharedIndexInformer]func(any) bool,
	run func(ctx context.Context)) {
	needed := make(chan struct{})
	markNeeded := sync.OnceFunc(func() { close(needed) })
	var errs []error
	for informer, accepts := range triggers {
		_, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{AddFunc: func(o any) {
			if accepts(o) {
				markNeeded()
			}
		}})
		errs = append(errs, err)
	}

	b.add(name, errors.Join(errs...), func(ctx context.Context) {
		select {
		case <-ctx.Done():
		case <-needed:
			run(ctx)
		}
	})
}

// buildWhenNeeded is like addWhenNeeded, but also delays constructing the controllers. Use it if the constructors are
// costly, as when they add event handlers. build must add the controllers to the builder that it receives.
func (b *builder) buildWhenNeeded(name string, triggers map[cache.SharedIndexInformer]func(any) bool,
	build func(*builder, context.Context)) {
	b.addWhenNeeded(name, triggers, func(ctx context.Context) {
		// Use a copy of the builder that shares the clients and informers, but starts with no controllers or handlers.
		child := *b
		child.informers.gate = &handlerGate{}
		child.controllers = nil
		child.errs = nil
		child.informersStarted = make(chan struct{})

		build(&child, ctx)
		if err := child.run(ctx); err != nil {
			klog.FromContext(ctx).Error(err, "cannot start controllers", "for", name)
		}
	})
}

func anyObject(any) bool { return true }
