//go:build linux

package explain_test

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// evaluator reads NetworkPolicies from the API's own types, and uses no code of minato.
type evaluator struct {
	policies   []*networkingv1.NetworkPolicy
	pods       map[netip.Addr]*corev1.Pod
	namespaces map[string]map[string]string
}

func (e evaluator) passes(from netip.Addr, to netip.AddrPort, network string) bool {
	return from == to.Addr() || e.allows(networkingv1.PolicyTypeEgress, from, to, network) &&
		e.allows(networkingv1.PolicyTypeIngress, from, to, network)
}

// peerAt returns the pod at an address, or the one for which the manual says that DNS and the proxies stand.
func (e evaluator) peerAt(a netip.Addr) *corev1.Pod {
	system := func(key, value string) *corev1.Pod {
		return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Labels: map[string]string{key: value}},
			Spec: corev1.PodSpec{Containers: []corev1.Container{{}}}}
	}
	switch {
	case a == dnsAddr:
		return system("k8s-app", "kube-dns")
	case strings.HasPrefix(a.String(), "10.244.") && a.As4()[3] == 0:
		return system("app.kubernetes.io/name", "minato-ingress")
	}
	return e.pods[a]
}

func selects(s *metav1.LabelSelector, has map[string]string) bool {
	selector, err := metav1.LabelSelectorAsSelector(cmp.Or(s, &metav1.LabelSelector{}))
	return err == nil && selector.Matches(labels.Set(has))
}

func (e evaluator) allows(direction networkingv1.PolicyType, from netip.Addr, to netip.AddrPort, network string) bool {
	pod, peer, ingress := e.pods[from], to.Addr(), direction == networkingv1.PolicyTypeIngress
	if ingress {
		pod, peer = e.pods[to.Addr()], from
	}
	ownNode := ingress && strings.HasPrefix(from.String(), "172.30.") && nodeOf(from) == nodeOf(to.Addr())
	isolated := false
	for _, p := range e.policies {
		applies := slices.Contains(p.Spec.PolicyTypes, direction) ||
			len(p.Spec.PolicyTypes) == 0 && (ingress || len(p.Spec.Egress) > 0)
		if pod == nil || ownNode || !applies || p.Namespace != pod.Namespace || !selects(&p.Spec.PodSelector, pod.Labels) {
			continue
		}
		isolated = true
		rules := p.Spec.Egress
		if ingress {
			rules = nil
			for _, r := range p.Spec.Ingress {
				rules = append(rules, networkingv1.NetworkPolicyEgressRule{To: r.From, Ports: r.Ports})
			}
		}
		for _, r := range rules {
			if e.hasPeer(r.To, p.Namespace, peer) && e.hasPort(r.Ports, to, corev1.Protocol(strings.ToUpper(network))) {
				return true
			}
		}
	}
	return !isolated
}

func (e evaluator) hasPeer(peers []networkingv1.NetworkPolicyPeer, namespace string, a netip.Addr) bool {
	pod, within := e.peerAt(a), func(cidr string) bool { return netip.MustParsePrefix(cidr).Contains(a) }
	return len(peers) == 0 || slices.ContainsFunc(peers, func(p networkingv1.NetworkPolicyPeer) bool {
		if p.IPBlock != nil {
			return within(p.IPBlock.CIDR) && !slices.ContainsFunc(p.IPBlock.Except, within)
		}
		return pod != nil && selects(p.PodSelector, pod.Labels) &&
			(p.NamespaceSelector != nil || pod.Namespace == namespace) &&
			selects(p.NamespaceSelector, e.namespaces[pod.Namespace])
	})
}

func (e evaluator) hasPort(ports []networkingv1.NetworkPolicyPort, to netip.AddrPort, protocol corev1.Protocol) bool {
	number, server := int32(to.Port()), e.peerAt(to.Addr())
	return len(ports) == 0 || slices.ContainsFunc(ports, func(p networkingv1.NetworkPolicyPort) bool {
		switch {
		case *cmp.Or(p.Protocol, new(corev1.ProtocolTCP)) != protocol:
			return false
		case p.Port == nil:
			return true
		case p.Port.StrVal != "":
			return server != nil && slices.Contains(server.Spec.Containers[0].Ports,
				corev1.ContainerPort{Name: p.Port.StrVal, Protocol: protocol, ContainerPort: number})
		}
		return p.Port.IntVal <= number && number <= *cmp.Or(p.EndPort, &p.Port.IntVal)
	})
}
