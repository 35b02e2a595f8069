package preflight

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// checkPolicies finds NetworkPolicies that treat minato's pods differently from the pods that they replace.
func checkPolicies(c *checker) {
	minatoLabels := c.dnsPodLabels()
	// Collect the policies that allow traffic for CoreDNS but not for minato's DNS pods. They are of three kinds: egress
	// rules of clients, policies on the DNS pods themselves, and rules that name a port of CoreDNS.
	var clientPolicies, serverPolicies, namedPortPolicies []string
	for _, d := range c.CoreDNS() {
		coreDNSLabels := labels.Set(d.Spec.Template.Labels)
		for _, p := range c.NetworkPolicies {
			if allowsEgressTo(&p, coreDNSLabels) && !allowsEgressTo(&p, minatoLabels) {
				clientPolicies = append(clientPolicies, namespacedName(&p))
			}
			if usesCoreDNSPortName(&p, &d.Spec.Template) {
				namedPortPolicies = append(namedPortPolicies, namespacedName(&p))
			}

			onlyCoreDNS := appliesToSystemPod(&p, coreDNSLabels) && !appliesToSystemPod(&p, minatoLabels)
			if onlyCoreDNS && c.isIsolatedForRules(minatoLabels, &p) {
				serverPolicies = append(serverPolicies, namespacedName(&p))
			}
		}
	}

	const advice = "select the pods by k8s-app=kube-dns alone, which both have"
	c.addFindingFor(clientPolicies, Blocks, DNS, "policy",
		"NetworkPolicies allow queries to CoreDNS by labels that minato's pods lack: %s", advice)
	c.addFindingFor(serverPolicies, Blocks, DNS, "policy",
		"NetworkPolicies allow the traffic of CoreDNS, but not that of minato's pods: %s", advice)
	c.addFindingFor(namedPortPolicies, Blocks, DNS, "policy",
		"NetworkPolicies name a port of CoreDNS that minato's pods lack: %s",
		"replace that name with the number 53")

	// Until the switch, minato's DNS pods lack the label k8s-app=kube-dns, but they already need to reach the API.
	preSwitchLabels := maps.Clone(minatoLabels)
	delete(preSwitchLabels, model.DNSLabel)
	allowsPreSwitchEgress := slices.ContainsFunc(c.NetworkPolicies, func(p networkingv1.NetworkPolicy) bool {
		return appliesToSystemPod(&p, preSwitchLabels) && len(p.Spec.Egress) > 0
	})
	if c.isIsolated(preSwitchLabels, networkingv1.PolicyTypeEgress) && !allowsPreSwitchEgress {
		c.addFinding(Blocks, DNS, "policy",
			"NetworkPolicies in kube-system block minato's DNS pods from reaching the API until the switch",
			"allow egress for pods with "+NameLabel+"="+DNSWorkloadName)
	}

	checkIngressPolicies(c)
	if n := c.CustomObjects.countPolicies(); n > 0 {
		c.addFinding(Differs, DNS, "policy", "not checked: "+plural.Count(n, "policy object")+" of Calico or Cilium",
			"make sure that they select the DNS pods by k8s-app=kube-dns alone")
	}
}

// appliesToSystemPod reports whether a policy selects a pod in kube-system with the given labels.
func appliesToSystemPod(p *networkingv1.NetworkPolicy, pod labels.Set) bool {
	return p.Namespace == SystemNamespace && selectorMatches(&p.Spec.PodSelector, pod)
}

// isIsolatedForRules reports whether a pod in kube-system would need the allow rules of p, because NetworkPolicies deny
// its traffic in that direction (ingress or egress) by default.
func (c *Cluster) isIsolatedForRules(pod labels.Set, p *networkingv1.NetworkPolicy) bool {
	if len(p.Spec.Ingress) > 0 && c.isIsolated(pod, networkingv1.PolicyTypeIngress) {
		return true
	}
	return len(p.Spec.Egress) > 0 && c.isIsolated(pod, networkingv1.PolicyTypeEgress)
}

// usesCoreDNSPortName reports whether a policy refers to port 53 by a name that CoreDNS's pods have and minato's do
// not, such as udp-53 in CoreDNS's Helm chart.
func usesCoreDNSPortName(p *networkingv1.NetworkPolicy, coreDNS *corev1.PodTemplateSpec) bool {
	// Collect the ports of all rules that can apply to traffic towards CoreDNS.
	var ports []networkingv1.NetworkPolicyPort
	for _, rule := range p.Spec.Egress {
		if len(rule.To) == 0 || allowsEgressTo(p, coreDNS.Labels) {
			ports = append(ports, rule.Ports...)
		}
	}

	for _, rule := range p.Spec.Ingress {
		if appliesToSystemPod(p, coreDNS.Labels) {
			ports = append(ports, rule.Ports...)
		}
	}

	return slices.ContainsFunc(coreDNS.Spec.Containers[0].Ports, func(port corev1.ContainerPort) bool {
		if port.ContainerPort != 53 || port.Name == dnsPortName(port.Protocol) {
			return false
		}
		return slices.ContainsFunc(ports, func(used networkingv1.NetworkPolicyPort) bool {
			return used.Port != nil && used.Port.String() == port.Name
		})
	})
}

// allowsEgressTo reports whether a policy has an egress rule that selects pods in kube-system with the given labels.
func allowsEgressTo(p *networkingv1.NetworkPolicy, pod labels.Set) bool {
	for _, rule := range p.Spec.Egress {
		for _, to := range rule.To {
			matchesPod := to.IPBlock == nil && (to.PodSelector == nil || selectorMatches(to.PodSelector, pod))
			sameNamespace := to.NamespaceSelector == nil && p.Namespace == SystemNamespace
			if matchesPod && (sameNamespace || maySelectKubeSystem(to.NamespaceSelector)) {
				return true
			}
		}
	}
	return false
}

// maySelectKubeSystem reports whether a namespace selector could match kube-system. It checks only the name label,
// because the other labels of namespaces are not read.
func maySelectKubeSystem(s *metav1.LabelSelector) bool {
	return s != nil && slices.Contains([]string{"", SystemNamespace}, s.MatchLabels[corev1.LabelMetadataName])
}

// isIsolated reports whether any policy restricts the ingress or egress traffic of a pod in kube-system.
func (c *Cluster) isIsolated(pod labels.Set, direction networkingv1.PolicyType) bool {
	return slices.ContainsFunc(c.NetworkPolicies, func(p networkingv1.NetworkPolicy) bool {
		return appliesToSystemPod(&p, pod) && slices.Contains(p.Spec.PolicyTypes, direction)
	})
}

// checkIngressPolicies reports NetworkPolicies that restrict the sources of incoming traffic in namespaces with
// Ingresses.
func checkIngressPolicies(c *checker) {
	hasIngress := map[string]bool{}
	for _, i := range c.Ingresses {
		hasIngress[i.Namespace] = true
	}

	restrictsSources := func(rule networkingv1.NetworkPolicyIngressRule) bool { return len(rule.From) > 0 }
	var names []string
	for _, p := range c.NetworkPolicies {
		if hasIngress[p.Namespace] && slices.ContainsFunc(p.Spec.Ingress, restrictsSources) {
			names = append(names, namespacedName(&p))
		}
	}

	c.addFindingFor(names, Differs, Ingress, "policy",
		"NetworkPolicies restrict traffic to pods in namespaces with Ingresses: %s",
		"before minato serves these Ingresses, allow its namespace or pods with "+NameLabel+"=minato-ingress")
}

func (co CustomObjects) countPolicies() int {
	return len(co[calicoPolicies]) + len(co[calicoGlobalPolicies]) + len(co[ciliumPolicies]) +
		len(co[ciliumGlobalPolicies])
}

// MayRestrictTraffic reports whether policies may limit the traffic of pods in a namespace.
func (c *Cluster) MayRestrictTraffic(namespace string) bool {
	return !c.isFullyRead() || c.CustomObjects.countPolicies() > 0 ||
		slices.ContainsFunc(c.NetworkPolicies, func(p networkingv1.NetworkPolicy) bool { return p.Namespace == namespace })
}
