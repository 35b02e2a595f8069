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

// TopicUnserved is the topic of findings about a required component that is down.
const TopicUnserved = "unserved"

// ReadOverview reads the cluster and reports which software serves each component. It does not check individual load
// balancer addresses.
func ReadOverview(ctx context.Context, client kubernetes.Interface) (report.Overview, error) {
	c, err := readComponents(ctx, client)
	if err != nil {
		return report.Overview{}, err
	}
	return buildOverview(c), cmp.Or(c.ReadErrors...)
}

func buildOverview(c *Cluster) report.Overview {
	overview := report.Overview{
		Installed:       c.isMinatoInstalled(),
		MissingValues:   missingChartValues(c),
		AdvertisedByCNI: cniAdvertisesAddresses(c),
		Warnings:        append(missingPoolWarnings(c), c.skippedManualSteps()...),
	}

	assessors := []func(*Cluster, *report.ClusterComponent){assessProxy, assessDNS, assessLoadBalancer, assessIngress}
	for _, assess := range assessors {
		status := report.ClusterComponent{ServedBy: []string{}}
		assess(c, &status)
		if !c.isFullyRead() { // with objects unread, an apparent outage may not be real
			status.Outages = nil
		}
		overview.Components = append(overview.Components, status)
	}

	for _, r := range findRejectedWorkloads(c) {
		overview.Faults = append(overview.Faults, r.Fault)
	}
	return overview
}

// checkComponents adds the overview to the report, and turns its outages and hints into findings.
func checkComponents(c *checker) {
	overview := buildOverview(c.Cluster)
	snapshot := c.LoadBalancers
	if snapshot != nil && c.AgentsServeLoadBalancers() && !c.yieldsToMetalLB() {
		plan := announce.New(snapshot)
		overview.AddAddressOutages(report.PlannedAddresses(plan), report.CountAllocation(snapshot, plan))
	}

	c.report.Components = overview.Components
	for _, status := range overview.Components {
		for _, f := range status.Outages {
			c.addBlocker(remedyReportSteps, Component(status.Name), TopicUnserved, f.Text, f.Advice)
		}
	}

	for _, r := range findRejectedWorkloads(c.Cluster) {
		c.addFinding(Blocks, r.component, TopicPods, r.Text, r.Advice)
	}

	for _, f := range overview.MissingValues {
		c.addFinding(Differs, AllComponents, "values", f.Text, f.Advice)
	}
}

func hasReadyPod(d *appsv1.Deployment) bool {
	return d.Status.ReadyReplicas+d.Status.AvailableReplicas > 0
}

// assessProxy records which Service proxies run, and reports an outage for nodes without one. It cannot see a proxy
// that runs outside of pods, unless the distribution has one built in.
func assessProxy(c *Cluster, status *report.ClusterComponent) {
	status.Name = report.ComponentProxy
	status.Needed = true
	for _, o := range findOtherProxies(c) {
		status.AddProvider(o.name)
	}
	if c.HasBuiltInKubeProxy() {
		status.AddProvider("kube-proxy")
	}

	// The proxies found so far are part of the CNI plugin or the distribution, so they run on every node.
	coversAllNodes := len(status.ServedBy) > 0

	kubeProxyReady := map[string]bool{} // by node name
	for _, p := range filterItems(c.SystemPods, kube.IsPodReady) {
		if findContainer(&p.Spec, "kube-proxy") != nil {
			kubeProxyReady[p.Spec.NodeName] = true
		}
	}

	agents := slices.DeleteFunc(c.Agents(), func(d *appsv1.DaemonSet) bool { return !c.AgentsServeProxy(d) })
	agentReady := map[string]bool{} // by node name
	for _, p := range c.MinatoPods.forWorkload(AgentName) {
		if len(agents) > 0 && kube.IsPodReady(p) {
			agentReady[p.Spec.NodeName] = true
		}
	}

	kubeProxies := c.KubeProxies()
	var nodesWithoutProxy []string
	for _, n := range filterItems(c.Nodes, func(n *corev1.Node) bool { return NeedsProxy(n) && IsNodeReady(n) }) {
		// A fully ready DaemonSet covers the node even if no pod was seen, because its namespace may not have been read.
		coversNode := func(d *appsv1.DaemonSet) bool {
			return !IsStopped(d) && SchedulesOnNode(d, n) && d.Status.NumberReady >= max(1, d.Status.DesiredNumberScheduled)
		}
		hasKubeProxy := kubeProxyReady[n.Name] || slices.ContainsFunc(kubeProxies, coversNode)
		hasAgent := agentReady[n.Name] || slices.ContainsFunc(agents, coversNode)

		if hasKubeProxy {
			status.AddProvider("kube-proxy")
		}
		if hasAgent {
			status.AddProvider(AgentName)
		}
		if !hasKubeProxy && !hasAgent {
			nodesWithoutProxy = append(nodesWithoutProxy, n.Name)
		}
	}
	slices.Sort(status.ServedBy)

	proxyInstalled := len(kubeProxies)+len(agents)+len(c.StaticKubeProxies()) > 0
	if len(nodesWithoutProxy) > 0 && !coversAllNodes && proxyInstalled {
		revert := MigrateCommand("revert", []Component{Proxy}, nil)
		status.AddOutage("neither kube-proxy nor an agent is ready on "+AbbreviateList(nodesWithoutProxy)+
			", so Services fail there, or route to stale endpoints",
			"`kubectl describe daemonset` says why; `"+revert+"` starts a stopped kube-proxy")
	}
}

// assessDNS records which servers answer DNS queries, and reports DNS outages. It looks at the endpoints of the DNS
// Services, because they determine which pods receive the queries.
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
			"create Service "+namespacedName(services[0])+" again with this clusterIP, or correct the ConfigMap "+
				kubeletConfigMapName)
	}

	// A Service works if it has an endpoint that is ready, or terminating but still serving.
	for _, s := range services {
		served := c.DNSSlices == nil // without EndpointSlices, assume that DNS works
		for _, slice := range c.DNSSlices {
			if slice.Labels[discoveryv1.LabelServiceName] != s.Name {
				continue
			}
			for _, e := range slice.Endpoints {
				if ptr.Deref(e.Conditions.Ready, true) || ptr.Deref(e.Conditions.Serving, false) {
					served = true
					status.AddProvider(dnsServerName(c, e.TargetRef))
				}
			}
		}

		if !served && (c.Distribution() != GKE || c.MinatoServesDNS()) { // on GKE, Cloud DNS may answer without any pods
			status.AddOutage("Service "+namespacedName(s)+" has no ready endpoint, so DNS is down; it selects {"+
				labels.Set(s.Spec.Selector).String()+"}", dnsOutageAdvice(c, s))
		}
	}
	slices.Sort(status.ServedBy)
}

// danglingClusterDNS returns the kubelets' clusterDNS address if no Service has that ClusterIP, and "" otherwise. It
// ignores an address outside the Service range, which belongs to a node-local DNS cache.
func danglingClusterDNS(c *Cluster) string {
	addr := kubeadmNetwork(c).clusterDNS
	if !addr.IsValid() || len(c.daemonSetsOf("node-cache")) > 0 {
		return ""
	}

	// The Service range is unknown, so check whether any ClusterIP differs from addr only in the last byte. With kubeadm,
	// the API server's does: it is the first address of the range, and DNS has the tenth.
	serviceRange := netip.PrefixFrom(addr, addr.BitLen()-8)
	inRange := false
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

// dnsOutageAdvice says how to repair a DNS Service that has no ready endpoint.
func dnsOutageAdvice(c *Cluster, s *corev1.Service) string {
	if c.MinatoServesDNS() && c.dnsServiceMismatch(s) != "" { // do not advise a switch, which would reject this Service
		return "give it the selector " + model.DNSSelector + " and the targetPort 53"
	}
	if d := c.MinatoDNS(); d != nil && hasReadyPod(d) {
		return "the pods of minato-dns are ready; send the queries to them with `" +
			MigrateCommand("switch", []Component{DNS}, nil) + "`"
	}
	return "`kubectl -n kube-system describe deployments` says why; `" + MigrateCommand("revert", []Component{DNS}, nil) +
		"` starts a stopped CoreDNS"
}

// dnsServerName returns the name of the DNS server that runs in an endpoint's target pod.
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

// assessLoadBalancer records which software serves LoadBalancer Services, and reports outages.
func assessLoadBalancer(c *Cluster, status *report.ClusterComponent) {
	status.Name = report.ComponentLoadBalancer
	assessPools(c, status)

	// ServiceLB announces no address of a pool, so it is added last, where it cannot hide an outage of the pools.
	if runsServiceLB(c) {
		status.AddProvider("ServiceLB")
	}
}

// assessPools records whether MetalLB or the agents announce addresses, and reports outages. The component is required
// only if there are pools and Services that use them. Without pools, a cloud provider may serve the load balancers.
func assessPools(c *Cluster, status *report.ClusterComponent) {
	status.Needed = c.hasPools() && len(agentLoadBalancers(c)) > 0

	isReady := func(d *appsv1.DaemonSet) bool { return !IsStopped(d) && d.Status.NumberReady > 0 }
	if slices.ContainsFunc(c.metalLBSpeakers(), isReady) {
		status.AddProvider("MetalLB")
	}
	if !status.Needed {
		return
	}

	yields := c.yieldsToMetalLB()
	agentsReady := c.AgentsServeLoadBalancers() && slices.ContainsFunc(c.Agents(), isReady)
	// While MetalLB runs, the agents serve only the nodes that a migration has handed over.
	if agentsReady && (!yields || len(filterItems(c.Nodes, IsNodeTakenOver)) > 0) {
		status.AddProvider(AgentName)
	}

	if len(status.ServedBy) == 0 && (len(c.metalLBSpeakers()) > 0 || c.AgentsServeLoadBalancers()) {
		status.AddOutage("neither a speaker of MetalLB nor an agent announces the addresses of the pools",
			"`kubectl describe daemonset` says why. The agents leave the addresses alone while MetalLB has pods")
	}

	controllers := c.minatoWorkloads(controllerName)
	if !yields && len(controllers) > 0 && !slices.ContainsFunc(controllers, hasReadyPod) {
		status.AddOutage("no pod of "+controllerName+" is ready, so new Services get no address",
			"`kubectl describe deployment` says why")
	}
}

// agentLoadBalancers returns the LoadBalancer Services whose class the agents serve.
func agentLoadBalancers(c *Cluster) []*corev1.Service {
	balancing := model.LoadBalancing{Class: c.effectiveAgentSetting("load-balancer-class")}
	return filterItems(c.Services, func(o *corev1.Service) bool {
		return o.Spec.Type == corev1.ServiceTypeLoadBalancer && balancing.Serves(&source.ConvertService(o).Service)
	})
}

// missingPoolWarnings warns about LoadBalancer Services that have no address because no pool exists. This is not an
// outage, because a new installation has no pool either.
func missingPoolWarnings(c *Cluster) []report.Fault {
	if c.hasPools() || !c.AgentsServeLoadBalancers() || c.MayUseCloudLB() || !c.isFullyRead() {
		return nil
	}

	var waiting []string
	for _, s := range agentLoadBalancers(c) {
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

// cniAdvertisesAddresses reports whether Calico or kube-router is configured to advertise load balancer addresses.
func cniAdvertisesAddresses(c *Cluster) bool {
	calicoAdvertises := func(config unstructured.Unstructured) bool {
		ranges, _, _ := unstructured.NestedSlice(config.Object, "spec", "serviceLoadBalancerIPs")
		return len(ranges) > 0
	}
	if slices.ContainsFunc(c.CustomObjects[calicoBGPConfigurations], calicoAdvertises) {
		return true
	}

	return slices.ContainsFunc(c.daemonSetsOf("kube-router"), func(d *appsv1.DaemonSet) bool {
		container := findContainer(&d.Spec.Template.Spec, "kube-router")
		advertise, _ := ContainerFlag(container, "advertise-loadbalancer-ip")
		return advertise == "true"
	})
}
