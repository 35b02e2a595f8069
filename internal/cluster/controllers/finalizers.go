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

// balancerFinalizer is the finalizer of upstream's service controller (k8s.io/cloud-provider/service/helpers).
const balancerFinalizer = "service.kubernetes.io/load-balancer-cleanup"

// Patches that add and remove balancerFinalizer. They leave other finalizers alone.
const (
	addFinalizer    = `{"metadata":{"finalizers":["` + balancerFinalizer + `"]}}`
	removeFinalizer = `{"metadata":{"$deleteFromPrimitiveList/finalizers":["` + balancerFinalizer + `"]}}`
)

// balancerFinalizers does the part of upstream's service controller that other programs can see: it adds the finalizer
// to Services of type LoadBalancer, and removes it when they are deleted or get another type. minato itself does not
// need the finalizer. But a Service may already have it, from a backup or another cluster, and could then never be
// deleted.
type balancerFinalizers struct {
	b        *builder
	services corelisters.ServiceLister
	queue    workqueue.TypedRateLimitingInterface[cache.ObjectName]
}

func (b *builder) balancerFinalizers() {
	informer := b.inf.Core().V1().Services()
	f := balancerFinalizers{b, informer.Lister(),
		workqueue.NewTypedRateLimitingQueue(workqueue.DefaultTypedControllerRateLimiter[cache.ObjectName]())}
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
	// Upstream leaves Services with a loadBalancerClass to the controller of that class.
	wants := s.Spec.Type == corev1.ServiceTypeLoadBalancer && s.DeletionTimestamp == nil
	has := slices.Contains(s.Finalizers, balancerFinalizer)
	switch {
	case wants && !has && s.Spec.LoadBalancerClass == nil:
		return addFinalizer
	case !wants && has:
		return removeFinalizer
	}
	return ""
}

func (f balancerFinalizers) run(ctx context.Context) {
	defer context.AfterFunc(ctx, f.queue.ShutDown)()

	for {
		name, ended := f.queue.Get()
		if ended {
			return
		}
		if err := f.sync(ctx, name); err != nil {
			klog.FromContext(ctx).Error(err, "patch the finalizer of a Service", "service", name)
			f.queue.AddRateLimited(name)
		} else {
			f.queue.Forget(name)
		}
		f.queue.Done(name)
	}
}

func (f balancerFinalizers) sync(ctx context.Context, name cache.ObjectName) error {
	s, err := f.services.Services(name.Namespace).Get(name.Name)
	if err == nil {
		if patch := finalizerPatch(s); patch != "" {
			_, err = f.b.client.CoreV1().Services(s.Namespace).Patch(ctx, s.Name, types.StrategicMergePatchType, []byte(patch),
				metav1.PatchOptions{}, "status")
		}
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}
