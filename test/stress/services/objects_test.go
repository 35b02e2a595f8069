//go:build linux

package services

import (
	"fmt"
	"math/rand/v2"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/fakeapi"
)

const (
	nodeAddr    = "172.30.0.11"
	outsideAddr = "172.30.0.9"
	services    = 6
)

var (
	here  = []string{"10.244.1.2", "10.244.1.3", "10.244.1.4"} // pods of the node
	there = []string{"10.244.2.2", "10.244.2.3"}               // pods of another one
	// ranges contain one another and lie side by side, so that changes narrow, widen, split and join them.
	ranges = []string{"172.0.0.0/8", "172.30.0.0/16", "172.30.0.0/24", "172.30.0.8/29", "172.30.0.0/29", "172.31.0.0/16",
		"10.0.0.0/8", "10.244.0.0/16",
		"10.244.0.0/23", "10.244.1.0/24", "10.244.2.0/24", "0.0.0.0/1", "128.0.0.0/1", "192.0.2.0/24"}
	protocol = []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP}
)

// objects are what the API has, and the source of what is random.
type objects struct {
	*rand.Rand
	node     *corev1.Node
	far      *corev1.Node // has the pods in there
	services map[int]*corev1.Service
	slices   map[int]*discoveryv1.EndpointSlice
}

func newObjects(r *rand.Rand) *objects {
	return &objects{Rand: r, far: farNode(), services: map[int]*corev1.Service{},
		slices: map[int]*discoveryv1.EndpointSlice{},
		node: &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1",
			Labels: map[string]string{corev1.LabelTopologyZone: "a"}},
			Spec:   corev1.NodeSpec{PodCIDRs: []string{"10.244.1.0/24"}},
			Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeAddr}}}}}
}

// farNode is the node of the pods in there. Nothing runs on it.
func farNode() *corev1.Node {
	return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node2"},
		Spec:   corev1.NodeSpec{PodCIDRs: []string{"10.244.2.0/24"}},
		Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "172.30.0.12"}}}}
}

func (o *objects) bool() bool { return o.IntN(2) == 0 }

// policy names a traffic policy, seldom Local.
func policy[T ~string](o *objects) *T {
	p := T("Cluster")
	if o.IntN(3) == 0 {
		p = "Local"
	}
	return &p
}

// change changes something in the API, and says what.
func (o *objects) change(api *fakeapi.Server) string {
	i := o.IntN(services)
	switch o.IntN(10) {
	case 0:
		if s := o.services[i]; s != nil {
			delete(o.services, i)
			api.Delete(s)
			return "delete Service " + s.Name
		}
		fallthrough
	case 1, 2, 3:
		o.services[i] = o.service(i)
		api.Set(o.services[i].DeepCopy())
		return "set Service " + o.services[i].Name
	case 4:
		if s := o.slices[i]; s != nil {
			delete(o.slices, i)
			api.Delete(s)
			return "delete EndpointSlice " + s.Name
		}
		fallthrough
	default:
		o.slices[i] = o.slice(i)
		api.Set(o.slices[i].DeepCopy())
		return "set EndpointSlice " + o.slices[i].Name
	case 9:
		o.node.Labels[corev1.LabelTopologyZone] = []string{"a", "b"}[o.IntN(2)]
		api.Set(o.node.DeepCopy())
		return "zone " + o.node.Labels[corev1.LabelTopologyZone]
	}
}

func (o *objects) service(i int) *corev1.Service {
	ip := fmt.Sprintf("10.96.0.%d", i+1)
	s := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("s", i)},
		Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeClusterIP, ClusterIP: ip, ClusterIPs: []string{ip},
			InternalTrafficPolicy: policy[corev1.ServiceInternalTrafficPolicy](o)}}
	for k, p := range protocol {
		s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Name: string(p), Protocol: p, Port: int32(80 + k)})
	}
	if o.IntN(3) > 0 {
		s.Spec.Type = corev1.ServiceTypeLoadBalancer
		s.Spec.ExternalTrafficPolicy = *policy[corev1.ServiceExternalTrafficPolicy](o)
		for k := range s.Spec.Ports {
			s.Spec.Ports[k].NodePort = int32(30000 + 10*i + k)
		}
		s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: fmt.Sprintf("172.30.0.%d", 200+i)}}
		for _, i := range o.Perm(len(ranges))[:o.IntN(4)] {
			s.Spec.LoadBalancerSourceRanges = append(s.Spec.LoadBalancerSourceRanges, ranges[i])
		}
	}
	if o.bool() {
		s.Spec.ExternalIPs = []string{fmt.Sprintf("192.0.2.%d", 100+o.IntN(services))} // others may want it too
	}
	if o.IntN(3) == 0 {
		s.Spec.SessionAffinity = corev1.ServiceAffinityClientIP
	}
	return s
}

func (o *objects) slice(i int) *discoveryv1.EndpointSlice {
	s := &discoveryv1.EndpointSlice{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("s", i),
		Labels: map[string]string{discoveryv1.LabelServiceName: fmt.Sprint("s", i)}},
		AddressType: discoveryv1.AddressTypeIPv4}
	for _, p := range protocol {
		name, port := string(p), int32(8080)
		s.Ports = append(s.Ports, discoveryv1.EndpointPort{Name: &name, Port: &port, Protocol: &p})
	}
	hints := o.IntN(4) == 0
	add := func(addr, node string) {
		if o.IntN(3) == 0 {
			return
		}
		ready, serving, terminating := o.IntN(4) > 0, true, false
		if !ready {
			serving, terminating = o.bool(), o.bool()
		}
		e := discoveryv1.Endpoint{Addresses: []string{addr}, NodeName: &node,
			Conditions: discoveryv1.EndpointConditions{Ready: &ready, Serving: &serving, Terminating: &terminating}}
		if hints {
			e.Hints = &discoveryv1.EndpointHints{ForZones: []discoveryv1.ForZone{{Name: []string{"a", "b"}[o.IntN(2)]}}}
		}
		s.Endpoints = append(s.Endpoints, e)
	}
	for _, a := range here {
		add(a, "node1")
	}
	for _, a := range there {
		add(a, "node2")
	}
	return s
}

// snapshot is what the node is to come to.
func (o *objects) snapshot() *model.Snapshot {
	b := source.NewBuilder()
	b.Update(func(batch *source.Batch) {
		var all []*source.ServiceObject
		for _, s := range o.services {
			all = append(all, source.ConvertService(s.DeepCopy()))
		}
		var slices []*source.SliceObject
		for _, s := range o.slices {
			if so, ok := source.ConvertEndpointSlice(s.DeepCopy()); ok {
				slices = append(slices, so)
			}
		}
		batch.Services.Replace(all)
		batch.EndpointSlices.Replace(slices)
		batch.Nodes.Replace([]*model.Node{source.ConvertNode(o.node.DeepCopy()), source.ConvertNode(o.far.DeepCopy())})
		batch.Namespaces.Replace([]source.Namespace{{Name: "default"}})
	})
	s := b.Current()
	return s.ForNode(s.NodeByName("node1"))
}
