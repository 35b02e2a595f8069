package source

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// scaleDownTaint is the taint that the cluster autoscaler puts on a node before deleting it.
const scaleDownTaint = "ToBeDeletedByClusterAutoscaler"

// ConvertNode converts an API object. It is pure. Addrs has the internal addresses or, if there are none, the external
// ones. Netns stays empty, because the API does not know it.
func ConvertNode(node *corev1.Node) *model.Node {
	out := &model.Node{Name: node.Name, Zone: node.Labels[corev1.LabelTopologyZone], Labels: node.Labels}
	_, out.NoLoadBalancers = node.Labels[corev1.LabelNodeExcludeBalancers]
	out.Leaving = node.DeletionTimestamp != nil ||
		slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == scaleDownTaint })
	for _, t := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
		into := &out.Addrs
		if len(out.Addrs) > 0 {
			into = &out.External
		}
		for _, a := range node.Status.Addresses {
			addr, ok := parseAddr(a.Address)
			if ok && a.Type == t && !slices.Contains(out.Addrs, addr) && !slices.Contains(out.External, addr) {
				*into = append(*into, addr)
			}
		}
	}

	cidrs := node.Spec.PodCIDRs
	if len(cidrs) == 0 && node.Spec.PodCIDR != "" {
		cidrs = []string{node.Spec.PodCIDR}
	}

	for _, c := range cidrs {
		if p, _, ok := parsePrefix(c); ok {
			out.PodCIDRs = append(out.PodCIDRs, p)
		}
	}

	for _, c := range node.Status.Conditions {
		switch c.Type {
		case corev1.NodeReady:
			out.Ready = c.Status == corev1.ConditionTrue
			out.Unknown = c.Status == corev1.ConditionUnknown
		case corev1.NodeNetworkUnavailable:
			out.NoNetwork = c.Status == corev1.ConditionTrue
		}
	}
	return out
}

// Namespace is a namespace, with the labels by which IPAddressPools select it.
type Namespace struct {
	Name   string
	Labels map[string]string
}

// ConvertNamespace converts an API object. It is pure.
func ConvertNamespace(o *corev1.Namespace) Namespace { return Namespace{o.Name, o.Labels} }
