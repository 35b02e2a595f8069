//go:build linux

package compare

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/fakeapi"
)

// large is a cluster of simulated Nodes, each with an agent. Node 0 is the one on which the peers run.
type large struct {
	*fakeapi.Server
	nodes int
}

const (
	balancers      = 100
	agentsPerSlice = 100 // as the EndpointSlice controller fills them
)

// largeSize has the Services of a large cluster. The first ones are load balancers.
var largeSize = size{1000, 10}

func newLarge(nodes int) large {
	c := large{largeSize.api(), nodes}
	c.Selectors = true
	for i := 1; i < nodes; i++ {
		c.Set(simulatedNode(i))
	}
	own := simulatedNode(0)
	own.Spec.PodCIDR, own.Spec.PodCIDRs, own.Status.Addresses[0].Address = podRange, []string{podRange}, nodeAddr
	c.Set(own, &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
		Data: map[string]string{"config": "address-pools: [{name: all, protocol: layer2, addresses: [172.30.1.0/24]}]"}})
	for i := range balancers {
		s := service(i)
		s.Spec.Type = corev1.ServiceTypeLoadBalancer
		s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{
			{IP: balancerAddr(i).String(), IPMode: new(corev1.LoadBalancerIPModeVIP)}}
		c.Set(s)
	}
	for first := 0; first < nodes; first += agentsPerSlice {
		c.Set(c.agents(first, true))
	}
	return c
}

// addAgentService makes the slices of the agents count. Until then, every agent stands for election.
func (c large) addAgentService() {
	c.Set(&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "minato-agent"},
		Spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone}})
}

// agents is the EndpointSlice with the agent of a node. All others in it are ready.
func (c large) agents(node int, ready bool) *discoveryv1.EndpointSlice {
	first := node - node%agentsPerSlice
	o := &discoveryv1.EndpointSlice{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system",
		Name: fmt.Sprint("minato-agent-", first), Labels: map[string]string{discoveryv1.LabelServiceName: "minato-agent",
			discoveryv1.LabelManagedBy: "endpointslice-controller.k8s.io", corev1.IsHeadlessService: ""}},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Name: new("metrics"), Port: new(int32(10249))}}}
	for i := first; i < min(first+agentsPerSlice, c.nodes); i++ {
		serves := new(ready || i != node)
		o.Endpoints = append(o.Endpoints, discoveryv1.Endpoint{Addresses: []string{simulatedAddr(i)},
			NodeName: new(simulatedName(i)), Conditions: discoveryv1.EndpointConditions{Ready: serves, Serving: serves},
			TargetRef: &corev1.ObjectReference{Kind: "Pod", Namespace: "kube-system", Name: fmt.Sprint("minato-agent-", i)}})
	}
	return o
}

// announcers returns the node that announces each load balancer address while all nodes can, without the peers' own.
func (c large) announcers() (all []int) {
	for b := range balancers {
		best, lowest := 0, sha256.Sum256([]byte(nodeName+"#"+balancerAddr(b).String()))
		for i := 1; i < c.nodes; i++ {
			sum := sha256.Sum256([]byte(simulatedName(i) + "#" + balancerAddr(b).String()))
			if bytes.Compare(sum[:], lowest[:]) < 0 {
				best, lowest = i, sum
			}
		}
		if best != 0 && !slices.Contains(all, best) {
			all = append(all, best)
		}
	}
	return all
}

func balancerAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{172, 30, 1, byte(1 + i)}) }
func simulatedAddr(i int) string    { return fmt.Sprintf("172.31.%d.%d", i>>8, i&255) }

func simulatedName(i int) string {
	if i == 0 {
		return nodeName
	}
	return fmt.Sprintf("worker-%05d.cluster.example", i)
}

// simulatedNode has about as much in it as a kubelet reports.
func simulatedNode(i int) *corev1.Node {
	name, pods := simulatedName(i), fmt.Sprintf("100.%d.%d.0/24", 64+i>>8, i&255)
	n := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelHostname: name,
		corev1.LabelOSStable: "linux", corev1.LabelArchStable: "amd64", corev1.LabelInstanceTypeStable: "large",
		corev1.LabelTopologyRegion: "east", corev1.LabelTopologyZone: fmt.Sprint("east-", i%3),
		"beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": "amd64"}},
		Spec:   corev1.NodeSpec{PodCIDR: pods, PodCIDRs: []string{pods}},
		Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: simulatedAddr(i)}}}}
	n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue,
		LastHeartbeatTime: metav1.Now(), Reason: "KubeletReady"}}
	for _, c := range []corev1.NodeConditionType{"MemoryPressure", "DiskPressure", "PIDPressure"} {
		n.Status.Conditions = append(n.Status.Conditions,
			corev1.NodeCondition{Type: c, Status: corev1.ConditionFalse, LastHeartbeatTime: metav1.Now()})
	}
	n.Status.Images = images
	return n
}

var images = slices.Repeat([]corev1.ContainerImage{{SizeBytes: 1 << 26,
	Names: []string{"registry.example/team/app@sha256:" + strings.Repeat("0", 64), "registry.example/team/app:1.0"}}}, 25)
