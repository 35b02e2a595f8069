package controllers

import (
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	corelisters "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/klog/v2"
)

// loadBalancerFinalizer is the finalizer of upstream's service controller (k8s.io/cloud-provider/service/helpers).
const loadBalancerFinalizer = "service.kubernetes.io/load-balancer-cleanup"

// Patches that add and remove loadBalancerFinalizer. They leave other finalizers alone.
const (
	addFinalizerPatch    = `{"metadata":{"finalizers":["` + loadBalancerFinalizer + `"]}}`
	removeFinalizerPatch = `{"metadata":{"$deleteFromPrimitiveList/finalizers":["` + loadBalancerFinalizer + `"]}}`
)

// finalizerController implements the externally visible part of upstream's service controller. It adds the finalizer to
// Services of type LoadBalancer, and removes it when they are deleted or change their type.
//
// minato itself does not need the finalizer. But a Service from a backup or another cluster may already have it, and
// could otherwise never be deleted.
type finalizerController struct {
	builder  *builder
	services corelisters.ServiceLister
	queue    workqueue.TypedRateLimitingInterface[cache.ObjectName]
}

func (b *builder) addFinalizerController() {
	informer := b.informers.Core().V1().Services()
	f := finalizerController{
		builder:  b,
		services: informer.Lister(),
		queue:    workqueue.NewTypedRateLimitingQueue(workqueue.DefaultTypedControllerRateLimiter[cache.ObjectName]()),
	}

	enqueue := func(o any) {
		if s := o.(*corev1.Service); finalizerPatch(s) != "" {
			f.queue.Add(cache.MetaObjectToName(s))
		}
	}
	_, err := informer.Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    enqueue,
		UpdateFunc: func(_, o any) { enqueue(o) },
	})
	b.add("service-finalizer", err, f.run)
}

// finalizerPatch returns the patch that a Service still needs, or "" if it needs none.
func finalizerPatch(s *corev1.Service) string {
	wants := s.Spec.Type == corev1.ServiceTypeLoadBalancer && s.DeletionTimestamp == nil
	has := slices.Contains(s.Finalizers, loadBalancerFinalizer)
	switch {
	// As in upstream, a Service with a loadBalancerClass is left to the controller of that class.
	case wants && !has && s.Spec.LoadBalancerClass == nil:
		return addFinalizerPatch
	case !wants && has:
		return removeFinalizerPatch
	}
	return ""
}

func (f finalizerController) run(ctx context.Context) {
	// Shut the queue down when ctx ends, which makes Get return.
	defer context.AfterFunc(ctx, f.queue.ShutDown)()

	for {
		name, shutDown := f.queue.Get()
		if shutDown {
			return
		}

		if err := f.syncService(ctx, name); err != nil {
			klog.FromContext(ctx).Error(err, "patch the finalizer of a Service", "service", name)
			f.queue.AddRateLimited(name)
		} else {
			f.queue.Forget(name)
		}
		f.queue.Done(name)
	}
}

func (f finalizerController) syncService(ctx context.Context, name cache.ObjectName) error {
	s, err := f.services.Services(name.Namespace).Get(name.Name)
	if err == nil {
		if patch := finalizerPatch(s); patch != "" {
			_, err = f.builder.client.CoreV1().Services(s.Namespace).Patch(ctx, s.Name,
				types.StrategicMergePatchType, []byte(patch),
				metav1.PatchOptions{}, "status")
		}
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}
