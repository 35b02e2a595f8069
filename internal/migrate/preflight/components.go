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
	c, err := readJobs(ctx, client)
	if err != nil {
		return report.Overview{}, err
	}
	return overviewOf(c), cmp.Or(c.ReadErrors...)
}

func overviewOf(c *Cluster) report.Overview {
	o := report.Overview{
		Installed:       c.installed(),
		Hints:           neededValues(c),
		AdvertisedByCNI: podNetworkRoutes(c),
		Warnings:        append(withoutPool(c), c.undoneSteps()...),
	}

	for _, judge := range []func(*Cluster, *report.ClusterComponent){judgeProxy, judgeDNS, judgeBalancer, judgeIngress} {
		j := report.ClusterComponent{ServedBy: []string{}}
		judge(c, &j)
		if !c.knowsAll() { // the server may be among the objects that were not read
			j.Outages = nil
		}
		o.Components = append(o.Components, j)
	}

	for _, r := range refusedPods(c) {
		o.Faults = append(o.Faults, r.Fault)
	}
	return o
}

func checkJobs(c *checker) {
	o := overviewOf(c.Cluster)
	if s := c.LoadBalancers; s != nil && c.AgentsServeLoadBalancers() && !slices.ContainsFunc(c.speakers(), c.yieldsTo) {
		plan := announce.New(s)
		o.AddAddressOutages(report.PlannedAddresses(plan), report.CountAllocation(s, plan))
	}

	c.report.Components = o.Components
	for _, j := range o.Components {
		for _, f := range j.Outages {
			c.block(bySteps, Component(j.Name), TopicUnserved, f.Text, f.Advice)
		}
	}

	for _, r := range refusedPods(c.Cluster) {
		c.add(Blocks, r.component, TopicPods, r.Text, r.Advice)
	}

	for _, f := range o.Hints {
		c.add(Differs, AllComponents, "values", f.Text, f.Advice)
	}
}

func hasReadyPod(d *appsv1.Deployment) bool {
	return d.Status.ReadyReplicas+d.Status.AvailableReplicas > 0
}

// judgeProxy looks for nodes without a proxy. It knows none that runs outside of pods, unless the distribution has it.
func judgeProxy(c *Cluster, j *report.ClusterComponent) {
	j.Name = report.ComponentProxy
	j.Needed = true
	for _, o := range otherProxies(c) {
		j.AddProvider(o.name)
	}

	if c.HasBuiltInKubeProxy() {
		j.AddProvider("kube-proxy")
	}

	everywhere := len(j.ServedBy) > 0
	kubeProxy, agent := map[string]bool{}, map[string]bool{} // by node
	for _, p := range where(c.SystemPods, kube.IsPodReady) {
		kubeProxy[p.Spec.NodeName] = kubeProxy[p.Spec.NodeName] || containerOf(&p.Spec, "kube-proxy") != nil
	}

	agents := slices.DeleteFunc(c.Agents(), func(d *appsv1.DaemonSet) bool { return !c.AgentsServeProxy(d) })
	for _, p := range c.MinatoPods.podsOf(AgentName) {
		agent[p.Spec.NodeName] = agent[p.Spec.NodeName] || (len(agents) > 0 && kube.IsPodReady(p))
	}

	sets := c.KubeProxies()
	var bare []string
	for _, n := range where(c.Nodes, func(n *corev1.Node) bool { return NeedsProxy(n) && IsNodeReady(n) }) {
		covers := func(d *appsv1.DaemonSet) bool { // its pods may be in another namespace
			return !IsStopped(d) && SchedulesOnNode(d, n) && d.Status.NumberReady >= max(1, d.Status.DesiredNumberScheduled)
		}

		old, own := kubeProxy[n.Name] || slices.ContainsFunc(sets, covers), agent[n.Name] || slices.ContainsFunc(agents,
			covers)
		if old {
			j.AddProvider("kube-proxy")
		}
		if own {
			j.AddProvider(AgentName)
		}
		if !old && !own {
			bare = append(bare, n.Name)
		}
	}

	slices.Sort(j.ServedBy)
	if len(bare) > 0 && !everywhere && len(sets)+len(agents)+len(c.StaticKubeProxies()) > 0 {
		j.AddOutage("neither kube-proxy nor an agent is ready on "+AbbreviateList(bare)+
			", so Services fail there, or route to stale "+
			"endpoints",
			"`kubectl describe daemonset` says why; `"+MigrateCommand("revert", []Component{Proxy},
				nil)+"` starts a stopped kube-proxy")
	}
}

// judgeDNS goes by the endpoints of the DNS Services, because they decide who gets the queries.
func judgeDNS(c *Cluster, j *report.ClusterComponent) {
	j.Name = report.ComponentDNS
	j.Needed = true
	services := c.DNSServices()
	if len(services) == 0 && c.MinatoDNS() != nil && c.Distribution() != OpenShift {
		j.AddOutage("kube-system has no DNS Service, so no pod gets queries",
			"set dns.clusterIP in the chart's values to the clusterDNS of the kubelets")
	}
	if addr := strayClusterDNS(c); addr != "" && len(services) > 0 {
		j.AddOutage("the kubelets send queries to "+addr+", but no Service has this address",
			"create Service "+nameOf(services[0])+" again with this clusterIP, or correct the ConfigMap "+kubeletConfig)
	}

	for _, s := range services {
		served := c.DNSSlices == nil // then nothing is known
		for _, slice := range c.DNSSlices {
			for _, e := range slice.Endpoints {
				if slice.Labels[discoveryv1.LabelServiceName] == s.Name &&
					(ptr.Deref(e.Conditions.Ready, true) || ptr.Deref(e.Conditions.Serving, false)) {
					served = true
					j.AddProvider(dnsProgram(c, e.TargetRef))
				}
			}
		}

		if !served && (c.Distribution() != GKE || c.MinatoServesDNS()) { // Cloud DNS needs no pods
			j.AddOutage("Service "+nameOf(s)+" has no ready endpoint, so DNS is down; it selects {"+
				labels.Set(s.Spec.Selector).String()+"}", dnsAdvice(c, s))
		}
	}
	slices.Sort(j.ServedBy)
}

// strayClusterDNS returns the DNS address of pods if it is in the range of Services, and leads nowhere. Other addresses
// belong to caches on the nodes.
func strayClusterDNS(c *Cluster) string {
	addr := kubeadmNetwork(c).dns
	inRange := false
	if !addr.IsValid() || len(c.running("node-cache")) > 0 {
		return ""
	}

	near := netip.PrefixFrom(addr, addr.BitLen()-8) // kubeadm takes the tenth address, and the API has the first
	for _, s := range c.Services {
		for _, text := range append([]string{s.Spec.ClusterIP}, s.Spec.ClusterIPs...) {
			own, _ := netip.ParseAddr(text)
			if own == addr {
				return ""
			}
			inRange = inRange || near.Contains(own)
		}
	}

	if !inRange {
		return ""
	}
	return addr.String()
}

func dnsAdvice(c *Cluster, s *corev1.Service) string {
	if c.MinatoServesDNS() && c.missesMinato(s) != "" { // a switch would refuse to run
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

// dnsProgram names the program behind an endpoint.
func dnsProgram(c *Cluster, target *corev1.ObjectReference) string {
	p := first(c.SystemPods, func(p *corev1.Pod) bool { return target != nil && p.Name == target.Name })
	switch {
	case p != nil && strings.HasPrefix(p.Labels[NameLabel], "minato-"):
		return p.Labels[NameLabel]
	case p != nil && containerOf(&p.Spec, "coredns") != nil:
		return "CoreDNS"
	}
	return "another server"
}

// judgeBalancer needs a program only if there are pools and Services for them. Without pools, a cloud may do the job.
func judgeBalancer(c *Cluster, j *report.ClusterComponent) {
	j.Name = report.ComponentLoadBalancer
	j.Needed = c.hasPools() && len(balanced(c)) > 0
	ready := func(d *appsv1.DaemonSet) bool { return !IsStopped(d) && d.Status.NumberReady > 0 }
	yields := slices.ContainsFunc(c.speakers(), c.yieldsTo)
	if slices.ContainsFunc(c.speakers(), ready) {
		j.AddProvider("MetalLB")
	}
	if j.Needed && c.AgentsServeLoadBalancers() && slices.ContainsFunc(c.Agents(), ready) &&
		(!yields || len(where(c.Nodes, IsNodeTakenOver)) > 0) {
		j.AddProvider(AgentName)
	}
	if j.Needed && len(j.ServedBy) == 0 && (len(c.speakers()) > 0 || c.AgentsServeLoadBalancers()) {
		j.AddOutage("neither a speaker of MetalLB nor an agent announces the addresses of the pools",
			"`kubectl describe daemonset` says why. The agents leave the addresses alone while MetalLB has pods")
	}

	if all := c.own(controllerName); j.Needed && !yields && len(all) > 0 && !slices.ContainsFunc(all, hasReadyPod) {
		j.AddOutage("no pod of "+controllerName+" is ready, so new Services get no address",
			"`kubectl describe deployment` says why")
	}
}

// balanced returns the Services of type LoadBalancer that have the class of the agents.
func balanced(c *Cluster) []*corev1.Service {
	balancing := model.LoadBalancing{Class: c.balancerSetting("load-balancer-class")}
	return where(c.Services, func(o *corev1.Service) bool {
		return o.Spec.Type == corev1.ServiceTypeLoadBalancer && balancing.Serves(&source.ConvertService(o).Service)
	})
}

// withoutPool warns of Services that wait for a pool. That is no outage, because a new installation has none either.
func withoutPool(c *Cluster) []report.Fault {
	if c.hasPools() || !c.AgentsServeLoadBalancers() || c.MayUseCloudLB() || !c.knowsAll() {
		return nil
	}

	var waiting []string
	for _, s := range balanced(c) {
		if len(s.Status.LoadBalancer.Ingress) == 0 {
			waiting = append(waiting, nameOf(s))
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

// podNetworkRoutes reports whether Calico or kube-router is set up to advertise load balancer addresses.
func podNetworkRoutes(c *Cluster) bool {
	return slices.ContainsFunc(c.CustomObjects[calicoBGP], func(o unstructured.Unstructured) bool {
		ranges, _, _ := unstructured.NestedSlice(o.Object, "spec", "serviceLoadBalancerIPs")
		return len(ranges) > 0
	}) || slices.ContainsFunc(c.running("kube-router"), func(d *appsv1.DaemonSet) bool {
		on, _ := ContainerFlag(containerOf(&d.Spec.Template.Spec, "kube-router"), "advertise-loadbalancer-ip")
		return on == "true"
	})
}
