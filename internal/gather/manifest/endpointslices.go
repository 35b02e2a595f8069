package manifest

//lint:file-ignore SA1019 manifests still have Endpoints

import (
	"fmt"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

// sliceBuilder groups the endpoints of a Service into one EndpointSlice per IP family and port list.
type sliceBuilder struct {
	set    *Set
	svc    *corev1.Service
	labels labels.Set
	slices []*discoveryv1.EndpointSlice
}

// buildEndpointSlices returns the EndpointSlices that the Kubernetes controllers would create for a Service.
func (s *Set) buildEndpointSlices(svc *corev1.Service) (objects []runtime.Object) {
	builder := sliceBuilder{set: s, svc: svc}
	endpoints := s.byKey[objectKey{"Endpoints", svc.Namespace, svc.Name}]
	switch {
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
	case len(svc.Spec.Selector) > 0:
		builder.addPods(s.selectedPods(svc))
	case endpoints != nil && !endpoints.rejected:
		builder.mirrorEndpoints(endpoints.typed.(*corev1.Endpoints))
	}

	for _, slice := range builder.slices {
		objects = append(objects, slice)
	}
	return objects
}

func (b *sliceBuilder) ensureSlice(
	family corev1.IPFamily, ports []discoveryv1.EndpointPort,
) *discoveryv1.EndpointSlice {
	for _, s := range b.slices {
		if s.AddressType == discoveryv1.AddressType(family) && reflect.DeepEqual(s.Ports, ports) {
			return s
		}
	}

	k := objectKey{kind: "EndpointSlice", namespace: b.svc.Namespace}
	for i := 1; k.name == "" || b.set.byKey[k] != nil; i++ {
		k.name = fmt.Sprint(b.svc.Name, "-slice", i)
	}

	b.set.byKey[k] = &object{objectKey: k}
	s := &discoveryv1.EndpointSlice{
		AddressType: discoveryv1.AddressType(family),
		Ports:       ports,
		ObjectMeta: metav1.ObjectMeta{
			Namespace: k.namespace,
			Name:      k.name,
			Labels:    labels.Merge(b.labels, labels.Set{discoveryv1.LabelServiceName: b.svc.Name}),
		},
	}

	b.slices = append(b.slices, s)
	return s
}

// addPods adds an endpoint for each selected pod, as the EndpointSlice controller does.
func (b *sliceBuilder) addPods(pods []*pod) {
	b.labels = labels.Merge(b.svc.Labels, labels.Set{discoveryv1.LabelManagedBy: model.SelectorController})
	if b.svc.Spec.ClusterIP == corev1.ClusterIPNone {
		b.labels[corev1.IsHeadlessService] = ""
	}

	for _, family := range b.svc.Spec.IPFamilies {
		if len(pods) == 0 {
			b.ensureSlice(family, nil) // the controller creates an empty slice too
		}

		for _, p := range pods {
			p.hasService = true
			var ports []discoveryv1.EndpointPort
			for _, port := range b.svc.Spec.Ports {
				if number, ok := p.resolveTargetPort(port); ok {
					ports = append(ports, newEndpointPort(port.Name, number, port.Protocol, port.AppProtocol))
				}
			}

			e := discoveryv1.Endpoint{
				Addresses:  []string{ipv4OrIPv6(family, p.Status.PodIPs[0].IP, p.Status.PodIPs[1].IP)},
				Conditions: discoveryv1.EndpointConditions{Ready: new(true), Serving: new(true), Terminating: new(false)},
				TargetRef:  &corev1.ObjectReference{Kind: "Pod", Namespace: p.Namespace, Name: p.Name},
				NodeName:   new(nodeName),
			}
			if p.Spec.Hostname != "" && p.Spec.Subdomain == b.svc.Name {
				e.Hostname = new(p.Spec.Hostname)
			}

			s := b.ensureSlice(family, ports)
			s.Endpoints = append(s.Endpoints, e)
		}
	}
}

func newEndpointPort(name string, number int32, protocol corev1.Protocol, app *string) discoveryv1.EndpointPort {
	return discoveryv1.EndpointPort{Name: &name, Port: &number, Protocol: &protocol, AppProtocol: app}
}

// containerPorts returns the ports of the containers and the sidecars, which are init containers that keep running.
func (p *pod) containerPorts() (ports []corev1.ContainerPort) {
	for i, c := range slices.Concat(p.Spec.Containers, p.Spec.InitContainers) {
		if i < len(p.Spec.Containers) || ptr.Deref(c.RestartPolicy, "") == corev1.ContainerRestartPolicyAlways {
			ports = append(ports, c.Ports...)
		}
	}
	return ports
}

// resolveTargetPort returns the port number that a Service port targets in this pod. ok is false if the pod has no
// container port with the target's name and protocol.
func (p *pod) resolveTargetPort(port corev1.ServicePort) (number int32, ok bool) {
	if port.TargetPort.Type == intstr.Int {
		return port.TargetPort.IntVal, true
	}
	for _, declared := range p.containerPorts() {
		if declared.Name == port.TargetPort.StrVal && declared.Protocol == port.Protocol {
			return declared.ContainerPort, true
		}
	}
	return 0, false
}

// mirrorEndpoints converts an Endpoints object to slices, as the EndpointSlice mirroring controller does.
func (b *sliceBuilder) mirrorEndpoints(endpoints *corev1.Endpoints) {
	// The Endpoints of default/kubernetes have the skip-mirror label too, but the API server writes their slice itself.
	if endpoints.Labels[discoveryv1.LabelSkipMirror] == "true" && b.svc.Namespace+"/"+b.svc.Name != "default/kubernetes" {
		return
	}

	b.labels = labels.Merge(endpoints.Labels, labels.Set{discoveryv1.LabelManagedBy: model.MirroringController})
	for _, subset := range endpoints.Subsets {
		var ports []discoveryv1.EndpointPort
		for _, p := range subset.Ports {
			ports = append(ports, newEndpointPort(p.Name, p.Port, p.Protocol, p.AppProtocol))
		}

		for i, a := range slices.Concat(subset.Addresses, subset.NotReadyAddresses) {
			e := discoveryv1.Endpoint{
				Addresses:  []string{a.IP},
				TargetRef:  a.TargetRef,
				NodeName:   a.NodeName,
				Conditions: discoveryv1.EndpointConditions{Ready: new(i < len(subset.Addresses))},
			}
			if a.Hostname != "" {
				e.Hostname = &a.Hostname
			}
			s := b.ensureSlice(familyOf(a.IP), ports)
			s.Endpoints = append(s.Endpoints, e)
		}
	}
}
