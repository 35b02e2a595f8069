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
)

// nginxProvider starts and stops ingress-nginx.
type nginxProvider struct{ ingressMigration }

func (p nginxProvider) controllerPods() controllerPods {
	return controllerPods{
		namespace: p.nginxNamespace(),
		selector:  p.Nginx.Selector,
		httpPort:  p.Nginx.Flags.Port("http-port", 80),
		httpsPort: p.Nginx.Flags.Port("https-port", 443),
	}
}

// startDeselected starts ingress-nginx. If ingress-nginx was stopped, its new pods are kept out of the Services, so
// that they receive no connections yet.
func (p nginxProvider) startDeselected(ctx context.Context) error {
	if p.Nginx.Stopped {
		if err := p.deselectPods(ctx); err != nil {
			return err
		}
	}
	return p.startPods(ctx)
}

// start starts ingress-nginx, and makes its pods endpoints of the Services again.
func (p nginxProvider) start(ctx context.Context) error {
	p.logClassf("pointing the Services at ingress-nginx")
	return runSteps(ctx, p.startPods, p.reselectPods, p.awaitEndpoints, p.deleteLeavingSlices, p.deletePlaceholderPods,
		p.restoreWebhooks, p.awaitPropagation)
}

// stop removes the ingress-nginx pods from the Services, and only then terminates them. In the opposite order, the
// nodes would still send connections to an nginx that has stopped listening.
func (p nginxProvider) stop(ctx context.Context) error {
	p.logClassf("stopping ingress-nginx")
	return runSteps(ctx, p.ignoreWebhookFailures, p.drainEndpoints, p.addPlaceholderPods,
		p.stopPods, p.deletePlaceholderPods, p.reselectPods)
}

func (p nginxProvider) ignoreWebhookFailures(ctx context.Context) error {
	return webhookEditor{p.env}.patchAdmission(ctx, p.Nginx.IsSelectedBy, ignoreFailures)
}

func (p nginxProvider) restoreWebhooks(ctx context.Context) error {
	return webhookEditor{p.env}.patchAdmission(ctx, p.Nginx.IsSelectedBy, restoreFailurePolicy)
}

// deselectPods adds a label that no pod has to the selectors of the Services, so that they select no ingress-nginx
// pod.
func (p nginxProvider) deselectPods(ctx context.Context) error {
	return p.patchServices(ctx, func(s *corev1.Service) { s.Spec.Selector[preflight.DeselectLabel] = "true" })
}

func (p nginxProvider) reselectPods(ctx context.Context) error {
	return p.patchServices(ctx, func(s *corev1.Service) { delete(s.Spec.Selector, preflight.DeselectLabel) })
}

func (p nginxProvider) deleteLeavingSlices(ctx context.Context) error {
	return p.deleteSlices(ctx, leavingSliceSuffix)
}

// awaitEndpoints waits until each Service has an ingress-nginx pod as a ready endpoint.
func (p nginxProvider) awaitEndpoints(ctx context.Context) error {
	return p.retryWithSlices(ctx, "wait for", func(_ *corev1.Service, endpointSlices []discoveryv1.EndpointSlice) error {
		if !hasReadySelectedEndpoint(endpointSlices) {
			return errors.New("no pod of ingress-nginx is a ready endpoint")
		}
		return nil
	})
}

// awaitDeselected waits until no Service has an ingress-nginx pod as a ready endpoint.
func (p nginxProvider) awaitDeselected(ctx context.Context) error {
	return p.retryWithSlices(ctx, "wait for", func(_ *corev1.Service, endpointSlices []discoveryv1.EndpointSlice) error {
		if hasReadySelectedEndpoint(endpointSlices) {
			return errors.New("ingress-nginx is still a ready endpoint; a tool may have restored the selector")
		}
		return nil
	})
}

// hasReadySelectedEndpoint reports whether a pod matched by the Service's selector is a ready endpoint.
func hasReadySelectedEndpoint(endpointSlices []discoveryv1.EndpointSlice) bool {
	return slices.ContainsFunc(slicesManagedBy(endpointSlices, model.SelectorController), hasReadyEndpoint)
}

// drainEndpoints turns the ingress-nginx pods into terminating endpoints for a while, and then removes them from the
// Services. The delay is for externalTrafficPolicy Local: a node without a minato pod needs the old endpoints until the
// external load balancer stops sending traffic to that node.
func (p nginxProvider) drainEndpoints(ctx context.Context) error {
	isNonEmpty := func(slice discoveryv1.EndpointSlice) bool { return len(slice.Endpoints) > 0 }
	noneStays := func(discoveryv1.Endpoint) bool { return false }

	// Copy the endpoints into temporary EndpointSlices. If an interrupted run has left such copies, they must be drained
	// too.
	var hasEndpoints bool
	preserve := func(svc *corev1.Service, endpointSlices []discoveryv1.EndpointSlice) error {
		selected := slicesManagedBy(endpointSlices, model.SelectorController)
		copied := slicesManagedBy(endpointSlices, fieldManager)
		if slices.ContainsFunc(selected, isNonEmpty) || slices.ContainsFunc(copied, isNonEmpty) {
			hasEndpoints = true
		}
		return copyLeavingEndpoints(ctx, p.env, svc, selected, noneStays)
	}
	if err := p.retryWithSlices(ctx, "keep the endpoints of", preserve); err != nil {
		return err
	}

	if !hasEndpoints {
		return nil
	}
	// Deselect the pods, let the load balancers notice, and only then delete the copies.
	return runSteps(ctx, p.deselectPods, p.awaitDeselected, p.awaitPropagation, p.deleteLeavingSlices,
		sleepForPropagation)
}

// startPods starts the Deployment or DaemonSet of ingress-nginx, and waits until its pods are ready.
func (p nginxProvider) startPods(ctx context.Context) error {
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
		set, getErr := api.Get(ctx, name, metav1.GetOptions{})
		pods, listErr := p.livePods(ctx, p.nginxNamespace(), p.Nginx.Selector)
		if err := errors.Join(getErr, listErr); err != nil {
			return err
		}

		if i := slices.IndexFunc(pods, func(p corev1.Pod) bool { return !isPodReady(p) }); i >= 0 {
			return podNotReadyError(&pods[i])
		}

		observed := set.Status.ObservedGeneration >= set.Generation
		scheduled := set.Status.CurrentNumberScheduled >= set.Status.DesiredNumberScheduled
		if len(pods) == 0 || !observed || !scheduled {
			return errors.New("not all nodes have a pod")
		}
		return nil
	})
}

// stopPods terminates the ingress-nginx pods, and waits until they are gone. The timeout is extended by their grace
// period, which they may use up to finish open connections.
func (p nginxProvider) stopPods(ctx context.Context) (err error) {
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

// placeholderLabel marks the placeholder pods, which are never scheduled. Its value is the Ingress class.
const placeholderLabel = "minato.io/placeholder"

// addPlaceholderPods creates a never-scheduled copy of each ingress-nginx pod. On shutdown, ingress-nginx clears the
// address in the status of the Ingresses, unless it finds another pod with its labels. If the address were cleared,
// external-dns would delete the DNS records.
func (p nginxProvider) addPlaceholderPods(ctx context.Context) error {
	if p.Nginx.Flags.HasBool("update-status", false) || p.Nginx.Flags.HasBool("update-status-on-shutdown", false) {
		return nil
	}

	return p.retry(ctx, "create a placeholder for ingress-nginx", func() error {
		pods, err := p.livePods(ctx, p.nginxNamespace(), p.Nginx.Selector)
		if err != nil {
			return err
		}

		for _, original := range pods {
			placeholder := p.buildPlaceholderPod(&original)
			_, err := p.Client.CoreV1().Pods(original.Namespace).Create(ctx, placeholder, metav1.CreateOptions{})
			if err != nil && !apierrors.IsAlreadyExists(err) {
				return err
			}
		}
		return nil
	})
}

// buildPlaceholderPod returns a pod with the labels of original and a scheduling gate that keeps it from running.
func (p nginxProvider) buildPlaceholderPod(original *corev1.Pod) *corev1.Pod {
	// Without an owner, the ReplicaSet or DaemonSet of ingress-nginx would adopt the pod because of its labels.
	owner := metav1.OwnerReference{
		APIVersion: "v1",
		Kind:       "Service",
		Name:       p.Services[0].Name,
		UID:        p.Services[0].UID,
		Controller: new(true),
	}

	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name:            original.Name + "-placeholder",
			Labels:          maps.Clone(original.Labels),
			OwnerReferences: []metav1.OwnerReference{owner},
		},
		Spec: *p.Nginx.Template.Spec.DeepCopy(),
	}
	pod.Labels[placeholderLabel] = p.Class
	pod.Spec.NodeName = ""
	pod.Spec.SchedulingGates = []corev1.PodSchedulingGate{{Name: placeholderLabel}}
	return pod
}

func (p nginxProvider) deletePlaceholderPods(ctx context.Context) error {
	selector := &metav1.LabelSelector{MatchLabels: map[string]string{placeholderLabel: p.Class}}
	return p.retry(ctx, "delete the placeholders", func() error {
		pods, err := p.listPods(ctx, p.nginxNamespace(), selector, "")
		for i := range pods {
			err = errors.Join(err, p.deletePod(ctx, &pods[i]))
		}
		return err
	})
}
