package source

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// scaleDownTaint is the taint that the cluster autoscaler puts on a node before deleting it.
const scaleDownTaint = "ToBeDeletedByClusterAutoscaler"

// ConvertNode converts a Node from the API. It has no side effects.
func ConvertNode(node *corev1.Node) *model.Node {
	out := &model.Node{Name: node.Name, Zone: node.Labels[corev1.LabelTopologyZone], Labels: node.Labels}
	_, out.ExcludedFromLoadBalancers = node.Labels[corev1.LabelNodeExcludeBalancers]

	isScaleDown := func(t corev1.Taint) bool { return t.Key == scaleDownTaint }
	out.Terminating = node.DeletionTimestamp != nil || slices.ContainsFunc(node.Spec.Taints, isScaleDown)

	out.Addrs, out.ExternalAddrs = parseNodeAddrs(node.Status.Addresses)

	cidrs := node.Spec.PodCIDRs
	if len(cidrs) == 0 && node.Spec.PodCIDR != "" {
		cidrs = []string{node.Spec.PodCIDR}
	}
	for _, cidr := range cidrs {
		if prefix, _, ok := parsePrefix(cidr); ok {
			out.PodCIDRs = append(out.PodCIDRs, prefix)
		}
	}

	for _, condition := range node.Status.Conditions {
		switch condition.Type {
		case corev1.NodeReady:
			out.Ready = condition.Status == corev1.ConditionTrue
			out.ReadyUnknown = condition.Status == corev1.ConditionUnknown
		case corev1.NodeNetworkUnavailable:
			out.NetworkUnavailable = condition.Status == corev1.ConditionTrue
		}
	}
	return out
}

// ConvertNodeOrFallback is like ConvertNode, but returns the fallback for a Node whose conversion panics. It is for
// Nodes that do not reach the Builder through an Input.
func ConvertNodeOrFallback(node *corev1.Node) *model.Node {
	conversion := Convert(node, func(n *corev1.Node) (*model.Node, bool) { return ConvertNode(n), true })
	if conversion.failure == nil {
		return conversion.value
	}
	fallback, _, _ := conversionFallback[*model.Node](node, nil, false)
	return fallback
}

// ReplaceNodes replaces all Nodes with those from the controller's node list.
func (b *Batch) ReplaceNodes(nodes []*model.Node) {
	delete(b.quarantined, &b.Nodes) // the controller reports the Nodes that it has quarantined
	b.Nodes.Replace(nodes)
}

// parseNodeAddrs returns the InternalIPs of a Node as primary, and its ExternalIPs as external, without duplicates. If
// the Node has no InternalIP, its ExternalIPs are returned as primary instead.
func parseNodeAddrs(addresses []corev1.NodeAddress) (primary, external []netip.Addr) {
	for _, addrType := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
		dst := &primary
		if len(primary) > 0 {
			dst = &external
		}

		for _, entry := range addresses {
			addr, ok := parseAddr(entry.Address)
			if !ok || entry.Type != addrType {
				continue
			}
			if !slices.Contains(primary, addr) && !slices.Contains(external, addr) {
				*dst = append(*dst, addr)
			}
		}
	}
	return primary, external
}

// Namespace holds the name of a namespace, and the labels by which IPAddressPools select it.
type Namespace struct {
	Name   string
	Labels map[string]string
}

// ConvertNamespace converts a Namespace from the API. It is pure.
func ConvertNamespace(ns *corev1.Namespace) Namespace {
	return Namespace{Name: ns.Name, Labels: ns.Labels}
}
