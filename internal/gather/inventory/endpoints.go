package inventory

//lint:file-ignore SA1019 many roles allow Endpoints, but not EndpointSlices

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// eachEndpointsAsSlice reads the legacy Endpoints of a namespace and yields them as EndpointSlices. Endpoints have only
// one IP family, no terminating pods, and at most 1,000 addresses.
func (a *accountReader) eachEndpointsAsSlice(ctx context.Context, q source.Query, yield func(source.Object)) error {
	return a.api.Each(ctx, source.EndpointsKind, q, func(o source.Object) {
		old := o.(*corev1.Endpoints)
		for i := range old.Subsets {
			yield(subsetToSlice(old, i))
		}
	})
}

func subsetToSlice(o *corev1.Endpoints, index int) *discoveryv1.EndpointSlice {
	subset := o.Subsets[index]
	s := &discoveryv1.EndpointSlice{
		AddressType: discoveryv1.AddressTypeIPv4,
		ObjectMeta: metav1.ObjectMeta{
			Namespace: o.Namespace,
			Name:      fmt.Sprintf("%s (subset %d of its Endpoints)", o.Name, index+1),
			Labels: map[string]string{
				discoveryv1.LabelServiceName: o.Name,
				discoveryv1.LabelManagedBy:   model.ManagedByEndpointsReader,
			},
		},
	}

	for _, p := range subset.Ports {
		s.Ports = append(s.Ports, discoveryv1.EndpointPort{Name: &p.Name, Port: &p.Port, Protocol: &p.Protocol})
	}

	for i, a := range slices.Concat(subset.Addresses, subset.NotReadyAddresses) {
		if strings.Contains(a.IP, ":") {
			s.AddressType = discoveryv1.AddressTypeIPv6
		}
		ready := i < len(subset.Addresses)
		s.Endpoints = append(s.Endpoints, discoveryv1.Endpoint{
			Addresses:  []string{a.IP},
			TargetRef:  a.TargetRef,
			NodeName:   a.NodeName,
			Hostname:   &a.Hostname,
			Conditions: discoveryv1.EndpointConditions{Ready: &ready, Serving: &ready},
		})
	}
	return s
}
