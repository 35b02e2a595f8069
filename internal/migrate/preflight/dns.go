package preflight

import (
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/model"
	"minato/internal/source"
)

// dnsPodLabels returns the labels that minato's DNS pods have after the switch.
func (w *Workloads) dnsPodLabels() labels.Set {
	podLabels := labels.Set{NameLabel: DNSWorkloadName, model.DNSLabel: model.DNSLabelValue}
	if d := w.MinatoDNS(); d != nil {
		return labels.Merge(d.Spec.Template.Labels, podLabels)
	}
	return podLabels
}

func selectorMatches(selector *metav1.LabelSelector, set labels.Set) bool {
	s, err := metav1.LabelSelectorAsSelector(selector)
	return err == nil && s.Matches(set)
}

func deploymentState(d *appsv1.Deployment) string {
	if Replicas(d) == 0 {
		return "stopped"
	}
	return fmt.Sprintf("%d of %d ready", d.Status.ReadyReplicas, Replicas(d))
}

func isUnlabelledCoreDNS(d appsv1.Deployment) bool {
	pods := &d.Spec.Template
	return d.Namespace == SystemNamespace && pods.Labels[model.DNSLabel] != model.DNSLabelValue &&
		findContainer(&pods.Spec, "coredns") != nil
}

const manualDNSAdvice = "see \"Move DNS by hand\" in docs/migrate/coredns.md"

// checkDNS lists the cluster's DNS servers, and reports anything that affects the switch to minato-dns.
func checkDNS(c *checker) {
	for _, d := range c.CoreDNS() {
		name := "CoreDNS"
		if findContainer(&d.Spec.Template.Spec, "kubedns") != nil {
			name = "kube-dns"
		}
		c.addImplementation(DNS, name, "Deployment "+namespacedName(d), deploymentState(d))
		if Replicas(d) > 0 {
			checkCoreDNS(c, d)
		}
	}

	for _, d := range c.Deployments {
		if isUnlabelledCoreDNS(d) {
			c.addImplementation(DNS, "CoreDNS", "Deployment "+namespacedName(&d), deploymentState(&d))
			c.addFinding(Differs, DNS, "service",
				namespacedName(&d)+" lacks the label k8s-app=kube-dns, so it is not switched", manualDNSAdvice)
		}
	}

	for _, d := range c.DNSAutoscalers() {
		c.addImplementation(DNS, "autoscaler", "Deployment "+namespacedName(d), deploymentState(d))
		c.addFinding(Differs, DNS, "autoscaler",
			namespacedName(d)+" stops with CoreDNS, and minato-dns has a fixed number of pods",
			"set dns.replicas in minato's Helm values")
	}

	for _, d := range c.DaemonSets {
		if d.Namespace == SystemNamespace && d.Spec.Template.Labels[model.DNSLabel] == model.DNSLabelValue {
			c.addImplementation(DNS, "CoreDNS", "DaemonSet "+namespacedName(&d), formatReadiness(&d))
			c.addFinding(Blocks, DNS, "no-deployment",
				"the DNS server is a DaemonSet, and only a Deployment is switched", manualDNSAdvice)
		}
	}

	for _, d := range c.daemonSetsOf("node-cache") {
		c.addImplementation(DNS, "NodeLocal DNSCache", "DaemonSet "+namespacedName(d), formatReadiness(d))
		c.addFinding(Note, DNS, "nodelocal",
			"NodeLocal DNSCache stays, and queries minato's pods instead of CoreDNS. Its cache "+
				"can hide a failure from the probes for some seconds", "")
	}

	checkDNSServices(c)

	for _, b := range c.DisruptionBudgets {
		if b.Name != DNSWorkloadName && selectorMatches(b.Spec.Selector, c.dnsPodLabels()) {
			c.addFinding(Differs, DNS, "budget",
				"PodDisruptionBudget "+namespacedName(&b)+" also selects minato's DNS pods, and a pod "+
					"with two budgets cannot be evicted", "delete it after the switch, or `kubectl drain` fails")
		}
	}
}

// checkDNSServices checks that a DNS Service exists and would send queries to minato's pods.
func checkDNSServices(c *checker) {
	services := c.DNSServices()
	unclaimedAddr := c.unclaimedClusterDNS()
	current := c.serviceAtClusterDNS()
	switch {
	case unclaimedAddr != "" && !c.isMinatoInstalled():
		c.addFinding(Note, DNS, "service",
			"the cluster has no DNS, so the steps create the Service kube-dns at "+unclaimedAddr,
			"change dns.clusterIP in the values if the kubelets have another clusterDNS")
	case len(services) == 0 && current != nil && current.Namespace != SystemNamespace:
		c.addBlocker(remedyNone, DNS, "service",
			"pods send their queries to Service "+namespacedName(current)+", which cannot select minato's "+
				"DNS pods, because they run in kube-system",
			"if that is the cluster's DNS server, keep it, and install minato with dns.enabled=false")
	case len(services) == 0:
		c.addFinding(Blocks, DNS, "service",
			"no Service in kube-system selects pods with k8s-app=kube-dns at port 53", manualDNSAdvice)
	}

	for _, s := range services {
		if problem := c.dnsServiceMismatch(s); problem != "" {
			c.addFinding(Blocks, DNS, "service",
				"Service "+namespacedName(s)+" would not reach minato's pods: "+problem, manualDNSAdvice)
		}
	}
}

// dnsServiceMismatch returns the reason why a DNS Service would not send queries to minato's pods, or "" if it would.
func (w *Workloads) dnsServiceMismatch(s *corev1.Service) string {
	if SelectsAgents(s) { // the switch rewrites the selector and ports of such a Service
		return ""
	}
	if !SelectsPods(s, w.dnsPodLabels()) && !w.NeedsWiderSelector(s) {
		return "its selector is {" + labels.Set(s.Spec.Selector).String() + "}"
	}

	for _, p := range s.Spec.Ports {
		name := dnsPortName(p.Protocol)
		target := p.TargetPort.String()
		// An unset targetPort prints as "0", and means the same as the port.
		if p.Port == 53 && !slices.Contains([]string{"0", "53", name}, target) {
			return "its targetPort is " + target
		}
	}
	return ""
}

// dnsPortName returns the name of port 53 in minato's pods for a protocol.
func dnsPortName(protocol corev1.Protocol) string {
	if protocol == corev1.ProtocolUDP {
		return "dns"
	}
	return "dns-tcp"
}

func blockManagedDNS(c *checker, d *appsv1.Deployment) {
	c.addBlocker(remedyNone, DNS, "managed", "the distribution reverts changes to Deployment "+namespacedName(d),
		"keep it, and install minato with dns.enabled=false. Turning the add-on off can delete the DNS Service")
}

// unclaimedClusterDNS returns the kubelets' clusterDNS address if the cluster has no DNS server at all, and ""
// otherwise.
func (c *Cluster) unclaimedClusterDNS() string {
	addr := c.networkSettings().clusterDNS
	if !addr.IsValid() || addr.IsLinkLocalUnicast() {
		return ""
	}

	hasDNS := len(c.DNSServices())+len(c.CoreDNS()) > 0 || slices.ContainsFunc(c.Deployments, isUnlabelledCoreDNS)
	if hasDNS || c.serviceAtClusterDNS() != nil {
		return ""
	}
	return addr.String()
}

// serviceAtClusterDNS returns the Service whose ClusterIP is the kubelets' clusterDNS address, or nil.
func (c *Cluster) serviceAtClusterDNS() *corev1.Service {
	addr := c.networkSettings().clusterDNS.String()
	return findItem(c.Services, func(s *corev1.Service) bool { return s.Spec.ClusterIP == addr })
}

// needsDNSSwitch reports whether queries still go to CoreDNS or to the agents instead of minato-dns.
func (c *Cluster) needsDNSSwitch() bool {
	return slices.ContainsFunc(c.DNSServices(), SelectsAgents) || slices.ContainsFunc(c.CoreDNS(), receivesQueries)
}

// checkCoreDNS checks who manages a running CoreDNS Deployment, which ConfigMap it uses, and whether minato-dns has as
// many replicas.
func checkCoreDNS(c *checker, d *appsv1.Deployment) {
	if check := c.detectDistro().checkDNS; check != nil {
		check(c, d)
	} else if isManagedAddon(d) {
		blockManagedDNS(c, d)
	}

	// minato reads only the ConfigMap "coredns". A CoreDNS that uses another one blocks the switch, unless "coredns"
	// exists too.
	if names := configMapVolumes(&d.Spec.Template.Spec); !slices.Contains(names, source.DNSConfigName) {
		level := Blocks
		if c.ConfigMaps.Data(SystemNamespace, source.DNSConfigName) != nil {
			level = Differs
		}
		c.addFinding(level, DNS, "corefile",
			namespacedName(d)+" does not use ConfigMap coredns, and minato reads no other one",
			"write its settings as a Corefile into ConfigMap kube-system/coredns")
	}

	if minatoDNS := c.MinatoDNS(); minatoDNS != nil && Replicas(minatoDNS) < Replicas(d) {
		c.addFinding(Differs, DNS, "replicas",
			fmt.Sprintf("CoreDNS has %d pods, and minato-dns %d", Replicas(d), Replicas(minatoDNS)),
			"set dns.replicas in minato's Helm values")
	}
}

// receivesQueries reports whether a Deployment has pods that the DNS Service selects. d may be nil.
func receivesQueries(d *appsv1.Deployment) bool {
	return d != nil && Replicas(d) > 0 && d.Spec.Template.Labels[model.DNSLabel] == model.DNSLabelValue
}

// MinatoServesDNS reports whether minato's DNS pods have the label k8s-app=kube-dns. They get it from their pod
// template, or add it themselves when no CoreDNS runs.
func (c *Cluster) MinatoServesDNS() bool {
	if receivesQueries(c.MinatoDNS()) {
		return true
	}
	if slices.ContainsFunc(c.CoreDNS(), receivesQueries) {
		return false
	}
	return slices.ContainsFunc(c.MinatoPods.forWorkload(DNSWorkloadName), func(p *corev1.Pod) bool {
		return p.Labels[model.DNSLabel] == model.DNSLabelValue
	})
}
