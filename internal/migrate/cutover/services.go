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

// propagationDelay is the time that the proxies of all nodes get to follow a change of endpoints.
const propagationDelay = 5 * time.Second

// dnsRoute is the part of a DNS Service that says where its queries go.
type dnsRoute struct {
	Service      string               `json:"service"`
	Selector     map[string]string    `json:"selector"`
	Ports        []corev1.ServicePort `json:"ports"`
	Distribution *string              `json:"trafficDistribution,omitempty"`
}

func (r dnsRoute) applyTo(svc *corev1.Service) {
	svc.Spec.Selector, svc.Spec.Ports, svc.Spec.TrafficDistribution = maps.Clone(r.Selector), r.Ports, r.Distribution
}

// selectDNSPods points a Service at all pods with the label of the cluster's DNS.
func selectDNSPods(svc *corev1.Service) {
	if preflight.SelectsAgents(svc) {
		svc.Spec.Selector[model.DNSLabel], svc.Spec.TrafficDistribution = model.DNSLabelValue, nil
		for i, p := range svc.Spec.Ports {
			svc.Spec.Ports[i].TargetPort = intstr.FromInt32(p.Port)
		}
	} else if svc.Spec.Selector[preflight.NameLabel] != preflight.DNSName {
		return
	}
	delete(svc.Spec.Selector, preflight.NameLabel)
}

// selectOnlyMinato takes CoreDNS out of a Service.
func selectOnlyMinato(svc *corev1.Service) {
	svc.Spec.Selector[preflight.NameLabel] = preflight.DNSName
}

// setRoutes points the DNS Services at the pods, except those with a route to the agents.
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

// getServices returns the DNS Services as they are now.
func (d dnsMigration) getServices(ctx context.Context) (services []*corev1.Service, err error) {
	for _, s := range d.cluster.DNSServices() {
		if s, err = d.getService(ctx, s.Name); err != nil {
			return nil, err
		}
		services = append(services, s)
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

func isOwnSlice(s discoveryv1.EndpointSlice) bool {
	return s.Labels[discoveryv1.LabelManagedBy] == fieldManager
}

// endpointMatcher returns a test for endpoints: whether their pod has these labels.
func (d dnsMigration) endpointMatcher(ctx context.Context, podLabels labels.Set) (func(discoveryv1.Endpoint) bool, error) {
	pods, err := d.listPods(ctx, preflight.SystemNamespace, &metav1.LabelSelector{MatchLabels: podLabels}, "")
	return func(e discoveryv1.Endpoint) bool {
		return e.TargetRef != nil && slices.ContainsFunc(pods, func(p corev1.Pod) bool { return p.Name == e.TargetRef.Name })
	}, err
}

// awaitEndpoint waits until a Service has a pod with these labels as a ready endpoint.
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

// rerouteService changes the selector of a Service without losing an answer. The endpoints that leave stay for a while as
// terminating ones, in EndpointSlices of this package: proxies send them no new queries, but keep their flows.
func (d dnsMigration) rerouteService(ctx context.Context, name string, change func(*corev1.Service)) error {
	before, err := d.getService(ctx, name)
	if err != nil {
		return err
	}

	after := before.DeepCopy()
	change(after)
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

	return d.retry(ctx, "release the old endpoints of Service "+name, func() error {
		all, err := listEndpointSlices(ctx, d.env, preflight.SystemNamespace, name)
		if slices.ContainsFunc(all, isOwnSlice) {
			err = wake.Sleep(ctx, propagationDelay)
		}
		for _, slice := range all {
			if err == nil && isOwnSlice(slice) {
				err = ignoreNotFound(d.Client.DiscoveryV1().EndpointSlices(preflight.SystemNamespace).Delete(ctx, slice.Name,
					metav1.DeleteOptions{}))
			}
		}
		return err
	})
}

// preserveLeavingEndpoints copies the endpoints that a Service will no longer select.
func (d dnsMigration) preserveLeavingEndpoints(ctx context.Context, next *corev1.Service) error {
	stays, podsErr := d.endpointMatcher(ctx, next.Spec.Selector)
	endpointSlices, err := listEndpointSlices(ctx, d.env, preflight.SystemNamespace, next.Name)
	if err := errors.Join(podsErr, err); err != nil {
		return err
	}
	return copyLeavingEndpoints(ctx, d.env, next, slices.DeleteFunc(endpointSlices, isOwnSlice), stays)
}

// terminatingConditions are the conditions of an endpoint that gets new connections only if there is no ready one.
func terminatingConditions() discoveryv1.EndpointConditions {
	return discoveryv1.EndpointConditions{Ready: ptr.To(false), Serving: ptr.To(true), Terminating: ptr.To(true)}
}

// sliceMeta returns the metadata of an EndpointSlice that ends with its Service.
func sliceMeta(svc *corev1.Service, name, manager string) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Name:            name,
		Labels:          map[string]string{discoveryv1.LabelServiceName: svc.Name, discoveryv1.LabelManagedBy: manager},
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Service", Name: svc.Name, UID: svc.UID}},
	}
}

// copyLeavingEndpoints copies the endpoints that serve and do not stay into slices of this package, as terminating ones.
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
			ObjectMeta:  sliceMeta(svc, slice.Name+leavingSuffix, fieldManager),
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

const leavingSuffix = "-leaving"
