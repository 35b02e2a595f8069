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

func isFromCoreDNSChart(o metav1.Object) bool {
	return strings.HasPrefix(o.GetLabels()["helm.sh/chart"], "coredns-")
}

// NeedsWiderSelector reports whether the switch must reduce a Service's selector to k8s-app=kube-dns. CoreDNS's Helm
// chart adds two labels to the selector that minato's pods lack. The result is false if these labels are needed to tell
// two CoreDNS installations apart.
func (w *Workloads) NeedsWiderSelector(s *corev1.Service) bool {
	if !isFromCoreDNSChart(s) || s.Spec.Selector[model.DNSLabel] != model.DNSLabelValue {
		return false
	}
	return !SelectsPods(s, w.dnsPodLabels()) && w.SelectsAllCoreDNS(s)
}

// SelectsAllCoreDNS reports whether a Service selects the pods of every CoreDNS Deployment.
func (w *Workloads) SelectsAllCoreDNS(s *corev1.Service) bool {
	missed := func(d *appsv1.Deployment) bool { return !SelectsPods(s, d.Spec.Template.Labels) }
	return !slices.ContainsFunc(w.CoreDNS(), missed)
}

// CoreDNSChart is a release of CoreDNS's Helm chart that provides the cluster's DNS.
type CoreDNSChart struct {
	cluster    *Cluster
	deployment *appsv1.Deployment
}

// CoreDNSCharts returns a CoreDNSChart for each CoreDNS Deployment that comes from the Helm chart.
func (c *Cluster) CoreDNSCharts() (charts []CoreDNSChart) {
	for _, d := range c.CoreDNS() {
		if isFromCoreDNSChart(d) {
			charts = append(charts, CoreDNSChart{cluster: c, deployment: d})
		}
	}
	return charts
}

func (c CoreDNSChart) releaseName() string {
	return cmp.Or(c.deployment.Annotations["meta.helm.sh/release-name"], c.deployment.Labels["app.kubernetes.io/instance"])
}

// fluxCommand returns the command that suspends or resumes the release, or "" if Flux does not manage it.
func (c CoreDNSChart) fluxCommand(verb string) string {
	labels := c.deployment.Labels
	if name := labels["helm.toolkit.fluxcd.io/name"]; name != "" {
		return fmt.Sprintf("`flux %s helmrelease %s -n %s`", verb, name, labels["helm.toolkit.fluxcd.io/namespace"])
	}
	return ""
}

const wideSelectorValues = "service: {selector: {" + model.DNSLabel + ": " + model.DNSLabelValue + "}}"

func lacksTCPPort(s *corev1.Service) bool {
	overTCP := func(p corev1.ServicePort) bool { return p.Port == 53 && p.Protocol != corev1.ProtocolUDP }
	return isFromCoreDNSChart(s) && !slices.ContainsFunc(s.Spec.Ports, overTCP)
}

func (c CoreDNSChart) preSwitchAdvice() string {
	tcp := ""
	if slices.ContainsFunc(c.cluster.DNSServices(), lacksTCPPort) {
		tcp = " and with use_tcp: true for the zones in its servers"
	}
	suspend := model.PrefixIfNotEmpty(", and run ", c.fluxCommand("suspend"))
	return "upgrade it with the values `{" + wideSelectorValues + "}`" + tcp + suspend
}

// PostSwitchAdvice explains how to keep the next Helm upgrade from undoing a switch.
func (c CoreDNSChart) PostSwitchAdvice() string {
	values := "replicaCount: 0, " + wideSelectorValues
	if len(c.cluster.DNSAutoscalers()) > 0 {
		values += ", autoscaler: {enabled: false}"
	}
	return "give the Helm release " + c.releaseName() + " the values `{" + values + "}` before its next upgrade" +
		model.PrefixIfNotEmpty(", then run ", c.fluxCommand("resume"))
}

// PostRevertAdvice explains how to keep the next Helm upgrade from stopping CoreDNS after a revert.
func (c CoreDNSChart) PostRevertAdvice() string {
	return "make sure that the Helm release " + c.releaseName() + " has its former values: with replicaCount: 0, " +
		"an upgrade or a drift correction stops all DNS"
}

// lacksSelectorValue reports whether the chart predates version 1.31, which added the value service.selector.
func (c CoreDNSChart) lacksSelectorValue() bool {
	v, err := version.ParseGeneric(strings.TrimPrefix(c.deployment.Labels["helm.sh/chart"], "coredns-"))
	return err == nil && v.LessThan(version.MajorMinor(1, 31))
}

// removalAdvice explains how to uninstall CoreDNS's Helm release but keep its Service and Corefile. An upgrade must
// come before the uninstall, because only an upgrade honours a resource-policy=keep annotation that was added by hand.
// The upgrade clears trafficDistribution, which the chart would otherwise render even without its Service.
func (c CoreDNSChart) removalAdvice() string {
	kept := "configmap/" + source.DNSConfigName
	for _, s := range c.cluster.DNSServices() {
		if isFromCoreDNSChart(s) {
			kept += " service/" + s.Name
		}
	}

	last := "run `helm uninstall " + c.releaseName() + " -n " + SystemNamespace + "`"
	if c.fluxCommand("resume") != "" {
		last = "delete the HelmRelease"
	}

	return "1. run `kubectl annotate -n " + SystemNamespace + " " + kept + " helm.sh/resource-policy=keep`; " +
		"2. upgrade the release with the values `{deployment: {enabled: false}, service: {trafficDistribution: ''}}`, " +
		"after which --revert dns is no longer possible; 3. only when that upgrade has succeeded, " + last
}

func checkCoreDNSCharts(c *checker) {
	for _, chart := range c.CoreDNSCharts() {
		origin := namespacedName(chart.deployment) + " comes from CoreDNS's Helm chart, "
		switch {
		case chart.lacksSelectorValue():
			c.addFinding(Blocks, DNS, "chart",
				origin+"which ignores service.selector before 1.31, so an upgrade would stop all DNS",
				"upgrade that chart first")
		case Replicas(chart.deployment) == 0 && c.MinatoServesDNS():
			c.addFinding(Note, DNS, "chart", origin+"whose next upgrade must keep it stopped",
				chart.PostSwitchAdvice()+". Before a revert, upgrade it with its former replicaCount")
			c.addFinding(Note, DNS, "chart-removal", "CoreDNS's chart can be removed, but its Service and Corefile must stay",
				chart.removalAdvice())
		default:
			c.addFinding(Differs, DNS, "chart", origin+"whose next upgrade would undo a switch, and can stop all DNS",
				"before the switch, "+chart.preSwitchAdvice()+". After the switch, "+chart.PostSwitchAdvice())
		}
	}

	for _, s := range c.DNSServices() {
		if lacksTCPPort(s) {
			c.addFinding(Differs, DNS, "service",
				"Service "+namespacedName(s)+" has no TCP port 53, so the probes of a switch fail",
				"set use_tcp: true for the zones in the servers of CoreDNS's chart")
		}
	}
}
