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

// propagation is the time that the proxies of all nodes get to follow a change of endpoints.
const propagation = 5 * time.Second

// route is the part of a DNS Service that says where its queries go.
type route struct {
	Service      string               `json:"service"`
	Selector     map[string]string    `json:"selector"`
	Ports        []corev1.ServicePort `json:"ports"`
	Distribution *string              `json:"trafficDistribution,omitempty"`
}

func (r route) apply(s *corev1.Service) {
	s.Spec.Selector, s.Spec.Ports, s.Spec.TrafficDistribution = maps.Clone(r.Selector), r.Ports, r.Distribution
}

// toPods points a Service at all pods with the label of the cluster's DNS.
func toPods(s *corev1.Service) {
	if preflight.SelectsAgents(s) {
		s.Spec.Selector[model.DNSLabel], s.Spec.TrafficDistribution = model.DNSLabelValue, nil
		for i, p := range s.Spec.Ports {
			s.Spec.Ports[i].TargetPort = intstr.FromInt32(p.Port)
		}
	} else if s.Spec.Selector[preflight.NameLabel] != preflight.DNSName {
		return
	}
	delete(s.Spec.Selector, preflight.NameLabel)
}

// onlyMinato takes CoreDNS out of a Service.
func onlyMinato(s *corev1.Service) { s.Spec.Selector[preflight.NameLabel] = preflight.DNSName }

// route points the DNS Services at the pods, except those with a route to the agents.
func (d dns) route(ctx context.Context, agents []route) error {
	for _, s := range d.cluster.DNSServices() {
		change := toPods
		if i := slices.IndexFunc(agents, func(r route) bool { return r.Service == s.Name }); i >= 0 {
			change = agents[i].apply
		}
		if err := d.reroute(ctx, s.Name, change); err != nil {
			return err
		}
	}
	return wake.Sleep(ctx, propagation)
}

// services returns the DNS Services as they are now.
func (d dns) services(ctx context.Context) (all []*corev1.Service, err error) {
	for _, s := range d.cluster.DNSServices() {
		if s, err = d.service(ctx, s.Name); err != nil {
			return nil, err
		}
		all = append(all, s)
	}
	return all, nil
}

func (d dns) service(ctx context.Context, name string) (*corev1.Service, error) {
	return fetch(ctx, d.env, "read Service "+name, func() (*corev1.Service, error) {
		return d.Client.CoreV1().Services(preflight.SystemNamespace).Get(ctx, name, metav1.GetOptions{})
	})
}

func endpointSlices(ctx context.Context, env *env, namespace, service string) ([]discoveryv1.EndpointSlice, error) {
	list, err := env.Client.DiscoveryV1().EndpointSlices(namespace).List(ctx,
		metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + service})
	if err != nil {
		return nil, err
	}
	return list.Items, nil
}

func ownSlice(s discoveryv1.EndpointSlice) bool {
	return s.Labels[discoveryv1.LabelManagedBy] == ownName
}

// selected returns a test for endpoints: whether their pod has these labels.
func (d dns) selected(ctx context.Context, set labels.Set) (func(discoveryv1.Endpoint) bool, error) {
	pods, err := d.pods(ctx, preflight.SystemNamespace, &metav1.LabelSelector{MatchLabels: set}, "")
	return func(e discoveryv1.Endpoint) bool {
		return e.TargetRef != nil && slices.ContainsFunc(pods, func(p corev1.Pod) bool { return p.Name == e.TargetRef.Name })
	}, err
}

// awaitEndpoint waits until a Service has a pod with these labels as a ready endpoint.
func (d dns) awaitEndpoint(ctx context.Context, service string, set labels.Set) error {
	return d.retry(ctx, "wait for Service "+service, func() error {
		wanted, podsErr := d.selected(ctx, set)
		all, err := endpointSlices(ctx, d.env, preflight.SystemNamespace, service)
		for _, slice := range slices.DeleteFunc(all, ownSlice) {
			for _, e := range slice.Endpoints {
				if ptr.Deref(e.Conditions.Ready, true) && wanted(e) {
					return nil
				}
			}
		}
		return errors.Join(fmt.Errorf("no pod with the labels %s is a ready endpoint", set), podsErr, err)
	})
}

// reroute changes the selector of a Service without losing an answer. The endpoints that leave stay for a while as
// terminating ones, in EndpointSlices of this package: proxies send them no new queries, but keep their flows.
func (d dns) reroute(ctx context.Context, name string, change func(*corev1.Service)) error {
	before, err := d.service(ctx, name)
	if err != nil {
		return err
	}

	after := before.DeepCopy()
	change(after)
	if !reflect.DeepEqual(before.Spec, after.Spec) {
		d.say("dns: pointing Service %s at %s", name, labels.Set(after.Spec.Selector))
		keep := func() error { return d.keepLeaving(ctx, after) }
		if err := d.retry(ctx, "keep the endpoints of Service "+name, keep); err != nil {
			return err
		}
		if err := amend(ctx, d.env, d.Client.CoreV1().Services(preflight.SystemNamespace), name, change); err != nil {
			return err
		}
		if err := d.awaitEndpoint(ctx, name, after.Spec.Selector); err != nil {
			return err
		}
	}

	return d.retry(ctx, "release the old endpoints of Service "+name, func() error {
		all, err := endpointSlices(ctx, d.env, preflight.SystemNamespace, name)
		if slices.ContainsFunc(all, ownSlice) {
			err = wake.Sleep(ctx, propagation)
		}
		for _, slice := range all {
			if err == nil && ownSlice(slice) {
				err = absentIsFine(d.Client.DiscoveryV1().EndpointSlices(preflight.SystemNamespace).Delete(ctx, slice.Name,
					metav1.DeleteOptions{}))
			}
		}
		return err
	})
}

// keepLeaving copies the endpoints that a Service will no longer select.
func (d dns) keepLeaving(ctx context.Context, next *corev1.Service) error {
	stays, podsErr := d.selected(ctx, next.Spec.Selector)
	all, err := endpointSlices(ctx, d.env, preflight.SystemNamespace, next.Name)
	if err := errors.Join(podsErr, err); err != nil {
		return err
	}
	return copyLeaving(ctx, d.env, next, slices.DeleteFunc(all, ownSlice), stays)
}

// terminating are the conditions of an endpoint that gets new connections only if there is no ready one.
func terminating() discoveryv1.EndpointConditions {
	return discoveryv1.EndpointConditions{Ready: ptr.To(false), Serving: ptr.To(true), Terminating: ptr.To(true)}
}

// sliceOf returns the metadata of an EndpointSlice that ends with its Service.
func sliceOf(s *corev1.Service, name, manager string) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Name:            name,
		Labels:          map[string]string{discoveryv1.LabelServiceName: s.Name, discoveryv1.LabelManagedBy: manager},
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Service", Name: s.Name, UID: s.UID}},
	}
}

// copyLeaving copies the endpoints that serve and do not stay into slices of this package, as terminating ones.
func copyLeaving(ctx context.Context, env *env, s *corev1.Service, from []discoveryv1.EndpointSlice,
	stays func(discoveryv1.Endpoint) bool) error {
	for _, slice := range from {
		leaving := slices.DeleteFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool {
			return stays(e) || !ptr.Deref(e.Conditions.Serving, true)
		})
		if len(leaving) == 0 {
			continue
		}

		for i := range leaving {
			leaving[i].Conditions = terminating()
		}

		_, err := env.Client.DiscoveryV1().EndpointSlices(s.Namespace).Create(ctx, &discoveryv1.EndpointSlice{
			ObjectMeta:  sliceOf(s, slice.Name+leavingSuffix, ownName),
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
