// Package policies draws random NetworkPolicies for tests. The same seed gives the same policies.
package policies

import (
	"fmt"
	"math/rand/v2"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// Source draws policies that use every field of the API. They ask for these things:
//
//	labels of pods        app (a, b or c) and tier (front or back)
//	labels of namespaces  team (red or blue) and the name
//	ports                 53, 8080, 8081 and the NodePorts; the names web and data
type Source struct {
	*rand.Rand
	Namespaces []string
	Blocks     []networkingv1.IPBlock
}

// Pick returns one of the items.
func Pick[T comparable](r *rand.Rand, items ...T) T { return items[r.IntN(len(items))] }

// Policies returns policies whose names begin with a prefix.
func (s Source) Policies(prefix string, n int) (all []*networkingv1.NetworkPolicy) {
	for i := range n {
		p := &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint(prefix, "-", i),
			Namespace: Pick(s.Rand, s.Namespaces...)}}
		p.Spec.PodSelector = *s.pods()
		in, out := networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress
		p.Spec.PolicyTypes = [][]networkingv1.PolicyType{nil, {in}, {in}, {out}, {out}, {in, out}}[s.IntN(6)]
		for range s.IntN(4) {
			p.Spec.Ingress = append(p.Spec.Ingress, networkingv1.NetworkPolicyIngressRule{From: s.Peers(), Ports: s.ports()})
		}
		for range s.IntN(4) {
			p.Spec.Egress = append(p.Spec.Egress, networkingv1.NetworkPolicyEgressRule{To: s.Peers(), Ports: s.ports()})
		}
		all = append(all, p)
	}
	return all
}

// Peers returns the peers of one rule.
func (s Source) Peers() (all []networkingv1.NetworkPolicyPeer) {
	for range Pick(s.Rand, 0, 1, 1, 1, 2, 2, 3) {
		var p networkingv1.NetworkPolicyPeer
		switch s.IntN(5) {
		case 0:
			p.PodSelector = s.pods()
		case 1:
			p.NamespaceSelector = s.namespaces()
		case 2:
			p.PodSelector, p.NamespaceSelector = s.pods(), s.namespaces()
		default:
			p.IPBlock = &s.Blocks[s.IntN(len(s.Blocks))]
		}
		all = append(all, p)
	}
	return all
}

func (s Source) ports() (all []networkingv1.NetworkPolicyPort) {
	for range s.IntN(4) {
		p := networkingv1.NetworkPolicyPort{Protocol: Pick(s.Rand, nil, new(corev1.ProtocolTCP), new(corev1.ProtocolUDP),
			new(corev1.ProtocolUDP))}
		switch s.IntN(6) {
		case 0: // all ports of the protocol
		case 1, 2:
			p.Port = new(intstr.FromString(Pick(s.Rand, "web", "data")))
		case 3:
			ends := Pick(s.Rand, [2]int32{53, 8080}, [2]int32{8081, 9000}, [2]int32{8080, 8081}, [2]int32{30000, 32767})
			p.Port, p.EndPort = new(intstr.FromInt32(ends[0])), &ends[1]
		default:
			p.Port = new(intstr.FromInt(Pick(s.Rand, 53, 80, 8080, 8080, 8081)))
		}
		all = append(all, p)
	}
	return all
}

func (s Source) pods() *metav1.LabelSelector {
	if s.IntN(2) == 0 {
		return s.selector("app", "a", "b", "c")
	}
	selector := s.selector("tier", "front", "back")
	if s.IntN(4) == 0 {
		selector.MatchExpressions = append(selector.MatchExpressions, s.selector("app", "a", "b", "c").MatchExpressions...)
	}
	return selector
}

func (s Source) namespaces() *metav1.LabelSelector {
	if s.IntN(2) == 0 {
		return s.selector("team", "red", "blue")
	}
	return s.selector(corev1.LabelMetadataName, append([]string{metav1.NamespaceSystem}, s.Namespaces...)...)
}

func (s Source) selector(key string, values ...string) *metav1.LabelSelector {
	e := metav1.LabelSelectorRequirement{Key: key}
	switch s.IntN(8) {
	case 0, 1:
		return &metav1.LabelSelector{}
	case 2, 3, 4:
		return &metav1.LabelSelector{MatchLabels: map[string]string{key: Pick(s.Rand, values...)}}
	case 5:
		e.Operator = Pick(s.Rand, metav1.LabelSelectorOpExists, metav1.LabelSelectorOpDoesNotExist)
	default:
		e.Operator = Pick(s.Rand, metav1.LabelSelectorOpIn, metav1.LabelSelectorOpNotIn)
		e.Values = []string{Pick(s.Rand, values...), Pick(s.Rand, values...)}
	}
	return &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{e}}
}
