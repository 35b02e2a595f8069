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
	"k8s.io/utils/ptr"

	"minato/internal/model"
	"minato/internal/source"
)

// ConvertNetworkPolicy converts a NetworkPolicy. It applies the API's defaults, so the object may come straight from a
// manifest. If it returns an error, the result still contains everything that could be converted.
func ConvertNetworkPolicy(policy *networkingv1.NetworkPolicy) (model.NetworkPolicy, error) {
	var c policyConverter
	types := policy.Spec.PolicyTypes
	useDefaultTypes := len(types) == 0
	out := model.NetworkPolicy{
		Namespace: policy.Namespace,
		Name:      policy.Name,
		Pods:      c.convertSelector(&policy.Spec.PodSelector),
		Ingress:   slices.Contains(types, networkingv1.PolicyTypeIngress) || useDefaultTypes,
		Egress:    slices.Contains(types, networkingv1.PolicyTypeEgress) || (useDefaultTypes && len(policy.Spec.Egress) > 0),
	}

	for _, t := range types {
		if t != networkingv1.PolicyTypeIngress && t != networkingv1.PolicyTypeEgress {
			c.recordError(fmt.Errorf("policyTypes has %q, which is neither Ingress nor Egress", t))
		}
	}

	for _, rule := range policy.Spec.Ingress {
		out.IngressRules = append(out.IngressRules, c.convertRule(rule.From, rule.Ports))
	}
	for _, rule := range policy.Spec.Egress {
		out.EgressRules = append(out.EgressRules, c.convertRule(rule.To, rule.Ports))
	}

	if c.err != nil {
		return out, fmt.Errorf("read NetworkPolicy %s/%s: %w", policy.Namespace, policy.Name, c.err)
	}
	return out, nil
}

// ConvertSelector converts a label selector, which may be nil.
func ConvertSelector(selector *metav1.LabelSelector) (model.Selector, error) {
	var c policyConverter
	out := c.convertSelector(selector)
	return out, c.err
}

// policyConverter converts the parts of a NetworkPolicy. It continues after errors, and remembers the first one.
type policyConverter struct{ err error }

// recordError remembers err if it is the first error. err may be nil.
func (c *policyConverter) recordError(err error) { c.err = cmp.Or(c.err, err) }

func (c *policyConverter) convertRule(
	peers []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort,
) model.PolicyRule {
	var rule model.PolicyRule
	for _, p := range peers {
		rule.Peers = append(rule.Peers, c.convertPeer(p))
	}
	for _, p := range ports {
		rule.Ports = append(rule.Ports, c.convertPort(p))
	}
	return rule
}

func (c *policyConverter) convertPeer(peer networkingv1.NetworkPolicyPeer) model.PolicyPeer {
	hasIPBlock := peer.IPBlock != nil
	hasSelector := peer.PodSelector != nil || peer.NamespaceSelector != nil
	if hasIPBlock == hasSelector {
		c.recordError(errors.New("a peer needs either an ipBlock or selectors"))
	}

	out := model.PolicyPeer{Pods: c.convertSelector(peer.PodSelector)}
	if peer.NamespaceSelector != nil {
		out.Namespaces = new(c.convertSelector(peer.NamespaceSelector))
	}

	if peer.IPBlock != nil {
		out.CIDR = c.parseCIDR(peer.IPBlock.CIDR)
		for _, except := range peer.IPBlock.Except {
			out.Except = append(out.Except, c.parseCIDR(except))
		}
	}
	return out
}

// parseCIDR parses the CIDR of an ipBlock. It accepts leading zeros and host bits, because older API servers stored
// such values.
func (c *policyConverter) parseCIDR(cidr string) netip.Prefix {
	_, block, err := netutils.ParseCIDRSloppy(cidr)
	if err != nil {
		c.recordError(err)
		return netip.Prefix{}
	}

	p, err := netip.ParsePrefix(block.String())
	c.recordError(err)
	return p
}

// convertPort converts a port of a rule: a number, a range or a name. An entry without a port covers all ports.
func (c *policyConverter) convertPort(port networkingv1.NetworkPolicyPort) model.PolicyPort {
	name := ptr.Deref(port.Protocol, corev1.ProtocolTCP)
	protocol, ok := source.ParseProtocol(name)
	if !ok {
		c.recordError(fmt.Errorf("protocol %q is not TCP, UDP or SCTP", name))
	}

	first, last := int32(1), int32(math.MaxUint16)
	switch {
	case port.Port != nil && port.Port.Type == intstr.Int:
		first = port.Port.IntVal
		last = ptr.Deref(port.EndPort, first)
	case port.EndPort != nil:
		c.recordError(errors.New("endPort needs a port that is a number"))
	case port.Port != nil:
		return model.PolicyPort{Protocol: protocol, Name: port.Port.StrVal}
	}

	if first < 1 || last < first || last > math.MaxUint16 {
		c.recordError(fmt.Errorf("%d-%d is not a range of ports", first, last))
	}
	return model.PolicyPort{Protocol: protocol, First: uint16(first), Last: uint16(last)}
}

func (c *policyConverter) convertSelector(selector *metav1.LabelSelector) (out model.Selector) {
	if selector == nil {
		return nil
	}

	_, err := metav1.LabelSelectorAsSelector(selector) // only for validation
	c.recordError(err)

	for _, key := range slices.Sorted(maps.Keys(selector.MatchLabels)) {
		out = append(out, model.Requirement{Key: key, Values: []string{selector.MatchLabels[key]}})
	}

	for _, expr := range selector.MatchExpressions {
		out = append(out, model.Requirement{
			Key:    expr.Key,
			Values: expr.Values,
			Not:    expr.Operator == metav1.LabelSelectorOpNotIn || expr.Operator == metav1.LabelSelectorOpDoesNotExist,
		})
	}
	return out
}
