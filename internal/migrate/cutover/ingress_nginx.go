package cutover

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// nginxPods starts and stops ingress-nginx.
type nginxPods struct{ ingressMigration }

func (p nginxPods) httpServer() httpServer {
	return httpServer{p.nginxNamespace(), p.Nginx.Selector, p.Nginx.Flags.Port("http-port", 80),
		p.Nginx.Flags.Port("https-port", 443)}
}

// startFenced starts pods that get no connections yet.
func (p nginxPods) startFenced(ctx context.Context) error {
	if p.Nginx.Stopped {
		if err := p.fenceServices(ctx); err != nil {
			return err
		}
	}
	return p.startPods(ctx)
}

func (p nginxPods) start(ctx context.Context) error {
	p.logClassf("pointing the Services at ingress-nginx")
	return runSteps(ctx, p.startPods, p.unfenceServices, p.awaitEndpoints, p.deleteLeavingSlices, p.deletePlaceholders,
		func(ctx context.Context) error {
			return webhooks{p.env}.patchAdmission(ctx, p.Nginx.IsSelectedBy, restoreFailurePolicy)
		}, p.awaitPropagation)
}

// stop takes the pods out of the Services before it ends them: nginx stops listening at once, while the proxies of the
// nodes would still send it connections.
func (p nginxPods) stop(ctx context.Context) error {
	p.logClassf("stopping ingress-nginx")
	return runSteps(ctx,
		func(ctx context.Context) error {
			return webhooks{p.env}.patchAdmission(ctx, p.Nginx.IsSelectedBy, ignoreFailures)
		},
		p.drainEndpoints, p.addPlaceholders, p.stopPods, p.deletePlaceholders, p.unfenceServices)
}

func (p nginxPods) fenceServices(ctx context.Context) error {
	return p.patchServices(ctx, func(s *corev1.Service) { s.Spec.Selector[preflight.FenceLabel] = "true" })
}

func (p nginxPods) unfenceServices(ctx context.Context) error {
	return p.patchServices(ctx, func(s *corev1.Service) { delete(s.Spec.Selector, preflight.FenceLabel) })
}

func (p nginxPods) deleteLeavingSlices(ctx context.Context) error {
	return p.deleteSlices(ctx, leavingSuffix)
}

func (p nginxPods) awaitEndpoints(ctx context.Context) error {
	return p.retryWithSlices(ctx, "wait for", func(_ *corev1.Service, all []discoveryv1.EndpointSlice) error {
		if !slices.ContainsFunc(slicesManagedBy(all, model.SelectorController), hasReadyEndpoint) {
			return errors.New("no pod of ingress-nginx is a ready endpoint")
		}
		return nil
	})
}

// drainEndpoints keeps the endpoints as terminating ones for a while. With policy Local, a node without a pod of minato goes on
// using them until the load balancer has left it.
func (p nginxPods) drainEndpoints(ctx context.Context) error {
	hasEndpoints := false
	err := p.retryWithSlices(ctx, "keep the endpoints of", func(s *corev1.Service, all []discoveryv1.EndpointSlice) error {
		selected := slicesManagedBy(all, model.SelectorController)
		hasEndpoints = hasEndpoints || slices.ContainsFunc(slices.Concat(selected, slicesManagedBy(all, fieldManager)),
			func(s discoveryv1.EndpointSlice) bool { return len(s.Endpoints) > 0 })
		return copyLeavingEndpoints(ctx, p.env, s, selected, func(discoveryv1.Endpoint) bool { return false })
	})
	if err != nil || !hasEndpoints {
		return err
	}

	awaitDeselected := func(ctx context.Context) error {
		return p.retryWithSlices(ctx, "wait for", func(_ *corev1.Service, all []discoveryv1.EndpointSlice) error {
			if slices.ContainsFunc(slicesManagedBy(all, model.SelectorController), hasReadyEndpoint) {
				return errors.New("ingress-nginx is still a ready endpoint; a tool may have restored the selector")
			}
			return nil
		})
	}

	return runSteps(ctx, p.fenceServices, awaitDeselected, p.awaitPropagation, p.deleteLeavingSlices,
		func(ctx context.Context) error { return wake.Sleep(ctx, propagationDelay) })
}

// startPods starts the pods, and waits until they are ready.
func (p nginxPods) startPods(ctx context.Context) error {
	if d, ok := p.Nginx.Object.(*appsv1.Deployment); ok {
		if err := p.rollOut(ctx, d, restoreReplicasOr(1)); err != nil {
			return err
		}
		return p.patchDeployment(ctx, d, releaseManagedFields)
	}

	api := p.Client.AppsV1().DaemonSets(p.nginxNamespace())
	name := p.Nginx.GetName()
	if _, err := patchObject(ctx, p.env, api, name, resumeDaemonSet); err != nil {
		return err
	}

	return p.retry(ctx, "wait for DaemonSet "+name, func() error {
		d, getErr := api.Get(ctx, name, metav1.GetOptions{})
		pods, err := p.livePods(ctx, p.nginxNamespace(), p.Nginx.Selector)
		if err := errors.Join(getErr, err); err != nil {
			return err
		}
		if i := slices.IndexFunc(pods, func(p corev1.Pod) bool { return !isPodReady(p) }); i >= 0 {
			return podNotReadyError(&pods[i])
		}
		if s := d.Status; len(pods) == 0 || s.ObservedGeneration < d.Generation ||
			s.CurrentNumberScheduled < s.DesiredNumberScheduled {
			return errors.New("not all nodes have a pod")
		}
		return nil
	})
}

// stopPods ends the pods, and waits until they are gone. They may use their whole grace period for open connections.
func (p nginxPods) stopPods(ctx context.Context) (err error) {
	if d, ok := p.Nginx.Object.(*appsv1.Deployment); ok {
		err = p.patchDeployment(ctx, d, zeroReplicas)
	} else {
		err = mutateObject(ctx, p.env, p.Client.AppsV1().DaemonSets(p.nginxNamespace()), p.Nginx.GetName(),
			func(d *appsv1.DaemonSet) { d.Spec.Template.Spec.NodeName = preflight.StoppedNodeName })
	}
	if err != nil {
		return err
	}
	grace := time.Duration(ptr.Deref(p.Nginx.Template.Spec.TerminationGracePeriodSeconds, 0)) * time.Second
	return retryWithTimeout(ctx, p.env, p.Timeout+grace, "stop ingress-nginx", func() error {
		return requireNoPods(p.livePods(ctx, p.nginxNamespace(), p.Nginx.Selector))
	})
}

// placeholderLabel marks a pod that is never scheduled. Its value is the class.
const placeholderLabel = "minato.io/placeholder"

// addPlaceholders keeps the address in the status of the Ingresses. A pod of ingress-nginx removes it when it ends,
// unless another pod has the same labels, and external-dns would then delete the records.
func (p nginxPods) addPlaceholders(ctx context.Context) error {
	if p.Nginx.Flags.HasBool("update-status", false) || p.Nginx.Flags.HasBool("update-status-on-shutdown", false) {
		return nil
	}

	return p.retry(ctx, "create a placeholder for ingress-nginx", func() error {
		pods, err := p.livePods(ctx, p.nginxNamespace(), p.Nginx.Selector)
		for _, original := range pods {
			// With an owner, the pod is not adopted by the workload whose labels it has.
			pod := &corev1.Pod{
				Spec: *p.Nginx.Template.Spec.DeepCopy(),
				ObjectMeta: metav1.ObjectMeta{
					Name:   original.Name + "-placeholder",
					Labels: maps.Clone(original.Labels),
					OwnerReferences: []metav1.OwnerReference{
						{APIVersion: "v1", Kind: "Service", Name: p.Services[0].Name, UID: p.Services[0].UID, Controller: new(true)}},
				},
			}

			pod.Labels[placeholderLabel] = p.Class
			pod.Spec.NodeName = ""
			pod.Spec.SchedulingGates = []corev1.PodSchedulingGate{{Name: placeholderLabel}}
			_, err := p.Client.CoreV1().Pods(original.Namespace).Create(ctx, pod, metav1.CreateOptions{})
			if err != nil && !apierrors.IsAlreadyExists(err) {
				return err
			}
		}
		return err
	})
}

func (p nginxPods) deletePlaceholders(ctx context.Context) error {
	return p.retry(ctx, "delete the placeholders", func() error {
		pods, err := p.listPods(ctx, p.nginxNamespace(),
			&metav1.LabelSelector{MatchLabels: map[string]string{placeholderLabel: p.Class}}, "")
		for i := range pods {
			err = errors.Join(err, p.deletePod(ctx, &pods[i]))
		}
		return err
	})
}
