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

// slicer collects the endpoints of a Service in one slice for each IP family and list of ports.
type slicer struct {
	set    *Set
	svc    *corev1.Service
	labels labels.Set
	slices []*discoveryv1.EndpointSlice
}

// slicesOf returns the EndpointSlices that upstream's controllers write for a Service.
func (s *Set) slicesOf(svc *corev1.Service) (all []runtime.Object) {
	w := slicer{set: s, svc: svc}
	switch endpoints := s.byKey[key{"Endpoints", svc.Namespace, svc.Name}]; {
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
	case len(svc.Spec.Selector) > 0:
		w.addPods(s.selected(svc))
	case endpoints != nil && !endpoints.rejected:
		w.mirror(endpoints.typed.(*corev1.Endpoints))
	}
	for _, slice := range w.slices {
		all = append(all, slice)
	}
	return all
}

// slice returns the slice for a family and ports, and creates it if necessary.
func (w *slicer) slice(family corev1.IPFamily, ports []discoveryv1.EndpointPort) *discoveryv1.EndpointSlice {
	for _, s := range w.slices {
		if s.AddressType == discoveryv1.AddressType(family) && reflect.DeepEqual(s.Ports, ports) {
			return s
		}
	}

	k := key{kind: "EndpointSlice", namespace: w.svc.Namespace}
	for i := 1; k.name == "" || w.set.byKey[k] != nil; i++ {
		k.name = fmt.Sprint(w.svc.Name, "-slice", i)
	}

	w.set.byKey[k] = &object{key: k}
	s := &discoveryv1.EndpointSlice{
		AddressType: discoveryv1.AddressType(family),
		Ports:       ports,
		ObjectMeta: metav1.ObjectMeta{
			Namespace: k.namespace,
			Name:      k.name,
			Labels:    labels.Merge(w.labels, labels.Set{discoveryv1.LabelServiceName: w.svc.Name}),
		},
	}

	w.slices = append(w.slices, s)
	return s
}

func (w *slicer) addPods(pods []*pod) {
	w.labels = labels.Merge(w.svc.Labels, labels.Set{discoveryv1.LabelManagedBy: model.SelectorController})
	if w.svc.Spec.ClusterIP == corev1.ClusterIPNone {
		w.labels[corev1.IsHeadlessService] = ""
	}

	for _, family := range w.svc.Spec.IPFamilies {
		if len(pods) == 0 {
			w.slice(family, nil)
		}

		for _, p := range pods {
			p.served = true
			var ports []discoveryv1.EndpointPort
			for _, port := range w.svc.Spec.Ports {
				if number, ok := p.targetOf(port); ok {
					ports = append(ports, endpointPort(port.Name, number, port.Protocol, port.AppProtocol))
				}
			}

			e := discoveryv1.Endpoint{
				Addresses:  []string{ofFamily(family, p.Status.PodIPs[0].IP, p.Status.PodIPs[1].IP)},
				Conditions: discoveryv1.EndpointConditions{Ready: new(true), Serving: new(true), Terminating: new(false)},
				TargetRef:  &corev1.ObjectReference{Kind: "Pod", Namespace: p.Namespace, Name: p.Name},
				NodeName:   new(nodeName),
			}
			if p.Spec.Hostname != "" && p.Spec.Subdomain == w.svc.Name {
				e.Hostname = new(p.Spec.Hostname)
			}

			s := w.slice(family, ports)
			s.Endpoints = append(s.Endpoints, e)
		}
	}
}

func endpointPort(name string, number int32, protocol corev1.Protocol, app *string) discoveryv1.EndpointPort {
	return discoveryv1.EndpointPort{Name: &name, Port: &number, Protocol: &protocol, AppProtocol: app}
}

// ports returns the ports of the containers and the sidecars, which are init containers that keep running.
func (p *pod) ports() (all []corev1.ContainerPort) {
	for i, c := range slices.Concat(p.Spec.Containers, p.Spec.InitContainers) {
		if i < len(p.Spec.Containers) || ptr.Deref(c.RestartPolicy, "") == corev1.ContainerRestartPolicyAlways {
			all = append(all, c.Ports...)
		}
	}
	return all
}

// targetOf returns the number of a targetPort in the pod.
func (p *pod) targetOf(port corev1.ServicePort) (number int32, ok bool) {
	if port.TargetPort.Type == intstr.Int {
		return port.TargetPort.IntVal, true
	}
	for _, own := range p.ports() {
		if own.Name == port.TargetPort.StrVal && own.Protocol == port.Protocol {
			return own.ContainerPort, true
		}
	}
	return 0, false
}

func (w *slicer) mirror(endpoints *corev1.Endpoints) {
	// The API server writes the slice of its own Service, whose Endpoints have this label.
	if endpoints.Labels[discoveryv1.LabelSkipMirror] == "true" && w.svc.Namespace+"/"+w.svc.Name != "default/kubernetes" {
		return
	}

	w.labels = labels.Merge(endpoints.Labels, labels.Set{discoveryv1.LabelManagedBy: model.MirroringController})
	for _, subset := range endpoints.Subsets {
		var ports []discoveryv1.EndpointPort
		for _, p := range subset.Ports {
			ports = append(ports, endpointPort(p.Name, p.Port, p.Protocol, p.AppProtocol))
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
			s := w.slice(familyOf(a.IP), ports)
			s.Endpoints = append(s.Endpoints, e)
		}
	}
}
