package preflight

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/version"

	"minato/internal/model"
	"minato/internal/source"
)

func fromCoreDNSChart(o metav1.Object) bool {
	return strings.HasPrefix(o.GetLabels()["helm.sh/chart"], "coredns-")
}

// NeedsWiderSelector reports whether the switch reduces the selector of a Service to k8s-app=kube-dns. CoreDNS's Helm
// chart adds two labels. If these tell two installations apart, they must stay.
func (w *Workloads) NeedsWiderSelector(s *corev1.Service) bool {
	return fromCoreDNSChart(s) && s.Spec.Selector[model.DNSLabel] == model.DNSLabelValue &&
		!SelectsPods(s, w.dnsLabels()) &&
		w.SelectsAllCoreDNS(s)
}

// SelectsAllCoreDNS reports whether a Service leaves out no Deployment of CoreDNS.
func (w *Workloads) SelectsAllCoreDNS(s *corev1.Service) bool {
	missed := func(d *appsv1.Deployment) bool { return !SelectsPods(s, d.Spec.Template.Labels) }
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

const wideSelector = "service: {selector: {" + model.DNSLabel + ": " + model.DNSLabelValue + "}}"

func lacksTCP(s *corev1.Service) bool {
	overTCP := func(p corev1.ServicePort) bool { return p.Port == 53 && p.Protocol != corev1.ProtocolUDP }
	return fromCoreDNSChart(s) && !slices.ContainsFunc(s.Spec.Ports, overTCP)
}

func (h CoreDNSChart) beforeSwitch() string {
	tcp := ""
	if slices.ContainsFunc(h.cluster.DNSServices(), lacksTCP) {
		tcp = " and with use_tcp: true for the zones in its servers"
	}
	return "upgrade it with the values `{" + wideSelector + "}`" + tcp + model.PrefixIfNotEmpty(", and run ",
		h.flux("suspend"))
}

// PostSwitchAdvice says how to make a switch last.
func (h CoreDNSChart) PostSwitchAdvice() string {
	values := "replicaCount: 0, " + wideSelector
	if len(h.cluster.DNSAutoscalers()) > 0 {
		values += ", autoscaler: {enabled: false}"
	}
	return "give the Helm release " + h.release() + " the values `{" + values + "}` before its next upgrade" +
		model.PrefixIfNotEmpty(", then run ", h.flux("resume"))
}

// PostRevertAdvice says how to make a revert last.
func (h CoreDNSChart) PostRevertAdvice() string {
	return "make sure that the Helm release " + h.release() + " has its former values: with replicaCount: 0, " +
		"an upgrade or a drift correction stops all DNS"
}

// ignoresSelector reports whether the chart is older than its value service.selector.
func (h CoreDNSChart) ignoresSelector() bool {
	v, err := version.ParseGeneric(strings.TrimPrefix(h.deployment.Labels["helm.sh/chart"], "coredns-"))
	return err == nil && v.LessThan(version.MajorMinor(1, 31))
}

// removal has three steps, because `helm uninstall` ignores an annotation that is not in the chart, but an upgrade
// honours it. The chart would render trafficDistribution even without its Service.
func (h CoreDNSChart) removal() string {
	kept := "configmap/" + source.DNSConfigName
	for _, s := range h.cluster.DNSServices() {
		if fromCoreDNSChart(s) {
			kept += " service/" + s.Name
		}
	}
	last := "run `helm uninstall " + h.release() + " -n " + SystemNamespace + "`"
	if h.flux("resume") != "" {
		last = "delete the HelmRelease"
	}
	return "1. run `kubectl annotate -n " + SystemNamespace + " " + kept + " helm.sh/resource-policy=keep`; " +
		"2. upgrade the release with the values `{deployment: {enabled: false}, service: {trafficDistribution: ''}}`, " +
		"after which --revert dns is no longer possible; 3. only when that upgrade has succeeded, " + last
}

func checkCoreDNSCharts(c *checker) {
	for _, h := range c.CoreDNSCharts() {
		origin := nameOf(h.deployment) + " comes from CoreDNS's Helm chart, "
		switch {
		case h.ignoresSelector():
			c.add(Blocks, DNS, "chart", origin+"which ignores service.selector before 1.31, so an upgrade would stop all DNS",
				"upgrade that chart first")
		case Replicas(h.deployment) == 0 && c.MinatoServesDNS():
			c.add(Note, DNS, "chart", origin+"whose next upgrade must keep it stopped",
				h.PostSwitchAdvice()+". Before a revert, upgrade it with its former replicaCount")
			c.add(Note, DNS, "chart-removal", "CoreDNS's chart can be removed, but its Service and Corefile must stay",
				h.removal())
		default:
			c.add(Differs, DNS, "chart", origin+"whose next upgrade would undo a switch, and can stop all DNS",
				"before the switch, "+h.beforeSwitch()+". After the switch, "+h.PostSwitchAdvice())
		}
	}

	for _, s := range c.DNSServices() {
		if lacksTCP(s) {
			c.add(Differs, DNS, "service", "Service "+nameOf(s)+" has no TCP port 53, so the probes of a switch fail",
				"set use_tcp: true for the zones in the servers of CoreDNS's chart")
		}
	}
}
