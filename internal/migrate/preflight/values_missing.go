package preflight

import (
	"fmt"
	"slices"

	"minato/internal/inspect/report"
	"minato/internal/model"
)

// missingChartValues reports the Helm values that the installed minato needs but lacks. The chart normally detects them
// by querying the cluster, which `helm template` cannot do.
func missingChartValues(c *Cluster) (faults []report.Fault) {
	addFault := func(text, value string) {
		faults = append(faults, report.Fault{Text: text, Advice: "set " + value + " in the chart's values"})
	}

	domain := c.networkSettings().domain
	wrongDomain := false
	lacksDomain := func(values []string) bool {
		return domain != "" && domain != "cluster.local" && !slices.Contains(values, domain)
	}

	for _, d := range c.ingressDeployments() {
		wrongDomain = wrongDomain ||
			lacksDomain(c.ConfigMaps.settingValues(d.Namespace, &d.Spec.Template.Spec, "cluster-domain"))
	}
	if d := c.MinatoDNS(); d != nil {
		wrongDomain = wrongDomain ||
			lacksDomain(c.ConfigMaps.settingValues(d.Namespace, &d.Spec.Template.Spec, "cluster-domain"))
	}

	if wrongDomain {
		addFault("the cluster's domain is "+domain+", and minato's pods assume another one", "clusterDomain="+domain)
	}

	usesDefaultHealthPort := len(c.Agents()) > 0 && c.effectiveAgentSetting("health-port") == ""
	if usesDefaultHealthPort && slices.ContainsFunc(c.ciliumDaemonSets(), c.ciliumHoldsHealthPort) {
		addFault("Cilium uses port 10256, so the probes of the agents fail",
			fmt.Sprint("agent.config.health-port=", model.AlternateHealthPort))
	}

	// The remaining values matter only if the agents are the Service proxy.
	if !slices.ContainsFunc(c.Agents(), c.AgentsServeProxy) {
		return faults
	}

	hasOtherProxy := c.hasOtherProxy()
	canFindAPI := c.effectiveAgentSetting("api-server") != "" ||
		slices.ContainsFunc(c.minatoWorkloads(controllerName), hasReadyPod)
	kubeProxyStopped := len(c.KubeProxies()) > 0 && !AnyRunning(c.KubeProxies())
	if !canFindAPI && (!hasOtherProxy || kubeProxyStopped) {
		addFault("without kube-proxy, the agent of a new node cannot find the API", "agent.config.api-server")
	}

	podCIDRs := c.networkSettings().podCIDRs
	hasProxyConfig := hasOtherProxy || c.ConfigMaps.Data(SystemNamespace, "kube-proxy") != nil
	canDetectLocal := c.effectiveAgentSetting("cluster-cidr") != "" || c.effectiveAgentSetting("detect-local-mode") != ""
	if podCIDRs != "" && !hasProxyConfig && !canDetectLocal {
		addFault("without kube-proxy's ConfigMap, the agent of a new node does not know the pod CIDR",
			"agent.config.cluster-cidr={"+podCIDRs+"}")
	}
	return faults
}
