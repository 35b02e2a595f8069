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

// dnsLabels returns the labels of minato's DNS pods after the switch.
func (w *Workloads) dnsLabels() labels.Set {
	all := labels.Set{NameLabel: DNSName, model.DNSLabel: model.DNSLabelValue}
	if d := w.MinatoDNS(); d != nil {
		return labels.Merge(d.Spec.Template.Labels, all)
	}
	return all
}

func selects(selector *metav1.LabelSelector, set labels.Set) bool {
	s, err := metav1.LabelSelectorAsSelector(selector)
	return err == nil && s.Matches(set)
}

func deploymentState(d *appsv1.Deployment) string {
	if Replicas(d) == 0 {
		return "stopped"
	}
	return fmt.Sprintf("%d of %d ready", d.Status.ReadyReplicas, Replicas(d))
}

func unlabelledCoreDNS(d appsv1.Deployment) bool {
	pods := &d.Spec.Template
	return d.Namespace == SystemNamespace && pods.Labels[model.DNSLabel] != model.DNSLabelValue &&
		containerOf(&pods.Spec, "coredns") != nil
}

func checkDNS(c *checker) {
	const manual = "see \"Move DNS by hand\" in docs/migrate/coredns.md"
	for _, d := range c.CoreDNS() {
		name := "CoreDNS"
		if containerOf(&d.Spec.Template.Spec, "kubedns") != nil {
			name = "kube-dns"
		}
		c.program(DNS, name, "Deployment "+nameOf(d), deploymentState(d))
		if Replicas(d) > 0 {
			checkCoreDNS(c, d)
		}
	}

	for _, d := range c.Deployments {
		if unlabelledCoreDNS(d) {
			c.program(DNS, "CoreDNS", "Deployment "+nameOf(&d), deploymentState(&d))
			c.add(Differs, DNS, "service", nameOf(&d)+" lacks the label k8s-app=kube-dns, so it is not switched", manual)
		}
	}

	for _, d := range c.DNSAutoscalers() {
		c.program(DNS, "autoscaler", "Deployment "+nameOf(d), deploymentState(d))
		c.add(Differs, DNS, "autoscaler", nameOf(d)+" stops with CoreDNS, and minato-dns has a fixed number of pods",
			"set dns.replicas in minato's Helm values")
	}

	for _, d := range c.DaemonSets {
		if d.Namespace == SystemNamespace && d.Spec.Template.Labels[model.DNSLabel] == model.DNSLabelValue {
			c.program(DNS, "CoreDNS", "DaemonSet "+nameOf(&d), readiness(&d))
			c.add(Blocks, DNS, "no-deployment", "the DNS server is a DaemonSet, and only a Deployment is switched", manual)
		}
	}

	for _, d := range c.running("node-cache") {
		c.program(DNS, "NodeLocal DNSCache", "DaemonSet "+nameOf(d), readiness(d))
		c.add(Note, DNS, "nodelocal", "NodeLocal DNSCache stays, and queries minato's pods instead of CoreDNS. Its cache "+
			"can hide a failure from the probes for some seconds", "")
	}

	services := c.DNSServices()
	if addr := c.vacantDNS(); addr != "" && !c.installed() {
		c.add(Note, DNS, "service", "the cluster has no DNS, so the steps create the Service kube-dns at "+addr,
			"change dns.clusterIP in the values if the kubelets have another clusterDNS")
	} else if s := c.atClusterDNS(); len(services) == 0 && s != nil && s.Namespace != SystemNamespace {
		c.block(never, DNS, "service", "pods send their queries to Service "+nameOf(s)+", which cannot select minato's "+
			"DNS pods, because they run in kube-system",
			"if that is the cluster's DNS server, keep it, and install minato with dns.enabled=false")
	} else if len(services) == 0 {
		c.add(Blocks, DNS, "service", "no Service in kube-system selects pods with k8s-app=kube-dns at port 53", manual)
	}

	for _, s := range services {
		if problem := c.missesMinato(s); problem != "" {
			c.add(Blocks, DNS, "service", "Service "+nameOf(s)+" would not reach minato's pods: "+problem, manual)
		}
	}

	for _, b := range c.DisruptionBudgets {
		if b.Name != DNSName && selects(b.Spec.Selector, c.dnsLabels()) {
			c.add(Differs, DNS, "budget", "PodDisruptionBudget "+nameOf(&b)+" also selects minato's DNS pods, and a pod "+
				"with two budgets cannot be evicted", "delete it after the switch, or `kubectl drain` fails")
		}
	}
}

// missesMinato says why a DNS Service would not send queries to minato's pods, or returns "".
func (w *Workloads) missesMinato(s *corev1.Service) string {
	if SelectsAgents(s) { // the switch sets its selector and ports
		return ""
	}
	if !SelectsPods(s, w.dnsLabels()) && !w.NeedsWiderSelector(s) {
		return "its selector is {" + labels.Set(s.Spec.Selector).String() + "}"
	}
	for _, p := range s.Spec.Ports {
		name := dnsPortName(p.Protocol)
		if target := p.TargetPort.String(); p.Port == 53 && !slices.Contains([]string{"0", "53", name}, target) {
			return "its targetPort is " + target
		}
	}
	return ""
}

// dnsPortName is the name of port 53 in minato's pods.
func dnsPortName(protocol corev1.Protocol) string {
	if protocol == corev1.ProtocolUDP {
		return "dns"
	}
	return "dns-tcp"
}

func addManagedDNS(c *checker, d *appsv1.Deployment) {
	c.block(never, DNS, "managed", "the distribution reverts changes to Deployment "+nameOf(d),
		"keep it, and install minato with dns.enabled=false. Turning the add-on off can delete the DNS Service")
}

// vacantDNS returns the address to which pods send their queries, if the cluster has no DNS at all.
func (c *Cluster) vacantDNS() string {
	addr := c.network().dns
	if !addr.IsValid() || addr.IsLinkLocalUnicast() || len(c.DNSServices())+len(c.CoreDNS()) > 0 ||
		slices.ContainsFunc(c.Deployments, unlabelledCoreDNS) || c.atClusterDNS() != nil {
		return ""
	}
	return addr.String()
}

// atClusterDNS returns the Service with the address to which pods send their queries, or nil.
func (c *Cluster) atClusterDNS() *corev1.Service {
	addr := c.network().dns.String()
	return first(c.Services, func(s *corev1.Service) bool { return s.Spec.ClusterIP == addr })
}

// dnsIsOpen reports whether a switch of DNS has something to move.
func (c *Cluster) dnsIsOpen() bool {
	return slices.ContainsFunc(c.DNSServices(), SelectsAgents) || slices.ContainsFunc(c.CoreDNS(), getsQueries)
}

func checkCoreDNS(c *checker, d *appsv1.Deployment) {
	if check := c.distro().checkDNS; check != nil {
		check(c, d)
	} else if reconciled(d) {
		addManagedDNS(c, d)
	}

	if names := configMapsOf(&d.Spec.Template.Spec); !slices.Contains(names, source.DNSConfigName) {
		level := Blocks
		if c.ConfigMaps.Data(SystemNamespace, source.DNSConfigName) != nil {
			level = Differs
		}
		c.add(level, DNS, "corefile", nameOf(d)+" does not use ConfigMap coredns, and minato reads no other one",
			"write its settings as a Corefile into ConfigMap kube-system/coredns")
	}

	if own := c.MinatoDNS(); own != nil && Replicas(own) < Replicas(d) {
		c.add(Differs, DNS, "replicas", fmt.Sprintf("CoreDNS has %d pods, and minato-dns %d", Replicas(d), Replicas(own)),
			"set dns.replicas in minato's Helm values")
	}
}

// getsQueries reports whether a Deployment has pods that the DNS Service selects.
func getsQueries(d *appsv1.Deployment) bool {
	return d != nil && Replicas(d) > 0 && d.Spec.Template.Labels[model.DNSLabel] == model.DNSLabelValue
}

// MinatoServesDNS reports whether minato's DNS pods have the label of the cluster's DNS: from their template, or
// because they have taken it in the absence of CoreDNS.
func (c *Cluster) MinatoServesDNS() bool {
	return getsQueries(c.MinatoDNS()) || (!slices.ContainsFunc(c.CoreDNS(), getsQueries) &&
		slices.ContainsFunc(c.MinatoPods.podsOf(DNSName), func(p *corev1.Pod) bool {
			return p.Labels[model.DNSLabel] == model.DNSLabelValue
		}))
}
