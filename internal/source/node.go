package source

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// beingScaledDown is the taint that the cluster autoscaler puts on a node before deleting it.
const beingScaledDown = "ToBeDeletedByClusterAutoscaler"

// ConvertNode converts an API object. It is pure. Addrs has the internal addresses or, if there are none, the external
// ones. Netns stays empty, because the API does not know it.
func ConvertNode(o *corev1.Node) *model.Node {
	n := &model.Node{Name: o.Name, Zone: o.Labels[corev1.LabelTopologyZone], Labels: o.Labels}
	_, n.NoLoadBalancers = o.Labels[corev1.LabelNodeExcludeBalancers]
	n.Leaving = o.DeletionTimestamp != nil ||
		slices.ContainsFunc(o.Spec.Taints, func(t corev1.Taint) bool { return t.Key == beingScaledDown })
	for _, t := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
		into := &n.Addrs
		if len(n.Addrs) > 0 {
			into = &n.External
		}
		for _, a := range o.Status.Addresses {
			addr, ok := parseAddr(a.Address)
			if ok && a.Type == t && !slices.Contains(n.Addrs, addr) && !slices.Contains(n.External, addr) {
				*into = append(*into, addr)
			}
		}
	}

	cidrs := o.Spec.PodCIDRs
	if len(cidrs) == 0 && o.Spec.PodCIDR != "" {
		cidrs = []string{o.Spec.PodCIDR}
	}

	for _, c := range cidrs {
		if p, _, ok := parsePrefix(c); ok {
			n.PodCIDRs = append(n.PodCIDRs, p)
		}
	}

	for _, c := range o.Status.Conditions {
		switch c.Type {
		case corev1.NodeReady:
			n.Ready = c.Status == corev1.ConditionTrue
			n.Unknown = c.Status == corev1.ConditionUnknown
		case corev1.NodeNetworkUnavailable:
			n.NoNetwork = c.Status == corev1.ConditionTrue
		}
	}
	return n
}

// Namespace is a namespace, with the labels by which IPAddressPools select it.
type Namespace struct {
	Name   string
	Labels map[string]string
}

// ConvertNamespace converts an API object. It is pure.
func ConvertNamespace(o *corev1.Namespace) Namespace { return Namespace{o.Name, o.Labels} }
