package preflight

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/kubernetes"
	"k8s.io/utils/ptr"

	"minato/internal/inspect/report"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// TopicUnserved is the topic of findings about a job that is needed, and that nobody serves.
const TopicUnserved = "unserved"

// ReadOverview reads who serves the jobs of a cluster. It knows nothing about single addresses.
func ReadOverview(ctx context.Context, client kubernetes.Interface) (report.Overview, error) {
	c, err := readComponents(ctx, client)
	if err != nil {
		return report.Overview{}, err
	}
	return buildOverview(c), cmp.Or(c.ReadErrors...)
}

func buildOverview(c *Cluster) report.Overview {
	overview := report.Overview{
		Installed:       c.isInstalled(),
		Hints:           missingChartValues(c),
		AdvertisedByCNI: cniAdvertisesAddresses(c),
		Warnings:        append(missingPoolWarnings(c), c.missingSteps()...),
	}

	for _, assess := range []func(*Cluster, *report.ClusterComponent){assessProxy, assessDNS, assessLoadBalancer, assessIngress} {
		status := report.ClusterComponent{ServedBy: []string{}}
		assess(c, &status)
		if !c.isFullyRead() { // the server may be among the objects that were not read
			status.Outages = nil
		}
		overview.Components = append(overview.Components, status)
	}

	for _, r := range findRejectedWorkloads(c) {
		overview.Faults = append(overview.Faults, r.Fault)
	}
	return overview
}

func checkComponents(c *checker) {
	overview := buildOverview(c.Cluster)
	if s := c.LoadBalancers; s != nil && c.AgentsServeLoadBalancers() && !slices.ContainsFunc(c.metalLBSpeakers(), c.agentsYieldTo) {
		plan := announce.New(s)
		overview.AddAddressOutages(report.PlannedAddresses(plan), report.CountAllocation(s, plan))
	}

	c.report.Components = overview.Components
	for _, status := range overview.Components {
		for _, f := range status.Outages {
			c.addBlocker(remedySteps, Component(status.Name), TopicUnserved, f.Text, f.Advice)
		}
	}

	for _, r := range findRejectedWorkloads(c.Cluster) {
		c.addFinding(Blocks, r.component, TopicPods, r.Text, r.Advice)
	}

	for _, f := range overview.Hints {
		c.addFinding(Differs, AllComponents, "values", f.Text, f.Advice)
	}
}

func hasReadyPod(d *appsv1.Deployment) bool {
	return d.Status.ReadyReplicas+d.Status.AvailableReplicas > 0
}

// assessProxy looks for nodes without a proxy. It knows none that runs outside of pods, unless the distribution has it.
func assessProxy(c *Cluster, status *report.ClusterComponent) {
	status.Name = report.ComponentProxy
	status.Needed = true
	for _, o := range findOtherProxies(c) {
		status.AddProvider(o.name)
	}

	if c.HasBuiltInKubeProxy() {
		status.AddProvider("kube-proxy")
	}

	coversAllNodes := len(status.ServedBy) > 0
	kubeProxyReady, agentReady := map[string]bool{}, map[string]bool{} // by node
	for _, p := range filterItems(c.SystemPods, kube.IsPodReady) {
		kubeProxyReady[p.Spec.NodeName] = kubeProxyReady[p.Spec.NodeName] || findContainer(&p.Spec, "kube-proxy") != nil
	}

	agents := slices.DeleteFunc(c.Agents(), func(d *appsv1.DaemonSet) bool { return !c.AgentsServeProxy(d) })
	for _, p := range c.MinatoPods.forWorkload(AgentName) {
		agentReady[p.Spec.NodeName] = agentReady[p.Spec.NodeName] || (len(agents) > 0 && kube.IsPodReady(p))
	}

	kubeProxies := c.KubeProxies()
	var nodesWithoutProxy []string
	for _, n := range filterItems(c.Nodes, func(n *corev1.Node) bool { return NeedsProxy(n) && IsNodeReady(n) }) {
		covers := func(d *appsv1.DaemonSet) bool { // its pods may be in another namespace
			return !IsStopped(d) && SchedulesOnNode(d, n) && d.Status.NumberReady >= max(1, d.Status.DesiredNumberScheduled)
		}

		old, own := kubeProxyReady[n.Name] || slices.ContainsFunc(kubeProxies, covers), agentReady[n.Name] || slices.ContainsFunc(agents,
			covers)
		if old {
			status.AddProvider("kube-proxy")
		}
		if own {
			status.AddProvider(AgentName)
		}
		if !old && !own {
			nodesWithoutProxy = append(nodesWithoutProxy, n.Name)
		}
	}

	slices.Sort(status.ServedBy)
	if len(nodesWithoutProxy) > 0 && !coversAllNodes && len(kubeProxies)+len(agents)+len(c.StaticKubeProxies()) > 0 {
		status.AddOutage("neither kube-proxy nor an agent is ready on "+AbbreviateList(nodesWithoutProxy)+
			", so Services fail there, or route to stale "+
			"endpoints",
			"`kubectl describe daemonset` says why; `"+MigrateCommand("revert", []Component{Proxy},
				nil)+"` starts a stopped kube-proxy")
	}
}

// assessDNS goes by the endpoints of the DNS Services, because they decide who gets the queries.
func assessDNS(c *Cluster, status *report.ClusterComponent) {
	status.Name = report.ComponentDNS
	status.Needed = true
	services := c.DNSServices()
	if len(services) == 0 && c.MinatoDNS() != nil && c.Distribution() != OpenShift {
		status.AddOutage("kube-system has no DNS Service, so no pod gets queries",
			"set dns.clusterIP in the chart's values to the clusterDNS of the kubelets")
	}
	if addr := danglingClusterDNS(c); addr != "" && len(services) > 0 {
		status.AddOutage("the kubelets send queries to "+addr+", but no Service has this address",
			"create Service "+namespacedName(services[0])+" again with this clusterIP, or correct the ConfigMap "+kubeletConfigMapName)
	}

	for _, s := range services {
		served := c.DNSSlices == nil // then nothing is known
		for _, slice := range c.DNSSlices {
			for _, e := range slice.Endpoints {
				if slice.Labels[discoveryv1.LabelServiceName] == s.Name &&
					(ptr.Deref(e.Conditions.Ready, true) || ptr.Deref(e.Conditions.Serving, false)) {
					served = true
					status.AddProvider(dnsServerName(c, e.TargetRef))
				}
			}
		}

		if !served && (c.Distribution() != GKE || c.MinatoServesDNS()) { // Cloud DNS needs no pods
			status.AddOutage("Service "+namespacedName(s)+" has no ready endpoint, so DNS is down; it selects {"+
				labels.Set(s.Spec.Selector).String()+"}", dnsOutageAdvice(c, s))
		}
	}
	slices.Sort(status.ServedBy)
}

// danglingClusterDNS returns the DNS address of pods if it is in the range of Services, and leads nowhere. Other addresses
// belong to caches on the nodes.
func danglingClusterDNS(c *Cluster) string {
	addr := kubeadmNetwork(c).clusterDNS
	inRange := false
	if !addr.IsValid() || len(c.daemonSetsRunning("node-cache")) > 0 {
		return ""
	}

	serviceRange := netip.PrefixFrom(addr, addr.BitLen()-8) // kubeadm takes the tenth address, and the API has the first
	for _, s := range c.Services {
		for _, text := range append([]string{s.Spec.ClusterIP}, s.Spec.ClusterIPs...) {
			clusterIP, _ := netip.ParseAddr(text)
			if clusterIP == addr {
				return ""
			}
			inRange = inRange || serviceRange.Contains(clusterIP)
		}
	}

	if !inRange {
		return ""
	}
	return addr.String()
}

func dnsOutageAdvice(c *Cluster, s *corev1.Service) string {
	if c.MinatoServesDNS() && c.dnsServiceMismatch(s) != "" { // a switch would refuse to run
		return "give it the selector " + model.DNSSelector + " and the targetPort 53"
	}
	if d := c.MinatoDNS(); d != nil && hasReadyPod(d) {
		return "the pods of minato-dns are ready; send the queries to them with `" +
			MigrateCommand("switch", []Component{DNS},
				nil) + "`"
	}
	return "`kubectl -n kube-system describe deployments` says why; `" + MigrateCommand("revert", []Component{DNS}, nil) +
		"` starts a stopped CoreDNS"
}

// dnsServerName names the program behind an endpoint.
func dnsServerName(c *Cluster, target *corev1.ObjectReference) string {
	p := findItem(c.SystemPods, func(p *corev1.Pod) bool { return target != nil && p.Name == target.Name })
	switch {
	case p != nil && strings.HasPrefix(p.Labels[NameLabel], "minato-"):
		return p.Labels[NameLabel]
	case p != nil && findContainer(&p.Spec, "coredns") != nil:
		return "CoreDNS"
	}
	return "another server"
}

// assessLoadBalancer needs a program only if there are pools and Services for them. Without pools, a cloud may do the job.
func assessLoadBalancer(c *Cluster, status *report.ClusterComponent) {
	status.Name = report.ComponentLoadBalancer
	status.Needed = c.hasPools() && len(agentClassServices(c)) > 0
	ready := func(d *appsv1.DaemonSet) bool { return !IsStopped(d) && d.Status.NumberReady > 0 }
	yields := slices.ContainsFunc(c.metalLBSpeakers(), c.agentsYieldTo)
	if slices.ContainsFunc(c.metalLBSpeakers(), ready) {
		status.AddProvider("MetalLB")
	}
	if status.Needed && c.AgentsServeLoadBalancers() && slices.ContainsFunc(c.Agents(), ready) &&
		(!yields || len(filterItems(c.Nodes, IsNodeTakenOver)) > 0) {
		status.AddProvider(AgentName)
	}
	if status.Needed && len(status.ServedBy) == 0 && (len(c.metalLBSpeakers()) > 0 || c.AgentsServeLoadBalancers()) {
		status.AddOutage("neither a speaker of MetalLB nor an agent announces the addresses of the pools",
			"`kubectl describe daemonset` says why. The agents leave the addresses alone while MetalLB has pods")
	}

	if all := c.minatoWorkloads(controllerName); status.Needed && !yields && len(all) > 0 && !slices.ContainsFunc(all, hasReadyPod) {
		status.AddOutage("no pod of "+controllerName+" is ready, so new Services get no address",
			"`kubectl describe deployment` says why")
	}
}

// agentClassServices returns the Services of type LoadBalancer that have the class of the agents.
func agentClassServices(c *Cluster) []*corev1.Service {
	balancing := model.LoadBalancing{Class: c.effectiveAgentSetting("load-balancer-class")}
	return filterItems(c.Services, func(o *corev1.Service) bool {
		return o.Spec.Type == corev1.ServiceTypeLoadBalancer && balancing.Serves(&source.ConvertService(o).Service)
	})
}

// missingPoolWarnings warns of Services that wait for a pool. That is no outage, because a new installation has none either.
func missingPoolWarnings(c *Cluster) []report.Fault {
	if c.hasPools() || !c.AgentsServeLoadBalancers() || c.MayUseCloudLB() || !c.isFullyRead() {
		return nil
	}

	var waiting []string
	for _, s := range agentClassServices(c) {
		if len(s.Status.LoadBalancer.Ingress) == 0 {
			waiting = append(waiting, namespacedName(s))
		}
	}

	if len(waiting) == 0 {
		return nil
	}

	advice := "create an IPAddressPool in namespace " + c.PoolNamespace() + "; see docs/guides/loadbalancer.md"
	if runsServiceLB(c) {
		advice = "use their NodePorts, or replace ServiceLB with a pool; see docs/migrate/k3s.md"
	}

	return []report.Fault{{
		Text:   "there is no address pool, so these load balancers have no address: " + AbbreviateList(waiting),
		Advice: advice,
	}}
}

// cniAdvertisesAddresses reports whether Calico or kube-router is set up to advertise load balancer addresses.
func cniAdvertisesAddresses(c *Cluster) bool {
	return slices.ContainsFunc(c.CustomObjects[calicoBGPConfigurations], func(o unstructured.Unstructured) bool {
		ranges, _, _ := unstructured.NestedSlice(o.Object, "spec", "serviceLoadBalancerIPs")
		return len(ranges) > 0
	}) || slices.ContainsFunc(c.daemonSetsRunning("kube-router"), func(d *appsv1.DaemonSet) bool {
		on, _ := ContainerFlag(findContainer(&d.Spec.Template.Spec, "kube-router"), "advertise-loadbalancer-ip")
		return on == "true"
	})
}
