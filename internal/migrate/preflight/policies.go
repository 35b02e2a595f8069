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
	var clientPolicies, serverPolicies, namedPortPolicies []string
	for _, d := range c.CoreDNS() {
		theirs := labels.Set(d.Spec.Template.Labels)
		for _, p := range c.NetworkPolicies {
			if allowsEgressTo(&p, theirs) && !allowsEgressTo(&p, minatoLabels) {
				clientPolicies = append(clientPolicies, namespacedName(&p))
			}
			if usesCoreDNSPortName(&p, &d.Spec.Template) {
				namedPortPolicies = append(namedPortPolicies, namespacedName(&p))
			}
			if at := &p.Spec.PodSelector; p.Namespace == SystemNamespace && selectorMatches(at, theirs) && !selectorMatches(at, minatoLabels) &&
				((len(p.Spec.Ingress) > 0 && c.isIsolated(minatoLabels, networkingv1.PolicyTypeIngress)) ||
					(len(p.Spec.Egress) > 0 && c.isIsolated(minatoLabels, networkingv1.PolicyTypeEgress))) {
				serverPolicies = append(serverPolicies, namespacedName(&p))
			}
		}
	}

	const advice = "select the pods by k8s-app=kube-dns alone, which both have"
	c.addFindingFor(clientPolicies, Blocks, DNS, "policy",
		"NetworkPolicies allow queries to CoreDNS by labels that minato's pods lack: %s", advice)
	c.addFindingFor(serverPolicies, Blocks, DNS, "policy",
		"NetworkPolicies allow the traffic of CoreDNS, but not that of minato's pods: %s", advice)
	c.addFindingFor(namedPortPolicies, Blocks, DNS, "policy", "NetworkPolicies name a port of CoreDNS that minato's pods lack: %s",
		"replace that name with the number 53")
	preSwitchLabels := maps.Clone(minatoLabels)
	delete(preSwitchLabels, model.DNSLabel)
	if c.isIsolated(preSwitchLabels, networkingv1.PolicyTypeEgress) && !slices.ContainsFunc(c.NetworkPolicies,
		func(p networkingv1.NetworkPolicy) bool {
			return p.Namespace == SystemNamespace && selectorMatches(&p.Spec.PodSelector, preSwitchLabels) && len(p.Spec.Egress) > 0
		}) {
		c.addFinding(Blocks, DNS, "policy",
			"NetworkPolicies in kube-system block minato's DNS pods from reaching the API until the switch",
			"allow egress for pods with "+NameLabel+"="+DNSName)
	}

	checkIngressPolicies(c)
	if n := c.CustomObjects.countPolicies(); n > 0 {
		c.addFinding(Differs, DNS, "policy", "not checked: "+plural.Count(n, "policy object")+" of Calico or Cilium",
			"make sure that they select the DNS pods by k8s-app=kube-dns alone")
	}
}

// usesCoreDNSPortName reports whether a policy uses a name for port 53 that only CoreDNS has, such as udp-53 of its chart.
func usesCoreDNSPortName(p *networkingv1.NetworkPolicy, coreDNS *corev1.PodTemplateSpec) bool {
	var ports []networkingv1.NetworkPolicyPort
	for _, rule := range p.Spec.Egress {
		if len(rule.To) == 0 || allowsEgressTo(p, coreDNS.Labels) {
			ports = append(ports, rule.Ports...)
		}
	}

	for _, rule := range p.Spec.Ingress {
		if p.Namespace == SystemNamespace && selectorMatches(&p.Spec.PodSelector, coreDNS.Labels) {
			ports = append(ports, rule.Ports...)
		}
	}

	return slices.ContainsFunc(coreDNS.Spec.Containers[0].Ports, func(port corev1.ContainerPort) bool {
		return port.ContainerPort == 53 && port.Name != dnsPortName(port.Protocol) &&
			slices.ContainsFunc(ports, func(used networkingv1.NetworkPolicyPort) bool {
				return used.Port != nil && used.Port.String() == port.Name
			})
	})
}

// allowsEgressTo reports whether a policy names pods of kube-system with these labels as a destination.
func allowsEgressTo(p *networkingv1.NetworkPolicy, pod labels.Set) bool {
	for _, rule := range p.Spec.Egress {
		for _, to := range rule.To {
			if to.IPBlock == nil && (to.PodSelector == nil || selectorMatches(to.PodSelector, pod)) &&
				((to.NamespaceSelector == nil && p.Namespace == SystemNamespace) || maySelectKubeSystem(to.NamespaceSelector)) {
				return true
			}
		}
	}
	return false
}

// maySelectKubeSystem is false if a selector names another namespace. The other labels of namespaces are not read.
func maySelectKubeSystem(s *metav1.LabelSelector) bool {
	return s != nil && slices.Contains([]string{"", SystemNamespace}, s.MatchLabels[corev1.LabelMetadataName])
}

// isIsolated reports whether policies limit one direction of a pod in kube-system.
func (c *Cluster) isIsolated(pod labels.Set, direction networkingv1.PolicyType) bool {
	return slices.ContainsFunc(c.NetworkPolicies, func(p networkingv1.NetworkPolicy) bool {
		return p.Namespace == SystemNamespace && selectorMatches(&p.Spec.PodSelector, pod) &&
			slices.Contains(p.Spec.PolicyTypes, direction)
	})
}

// checkIngressPolicies finds policies that limit who may reach pods, in namespaces with Ingresses.
func checkIngressPolicies(c *checker) {
	hasIngress := map[string]bool{}
	for _, i := range c.Ingresses {
		hasIngress[i.Namespace] = true
	}

	var names []string
	for _, p := range c.NetworkPolicies {
		if hasIngress[p.Namespace] && slices.ContainsFunc(p.Spec.Ingress,
			func(rule networkingv1.NetworkPolicyIngressRule) bool { return len(rule.From) > 0 }) {
			names = append(names, namespacedName(&p))
		}
	}

	c.addFindingFor(names, Differs, Ingress, "policy",
		"NetworkPolicies restrict traffic to pods in namespaces with Ingresses: %s",
		"before minato serves these Ingresses, allow its namespace or pods with "+NameLabel+"=minato-ingress")
}

func (co CustomObjects) countPolicies() int {
	return len(co[calicoPolicies]) + len(co[calicoGlobalPolicies]) + len(co[ciliumPolicies]) + len(co[ciliumGlobalPolicies])
}

// MayRestrictTraffic reports whether policies may limit the traffic of pods in a namespace.
func (c *Cluster) MayRestrictTraffic(namespace string) bool {
	return !c.isFullyRead() || c.CustomObjects.countPolicies() > 0 ||
		slices.ContainsFunc(c.NetworkPolicies, func(p networkingv1.NetworkPolicy) bool { return p.Namespace == namespace })
}
