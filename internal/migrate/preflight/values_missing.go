package preflight

import (
	"fmt"
	"slices"

	"minato/internal/inspect/report"
	"minato/internal/model"
)

// neededValues names the values of the chart that an installation lacks. Helm finds them if it can ask the cluster, but
// `helm template` cannot.
func neededValues(c *Cluster) (all []report.Fault) {
	need := func(text, value string) {
		all = append(all, report.Fault{Text: text, Advice: "set " + value + " in the chart's values"})
	}

	domain := c.network().domain
	otherDomain := false
	lacksDomain := func(values []string) bool {
		return domain != "" && domain != "cluster.local" && !slices.Contains(values, domain)
	}

	for _, d := range c.ingressDeployments() {
		otherDomain = otherDomain || lacksDomain(c.ConfigMaps.setting(d.Namespace, &d.Spec.Template.Spec, "cluster-domain"))
	}

	if d := c.MinatoDNS(); d != nil {
		otherDomain = otherDomain || lacksDomain(c.ConfigMaps.setting(d.Namespace, &d.Spec.Template.Spec, "cluster-domain"))
	}
	if otherDomain {
		need("the cluster's domain is "+domain+", and minato's pods assume another one", "clusterDomain="+domain)
	}

	if c.MinatoServesDNS() && !getsQueries(c.MinatoDNS()) {
		all = append(all, report.Fault{
			Text: "the DNS pods have set the label " + model.DNSSelector + " on themselves, so " +
				"a rollback to an older release would leave the cluster without DNS",
			Advice: "run `" + MigrateCommand("switch", []Component{DNS}, nil) + "`, or set dns.serve=true in the chart's values",
		})
	}

	if len(c.Agents()) > 0 && c.balancerSetting("health-port") == "" &&
		slices.ContainsFunc(c.ciliums(), c.ciliumHoldsHealthPort) {
		need("Cilium uses port 10256, so the probes of the agents fail",
			fmt.Sprint("agent.config.health-port=", model.AlternateHealthPort))
	}

	if !slices.ContainsFunc(c.Agents(), c.AgentsServeProxy) {
		return all
	}

	oldProxy := c.hasOtherProxy()
	told := c.balancerSetting("api-server") != "" || slices.ContainsFunc(c.own(controllerName), hasReadyPod)
	if !told && (!oldProxy || (len(c.KubeProxies()) > 0 && !AnyRunning(c.KubeProxies()))) {
		need("without kube-proxy, the agent of a new node cannot find the API", "agent.config.api-server")
	}

	if pods := c.network().pods; pods != "" && !oldProxy && c.ConfigMaps.Data(SystemNamespace, "kube-proxy") == nil &&
		c.balancerSetting("cluster-cidr")+c.balancerSetting("detect-local-mode") == "" {
		need("without kube-proxy's ConfigMap, the agent of a new node does not know the pod CIDR",
			"agent.config.cluster-cidr={"+pods+"}")
	}
	return all
}
