package cutover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// propagationDelay is how long the proxies on all nodes are given to pick up a change of endpoints.
const propagationDelay = 5 * time.Second

// leavingSliceSuffix is the name suffix of the EndpointSlices that copyLeavingEndpoints creates.
const leavingSliceSuffix = "-leaving"

func sleepForPropagation(ctx context.Context) error {
	return wake.Sleep(ctx, propagationDelay)
}

// dnsRoute holds the fields of a DNS Service that determine where its queries go.
type dnsRoute struct {
	Service             string               `json:"service"`
	Selector            map[string]string    `json:"selector"`
	Ports               []corev1.ServicePort `json:"ports"`
	TrafficDistribution *string              `json:"trafficDistribution,omitempty"`
}

func (r dnsRoute) applyTo(svc *corev1.Service) {
	svc.Spec.Selector = maps.Clone(r.Selector)
	svc.Spec.Ports = r.Ports
	svc.Spec.TrafficDistribution = r.TrafficDistribution
}

// selectDNSPods gives a DNS Service its normal selector, k8s-app=kube-dns. It changes only a Service that selects the
// agents, or that selects minato's DNS pods alone.
func selectDNSPods(svc *corev1.Service) {
	switch {
	case preflight.SelectsAgents(svc):
		svc.Spec.Selector[model.DNSLabel] = model.DNSLabelValue
		delete(svc.Spec.Selector, preflight.NameLabel)
		svc.Spec.TrafficDistribution = nil
		for i, port := range svc.Spec.Ports {
			svc.Spec.Ports[i].TargetPort = intstr.FromInt32(port.Port)
		}
	case svc.Spec.Selector[preflight.NameLabel] == preflight.DNSWorkloadName:
		delete(svc.Spec.Selector, preflight.NameLabel)
	}
}

// selectOnlyMinato narrows a Service's selector to minato's DNS pods, which excludes CoreDNS.
func selectOnlyMinato(svc *corev1.Service) {
	svc.Spec.Selector[preflight.NameLabel] = preflight.DNSWorkloadName
}

// setRoutes sets the selector and ports of every DNS Service. A Service that is listed in agentRoutes gets the values
// from there. Any other Service is pointed at the DNS pods.
func (d dnsMigration) setRoutes(ctx context.Context, agentRoutes []dnsRoute) error {
	for _, s := range d.cluster.DNSServices() {
		change := selectDNSPods
		if i := slices.IndexFunc(agentRoutes, func(r dnsRoute) bool { return r.Service == s.Name }); i >= 0 {
			change = agentRoutes[i].applyTo
		}
		if err := d.rerouteService(ctx, s.Name, change); err != nil {
			return err
		}
	}
	return wake.Sleep(ctx, propagationDelay)
}

// getServices reads the current versions of the DNS Services from the API.
func (d dnsMigration) getServices(ctx context.Context) (services []*corev1.Service, err error) {
	for _, svc := range d.cluster.DNSServices() {
		current, err := d.getService(ctx, svc.Name)
		if err != nil {
			return nil, err
		}
		services = append(services, current)
	}
	return services, nil
}

func (d dnsMigration) getService(ctx context.Context, name string) (*corev1.Service, error) {
	return retryValue(ctx, d.env, "read Service "+name, func() (*corev1.Service, error) {
		return d.Client.CoreV1().Services(preflight.SystemNamespace).Get(ctx, name, metav1.GetOptions{})
	})
}

func listEndpointSlices(ctx context.Context, env *env, namespace, service string) ([]discoveryv1.EndpointSlice, error) {
	list, err := env.Client.DiscoveryV1().EndpointSlices(namespace).List(ctx,
		metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + service})
	if err != nil {
		return nil, err
	}
	return list.Items, nil
}

// isOwnSlice reports whether an EndpointSlice is managed by this package.
func isOwnSlice(s discoveryv1.EndpointSlice) bool {
	return s.Labels[discoveryv1.LabelManagedBy] == fieldManager
}

// endpointMatcher returns a predicate that reports whether an endpoint belongs to a pod with podLabels.
func (d dnsMigration) endpointMatcher(
	ctx context.Context, podLabels labels.Set,
) (func(discoveryv1.Endpoint) bool, error) {
	pods, err := d.listPods(ctx, preflight.SystemNamespace, &metav1.LabelSelector{MatchLabels: podLabels}, "")
	matches := func(e discoveryv1.Endpoint) bool {
		return e.TargetRef != nil && slices.ContainsFunc(pods, func(p corev1.Pod) bool { return p.Name == e.TargetRef.Name })
	}
	return matches, err
}

// awaitEndpoint waits until a Service has a ready endpoint whose pod has podLabels.
func (d dnsMigration) awaitEndpoint(ctx context.Context, service string, podLabels labels.Set) error {
	return d.retry(ctx, "wait for Service "+service, func() error {
		matches, podsErr := d.endpointMatcher(ctx, podLabels)
		endpointSlices, err := listEndpointSlices(ctx, d.env, preflight.SystemNamespace, service)
		for _, slice := range slices.DeleteFunc(endpointSlices, isOwnSlice) {
			for _, e := range slice.Endpoints {
				if ptr.Deref(e.Conditions.Ready, true) && matches(e) {
					return nil
				}
			}
		}
		return errors.Join(fmt.Errorf("no pod with the labels %s is a ready endpoint", podLabels), podsErr, err)
	})
}

// rerouteService changes the selector of a DNS Service without dropping responses. The deselected pods stay for a while
// as terminating endpoints, in temporary EndpointSlices. The Service proxies send these pods no new queries, but keep
// their existing UDP flows.
func (d dnsMigration) rerouteService(ctx context.Context, name string, change func(*corev1.Service)) error {
	before, err := d.getService(ctx, name)
	if err != nil {
		return err
	}

	after := before.DeepCopy()
	change(after)
	// Copy the endpoints that will be deselected, change the Service, and wait for a ready new endpoint.
	if !reflect.DeepEqual(before.Spec, after.Spec) {
		d.logf("dns: pointing Service %s at %s", name, labels.Set(after.Spec.Selector))
		preserve := func() error { return d.preserveLeavingEndpoints(ctx, after) }
		if err := d.retry(ctx, "keep the endpoints of Service "+name, preserve); err != nil {
			return err
		}
		if err := mutateObject(ctx, d.env, d.Client.CoreV1().Services(preflight.SystemNamespace), name, change); err != nil {
			return err
		}
		if err := d.awaitEndpoint(ctx, name, after.Spec.Selector); err != nil {
			return err
		}
	}

	// Delete the temporary EndpointSlices even if the Service is unchanged: an interrupted run may have left some.
	return d.retry(ctx, "release the old endpoints of Service "+name, func() error {
		return d.deleteLeavingSlices(ctx, name)
	})
}

// deleteLeavingSlices deletes the EndpointSlices that this package created for a DNS Service. If there are any, it
// first gives the proxies time to move to the new endpoints.
func (d dnsMigration) deleteLeavingSlices(ctx context.Context, service string) error {
	endpointSlices, err := listEndpointSlices(ctx, d.env, preflight.SystemNamespace, service)
	if err != nil {
		return err
	}

	leaving := slicesManagedBy(endpointSlices, fieldManager)
	if len(leaving) == 0 {
		return nil
	}
	if err := wake.Sleep(ctx, propagationDelay); err != nil {
		return err
	}

	api := d.Client.DiscoveryV1().EndpointSlices(preflight.SystemNamespace)
	for _, slice := range leaving {
		if err := api.Delete(ctx, slice.Name, metav1.DeleteOptions{}); ignoreNotFound(err) != nil {
			return err
		}
	}
	return nil
}

// preserveLeavingEndpoints keeps, as terminating endpoints, the pods that the new selector in next will drop.
func (d dnsMigration) preserveLeavingEndpoints(ctx context.Context, next *corev1.Service) error {
	stays, podsErr := d.endpointMatcher(ctx, next.Spec.Selector)
	endpointSlices, err := listEndpointSlices(ctx, d.env, preflight.SystemNamespace, next.Name)
	if err := errors.Join(podsErr, err); err != nil {
		return err
	}
	return copyLeavingEndpoints(ctx, d.env, next, slices.DeleteFunc(endpointSlices, isOwnSlice), stays)
}

// terminatingConditions returns the conditions of a terminating endpoint that is still serving. Such an endpoint
// receives new connections only if no ready one exists.
func terminatingConditions() discoveryv1.EndpointConditions {
	return discoveryv1.EndpointConditions{Ready: ptr.To(false), Serving: ptr.To(true), Terminating: ptr.To(true)}
}

// sliceMeta returns the metadata for an EndpointSlice that is owned by svc, and so is garbage-collected with it.
func sliceMeta(svc *corev1.Service, name, manager string) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Name:            name,
		Labels:          map[string]string{discoveryv1.LabelServiceName: svc.Name, discoveryv1.LabelManagedBy: manager},
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Service", Name: svc.Name, UID: svc.UID}},
	}
}

// copyLeavingEndpoints copies the endpoints that are about to leave a Service into temporary EndpointSlices, and marks
// the copies as terminating. It skips endpoints that are not serving, and those that stay in the Service.
func copyLeavingEndpoints(ctx context.Context, env *env, svc *corev1.Service, sources []discoveryv1.EndpointSlice,
	stays func(discoveryv1.Endpoint) bool) error {
	for _, slice := range sources {
		leaving := slices.DeleteFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool {
			return stays(e) || !ptr.Deref(e.Conditions.Serving, true)
		})
		if len(leaving) == 0 {
			continue
		}

		for i := range leaving {
			leaving[i].Conditions = terminatingConditions()
		}

		_, err := env.Client.DiscoveryV1().EndpointSlices(svc.Namespace).Create(ctx, &discoveryv1.EndpointSlice{
			ObjectMeta:  sliceMeta(svc, slice.Name+leavingSliceSuffix, fieldManager),
			AddressType: slice.AddressType,
			Ports:       slice.Ports,
			Endpoints:   leaving,
		}, metav1.CreateOptions{})
		if err != nil && !apierrors.IsAlreadyExists(err) {
			return err
		}
	}
	return nil
}
