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
	own := c.dnsLabels()
	var clients, servers, named []string
	for _, d := range c.CoreDNS() {
		theirs := labels.Set(d.Spec.Template.Labels)
		for _, p := range c.NetworkPolicies {
			if allowsEgress(&p, theirs) && !allowsEgress(&p, own) {
				clients = append(clients, nameOf(&p))
			}
			if namesOtherPort(&p, &d.Spec.Template) {
				named = append(named, nameOf(&p))
			}
			if at := &p.Spec.PodSelector; p.Namespace == SystemNamespace && selects(at, theirs) && !selects(at, own) &&
				((len(p.Spec.Ingress) > 0 && c.isolated(own, networkingv1.PolicyTypeIngress)) ||
					(len(p.Spec.Egress) > 0 && c.isolated(own, networkingv1.PolicyTypeEgress))) {
				servers = append(servers, nameOf(&p))
			}
		}
	}

	const advice = "select the pods by k8s-app=kube-dns alone, which both have"
	c.addFor(clients, Blocks, DNS, "policy",
		"NetworkPolicies allow queries to CoreDNS by labels that minato's pods lack: %s", advice)
	c.addFor(servers, Blocks, DNS, "policy",
		"NetworkPolicies allow the traffic of CoreDNS, but not that of minato's pods: %s", advice)
	c.addFor(named, Blocks, DNS, "policy", "NetworkPolicies name a port of CoreDNS that minato's pods lack: %s",
		"replace that name with the number 53")
	waiting := maps.Clone(own)
	delete(waiting, model.DNSLabel)
	if c.isolated(waiting, networkingv1.PolicyTypeEgress) && !slices.ContainsFunc(c.NetworkPolicies,
		func(p networkingv1.NetworkPolicy) bool {
			return p.Namespace == SystemNamespace && selects(&p.Spec.PodSelector, waiting) && len(p.Spec.Egress) > 0
		}) {
		c.add(Blocks, DNS, "policy",
			"NetworkPolicies in kube-system block minato's DNS pods from reaching the API until the switch",
			"allow egress for pods with "+NameLabel+"="+DNSName)
	}

	checkIngressPolicies(c)
	if n := c.CustomObjects.policies(); n > 0 {
		c.add(Differs, DNS, "policy", "not checked: "+plural.Count(n, "policy object")+" of Calico or Cilium",
			"make sure that they select the DNS pods by k8s-app=kube-dns alone")
	}
}

// namesOtherPort reports whether a policy uses a name for port 53 that only CoreDNS has, such as udp-53 of its chart.
func namesOtherPort(p *networkingv1.NetworkPolicy, coreDNS *corev1.PodTemplateSpec) bool {
	var ports []networkingv1.NetworkPolicyPort
	for _, rule := range p.Spec.Egress {
		if len(rule.To) == 0 || allowsEgress(p, coreDNS.Labels) {
			ports = append(ports, rule.Ports...)
		}
	}

	for _, rule := range p.Spec.Ingress {
		if p.Namespace == SystemNamespace && selects(&p.Spec.PodSelector, coreDNS.Labels) {
			ports = append(ports, rule.Ports...)
		}
	}

	return slices.ContainsFunc(coreDNS.Spec.Containers[0].Ports, func(theirs corev1.ContainerPort) bool {
		return theirs.ContainerPort == 53 && theirs.Name != dnsPortName(theirs.Protocol) &&
			slices.ContainsFunc(ports, func(used networkingv1.NetworkPolicyPort) bool {
				return used.Port != nil && used.Port.String() == theirs.Name
			})
	})
}

// allowsEgress reports whether a policy names pods of kube-system with these labels as a destination.
func allowsEgress(p *networkingv1.NetworkPolicy, pod labels.Set) bool {
	for _, rule := range p.Spec.Egress {
		for _, to := range rule.To {
			if to.IPBlock == nil && (to.PodSelector == nil || selects(to.PodSelector, pod)) &&
				((to.NamespaceSelector == nil && p.Namespace == SystemNamespace) || maySelectSystem(to.NamespaceSelector)) {
				return true
			}
		}
	}
	return false
}

// maySelectSystem is false if a selector names another namespace. The other labels of namespaces are not read.
func maySelectSystem(s *metav1.LabelSelector) bool {
	return s != nil && slices.Contains([]string{"", SystemNamespace}, s.MatchLabels[corev1.LabelMetadataName])
}

// isolated reports whether policies limit one direction of a pod in kube-system.
func (c *Cluster) isolated(pod labels.Set, direction networkingv1.PolicyType) bool {
	return slices.ContainsFunc(c.NetworkPolicies, func(p networkingv1.NetworkPolicy) bool {
		return p.Namespace == SystemNamespace && selects(&p.Spec.PodSelector, pod) &&
			slices.Contains(p.Spec.PolicyTypes, direction)
	})
}

// checkIngressPolicies finds policies that limit who may reach pods, in namespaces with Ingresses.
func checkIngressPolicies(c *checker) {
	served := map[string]bool{}
	for _, i := range c.Ingresses {
		served[i.Namespace] = true
	}

	var names []string
	for _, p := range c.NetworkPolicies {
		if served[p.Namespace] && slices.ContainsFunc(p.Spec.Ingress,
			func(rule networkingv1.NetworkPolicyIngressRule) bool { return len(rule.From) > 0 }) {
			names = append(names, nameOf(&p))
		}
	}

	c.addFor(names, Differs, Ingress, "policy",
		"NetworkPolicies restrict traffic to pods in namespaces with Ingresses: %s",
		"before minato serves these Ingresses, allow its namespace or pods with "+NameLabel+"=minato-ingress")
}

func (all CustomObjects) policies() int {
	return len(all[calicoPolicies]) + len(all[calicoGlobal]) + len(all[ciliumPolicies]) + len(all[ciliumGlobal])
}

// MayRestrictTraffic reports whether policies may limit the traffic of pods in a namespace.
func (c *Cluster) MayRestrictTraffic(namespace string) bool {
	return !c.knowsAll() || c.CustomObjects.policies() > 0 ||
		slices.ContainsFunc(c.NetworkPolicies, func(p networkingv1.NetworkPolicy) bool { return p.Namespace == namespace })
}
