package survey

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
)

func fromCoreDNSChart(o metav1.Object) bool {
	return strings.HasPrefix(o.GetLabels()["helm.sh/chart"], "coredns-")
}

// NeedsWidening reports whether the switch reduces the selector of a Service to k8s-app=kube-dns. CoreDNS's Helm chart
// adds two labels. If these tell two installations apart, they must stay.
func (w *Workloads) NeedsWidening(s *corev1.Service) bool {
	return fromCoreDNSChart(s) && s.Spec.Selector[model.DNSLabel] == model.DNSValue && !Selects(s, w.dnsLabels()) &&
		w.SelectsAllCoreDNS(s)
}

// SelectsAllCoreDNS reports whether a Service leaves out no Deployment of CoreDNS.
func (w *Workloads) SelectsAllCoreDNS(s *corev1.Service) bool {
	missed := func(d *appsv1.Deployment) bool { return !Selects(s, d.Spec.Template.Labels) }
	return !slices.ContainsFunc(w.CoreDNS(), missed)
}

// CoreDNSChart is a release of CoreDNS's Helm chart that has the cluster's DNS.
type CoreDNSChart struct {
	cluster    *Cluster
	deployment *appsv1.Deployment
}

// CoreDNSCharts returns those releases.
func (c *Cluster) CoreDNSCharts() (all []CoreDNSChart) {
	for _, d := range c.CoreDNS() {
		if fromCoreDNSChart(d) {
			all = append(all, CoreDNSChart{c, d})
		}
	}
	return all
}

func (h CoreDNSChart) release() string {
	return cmp.Or(h.deployment.Annotations["meta.helm.sh/release-name"], h.deployment.Labels["app.kubernetes.io/instance"])
}

// flux returns the command that suspends or resumes the release, or "" if Flux does not manage it.
func (h CoreDNSChart) flux(verb string) string {
	labels := h.deployment.Labels
	if name := labels["helm.toolkit.fluxcd.io/name"]; name != "" {
		return fmt.Sprintf("`flux %s helmrelease %s -n %s`", verb, name, labels["helm.toolkit.fluxcd.io/namespace"])
	}
	return ""
}

// AfterSwitch says how to make a switch last.
func (h CoreDNSChart) AfterSwitch() string {
	values := "replicaCount: 0, service: {selector: {" + model.DNSLabel + ": " + model.DNSValue + "}}"
	if len(h.cluster.DNSAutoscalers()) > 0 {
		values += ", autoscaler: {enabled: false}"
	}
	return "give the Helm release " + h.release() + " the values `{" + values + "}` before its next upgrade" +
		model.Prefixed(", then run ", h.flux("resume"))
}

// AfterRevert says how to make a revert last.
func (h CoreDNSChart) AfterRevert() string {
	return "give the Helm release " + h.release() + " its former values again" +
		model.Prefixed(", then run ", h.flux("resume")) + ". With replicaCount: 0, its next upgrade stops all DNS"
}

// removal has three steps, because `helm uninstall` ignores an annotation that is not in the chart, but an upgrade
// honours it.
func (h CoreDNSChart) removal() string {
	kept := "configmap/" + source.DNSConfigName
	for _, s := range h.cluster.DNSServices() {
		if fromCoreDNSChart(s) {
			kept += " service/" + s.Name
		}
	}
	last := "run `helm uninstall " + h.release() + " -n " + System + "`"
	if h.flux("resume") != "" {
		last = "delete the HelmRelease"
	}
	return "1. run `kubectl annotate -n " + System + " " + kept + " helm.sh/resource-policy=keep`; " +
		"2. upgrade the release with the values `{deployment: {enabled: false}}`, after which --revert dns is no longer " +
		"possible; 3. only when that upgrade has succeeded, " + last
}

func checkCoreDNSCharts(c *checker) {
	for _, h := range c.CoreDNSCharts() {
		undone := nameOf(h.deployment) + " comes from CoreDNS's Helm chart, whose next upgrade "
		if Replicas(h.deployment) == 0 && c.MinatoGetsQueries() {
			c.add(Note, DNS, "chart", undone+"must keep it stopped",
				h.AfterSwitch()+model.Prefixed(". Before a revert, run ", h.flux("suspend")))
			c.add(Note, DNS, "chart-removal", "CoreDNS's chart can be removed, but its Service and Corefile must stay",
				h.removal())
		} else {
			c.add(Differs, DNS, "chart", undone+"would undo a switch, and interrupt DNS",
				"after the switch, "+h.AfterSwitch()+model.Prefixed(". Before the switch, run ", h.flux("suspend")))
		}
	}
}
