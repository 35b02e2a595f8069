package kube

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	netutils "k8s.io/utils/net"

	"minato/internal/model"
	"minato/internal/source"
)

// ConvertNetworkPolicy converts a NetworkPolicy. It adds the API's defaults, so the object may come from a manifest.
// After an error, the result is as much as could be read.
func ConvertNetworkPolicy(o *networkingv1.NetworkPolicy) (model.NetworkPolicy, error) {
	var r policyReader
	types := o.Spec.PolicyTypes
	p := model.NetworkPolicy{
		Namespace: o.Namespace,
		Name:      o.Name,
		Pods:      r.selector(&o.Spec.PodSelector),
		Ingress:   slices.Contains(types, networkingv1.PolicyTypeIngress) || len(types) == 0,
		Egress:    slices.Contains(types, networkingv1.PolicyTypeEgress) || (len(types) == 0 && len(o.Spec.Egress) > 0),
	}

	for _, t := range types {
		if t != networkingv1.PolicyTypeIngress && t != networkingv1.PolicyTypeEgress {
			r.fail(fmt.Errorf("policyTypes has %q, which is neither Ingress nor Egress", t))
		}
	}

	for _, rule := range o.Spec.Ingress {
		p.IngressRules = append(p.IngressRules, r.rule(rule.From, rule.Ports))
	}

	for _, rule := range o.Spec.Egress {
		p.EgressRules = append(p.EgressRules, r.rule(rule.To, rule.Ports))
	}

	if r.err != nil {
		return p, fmt.Errorf("read NetworkPolicy %s/%s: %w", o.Namespace, o.Name, r.err)
	}
	return p, nil
}

// ConvertSelector converts a label selector, which may be nil.
func ConvertSelector(o *metav1.LabelSelector) (model.Selector, error) {
	var r policyReader
	s := r.selector(o)
	return s, r.err
}

// policyReader converts the parts of a NetworkPolicy, and keeps the first error.
type policyReader struct{ err error }

func (r *policyReader) fail(err error) { r.err = cmp.Or(r.err, err) }

func (r *policyReader) rule(peers []networkingv1.NetworkPolicyPeer,
	ports []networkingv1.NetworkPolicyPort) (rule model.PolicyRule) {
	for _, p := range peers {
		rule.Peers = append(rule.Peers, r.peer(p))
	}
	for _, p := range ports {
		rule.Ports = append(rule.Ports, r.port(p))
	}
	return rule
}

func (r *policyReader) peer(o networkingv1.NetworkPolicyPeer) model.PolicyPeer {
	if (o.IPBlock == nil) == (o.PodSelector == nil && o.NamespaceSelector == nil) {
		r.fail(errors.New("a peer needs either an ipBlock or selectors"))
	}

	p := model.PolicyPeer{Pods: r.selector(o.PodSelector)}
	if o.NamespaceSelector != nil {
		p.Namespaces = new(r.selector(o.NamespaceSelector))
	}

	if o.IPBlock != nil {
		p.CIDR = r.prefix(o.IPBlock.CIDR)
		for _, except := range o.IPBlock.Except {
			p.Except = append(p.Except, r.prefix(except))
		}
	}
	return p
}

// prefix accepts leading zeros and host bits, because older versions of the API have stored them.
func (r *policyReader) prefix(cidr string) netip.Prefix {
	_, block, err := netutils.ParseCIDRSloppy(cidr)
	if err != nil {
		r.fail(err)
		return netip.Prefix{}
	}
	p, err := netip.ParsePrefix(block.String())
	r.fail(err)
	return p
}

func (r *policyReader) port(o networkingv1.NetworkPolicyPort) model.PolicyPort {
	name := *cmp.Or(o.Protocol, new(corev1.ProtocolTCP))
	protocol, ok := source.ParseProtocol(name)
	if !ok {
		r.fail(fmt.Errorf("protocol %q is not TCP, UDP or SCTP", name))
	}

	first, last := int32(1), int32(math.MaxUint16)
	switch {
	case o.Port != nil && o.Port.Type == intstr.Int:
		first = o.Port.IntVal
		last = *cmp.Or(o.EndPort, &o.Port.IntVal)
	case o.EndPort != nil:
		r.fail(errors.New("endPort needs a port that is a number"))
	case o.Port != nil:
		return model.PolicyPort{Protocol: protocol, Name: o.Port.StrVal}
	}

	if first < 1 || last < first || last > math.MaxUint16 {
		r.fail(fmt.Errorf("%d-%d is not a range of ports", first, last))
	}
	return model.PolicyPort{Protocol: protocol, First: uint16(first), Last: uint16(last)}
}

func (r *policyReader) selector(o *metav1.LabelSelector) (s model.Selector) {
	if o == nil {
		return nil
	}

	_, err := metav1.LabelSelectorAsSelector(o)
	r.fail(err)
	for _, key := range slices.Sorted(maps.Keys(o.MatchLabels)) {
		s = append(s, model.Requirement{Key: key, Values: []string{o.MatchLabels[key]}})
	}

	for _, e := range o.MatchExpressions {
		s = append(s, model.Requirement{
			Key:    e.Key,
			Values: e.Values,
			Not:    e.Operator == metav1.LabelSelectorOpNotIn || e.Operator == metav1.LabelSelectorOpDoesNotExist,
		})
	}
	return s
}
