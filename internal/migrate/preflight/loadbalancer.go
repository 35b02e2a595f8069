package preflight

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/metallb"
)

// effectiveAgentSetting returns a setting of the first agent DaemonSet, from its flags or else from its configuration
// file. It returns "" if the setting is unset or no agents are installed.
func (c *Cluster) effectiveAgentSetting(key string) string {
	agents := c.Agents()
	if len(agents) == 0 {
		return ""
	}
	flag, _ := ContainerFlag(&agents[0].Spec.Template.Spec.Containers[0], key)
	return cmp.Or(flag, c.ConfigMaps.agentSetting(agents[0], key))
}

// PoolNamespace returns the namespace in which the agents look for pools, and for MetalLB.
func (c *Cluster) PoolNamespace() string {
	return cmp.Or(c.effectiveAgentSetting("pool-namespace"), metallb.PoolConfigNamespace)
}

// legacyPoolConfig returns the pool configuration from the ConfigMap that MetalLB used up to v0.12, or "".
func (c *Cluster) legacyPoolConfig() string {
	return c.ConfigMaps.Data(c.PoolNamespace(), metallb.PoolConfigName)["config"]
}

// hasPools reports whether the cluster has MetalLB address pools, as IPAddressPools or in the legacy ConfigMap.
func (c *Cluster) hasPools() bool {
	return len(c.CustomObjects[metalLBPools]) > 0 || c.legacyPoolConfig() != ""
}

// metalLBSpeakers returns MetalLB's speaker DaemonSets, except for any that a tenant may have created.
func (c *Cluster) metalLBSpeakers() []*appsv1.DaemonSet {
	speakers := filterItems(c.DaemonSets, isSpeaker)
	return slices.DeleteFunc(speakers, func(d *appsv1.DaemonSet) bool {
		return c.mayBelongToTenant(d) && d.Namespace != c.PoolNamespace()
	})
}

// isSpeaker reports whether a DaemonSet runs MetalLB's speaker. Charts differ in their container names and labels, so
// the variable METALLB_NODE_NAME identifies a speaker too.
func isSpeaker(d *appsv1.DaemonSet) bool {
	pod := &d.Spec.Template.Spec
	if hasMetalLBPodLabel(d) && findContainer(pod, "speaker") != nil {
		return true
	}

	isNodeNameVar := func(v corev1.EnvVar) bool { return v.Name == "METALLB_NODE_NAME" }
	return len(pod.Containers) > 0 && slices.ContainsFunc(pod.Containers[0].Env, isNodeNameVar)
}

// hasMetalLBPodLabel reports whether a DaemonSet's pods have a label by which the agents recognize MetalLB.
func hasMetalLBPodLabel(d *appsv1.DaemonSet) bool {
	return source.HasMetalLBLabel(d.Spec.Template.Labels)
}

// yieldsToMetalLB reports whether the agents leave the load balancers to MetalLB. They do so while MetalLB speaker
// pods, recognized by their labels, run in the namespace of the address pools.
func (c *Cluster) yieldsToMetalLB() bool {
	return slices.ContainsFunc(c.metalLBSpeakers(), func(d *appsv1.DaemonSet) bool {
		return d.Namespace == c.PoolNamespace() && hasMetalLBPodLabel(d) && d.Status.CurrentNumberScheduled > 0
	})
}

// checkMetalLB lists a speaker DaemonSet in the report, and checks that its labels, namespace and load balancer class
// match the agents' settings.
func checkMetalLB(c *checker, speaker *appsv1.DaemonSet) {
	c.addImplementation(LoadBalancer, "MetalLB", "DaemonSet "+namespacedName(speaker), daemonSetState(speaker))

	advice := "migrate them with `" + MigrateCommand("switch", []Component{LoadBalancer}, nil) + "`"
	text := "MetalLB keeps the addresses while it runs"
	if IsStopped(speaker) {
		text = "MetalLB is stopped"
		advice = `to remove it, see "Remove MetalLB" in docs/migrate/metallb.md`
	}
	if speaker.Spec.Template.Labels[NameLabel] != "" { // installed by Helm, whose chart includes the CRDs as templates
		advice += ". `helm uninstall` deletes the pools too, unless a switch protects them"
	}
	c.addFinding(Note, LoadBalancer, "metallb", text, advice)

	if !hasMetalLBPodLabel(speaker) {
		c.addFinding(Blocks, LoadBalancer, "metallb",
			"the agents do not recognize the pods of "+namespacedName(speaker)+" as MetalLB, so both "+
				"would allocate addresses from the same pools",
			"give these pods the label "+source.MetalLBLabels[0]+", or install minato without the component loadbalancer")
	}

	if speaker.Namespace != c.PoolNamespace() {
		c.addFinding(Differs, LoadBalancer, "metallb", "MetalLB runs in namespace "+speaker.Namespace+
			", but the agents look for it and its pools in "+c.PoolNamespace(),
			"set agent.config.pool-namespace="+speaker.Namespace+" in the chart's values")
	}

	class, _ := ContainerFlag(speakerContainer(speaker), "lb-class")
	// A wrong class blocks the switch only if the agents are installed. A new installation gets the right class.
	if class != "" && class != c.effectiveAgentSetting("load-balancer-class") {
		level := Differs
		if len(c.Agents()) > 0 {
			level = Blocks
		}
		c.addFinding(level, LoadBalancer, "metallb",
			"MetalLB serves the load balancer class "+class+", and the agents do not",
			"set agent.config.load-balancer-class="+class+" in the chart's values before the switch")
	}
}

// isCloudNode reports whether a node's providerID may come from a cloud controller that creates load balancers.
func isCloudNode(n corev1.Node) bool {
	provider, _, _ := strings.Cut(n.Spec.ProviderID, ":")
	return !slices.Contains([]string{"", "k3s", "rke2", "kind", "talos", "metal3"}, provider)
}

func servicesWithCloudFinalizer(c *Cluster) (names []string) {
	for _, s := range c.Services {
		if slices.Contains(s.Finalizers, source.CloudFinalizer) {
			names = append(names, namespacedName(&s))
		}
	}
	return names
}

// checkFinalizers reports Services that still have a cloud controller's finalizer in a cluster without such a
// controller.
func checkFinalizers(c *checker) {
	if stale := servicesWithCloudFinalizer(c.Cluster); len(stale) > 0 && !c.MayUseCloudLB() {
		c.addFinding(Differs, LoadBalancer, "finalizer",
			"no cloud controller was found, but these Services have its finalizer: "+
				AbbreviateList(stale)+
				". They cannot be deleted, and minato leaves their addresses alone unless MetalLB has written them",
			"if that controller is gone, remove "+source.CloudFinalizer+" from their metadata.finalizers, and clear "+
				"their status.loadBalancer")
	}
}

// checkAddressAllocation warns if minato would start to allocate addresses as soon as it is installed. It also reports
// Services that request an address through a kube-vip or Cilium annotation.
func checkAddressAllocation(c *checker) {
	inPoolNamespace := func(pool unstructured.Unstructured) bool { return pool.GetNamespace() == c.PoolNamespace() }
	hasUsablePools := c.legacyPoolConfig() != "" || slices.ContainsFunc(c.CustomObjects[metalLBPools], inPoolNamespace)
	if len(c.Agents()) == 0 && !c.yieldsToMetalLB() && hasUsablePools {
		c.addFinding(Note, LoadBalancer, "allocation",
			"namespace "+c.PoolNamespace()+" has address pools and no running MetalLB, "+
				"so minato allocates and announces addresses as soon as it is installed",
			"to prevent that, set agent.components={proxy} in the chart's values")
	}

	balancing := model.LoadBalancing{Class: c.effectiveAgentSetting("load-balancer-class")}
	servicesByWarning := map[string][]string{}
	for _, o := range c.Services {
		s := &source.ConvertService(&o).Service
		for _, warning := range s.LoadBalancer.IgnoredAnnotations {
			// Report only annotations of other load balancers. The remaining ones have no effect today either.
			if warning.Code == model.ForeignAnnotation && balancing.Serves(s) {
				servicesByWarning[warning.Text] = append(servicesByWarning[warning.Text], namespacedName(&o))
			}
		}
	}

	// Each warning has the form "TEXT; ADVICE".
	for _, warning := range slices.Sorted(maps.Keys(servicesByWarning)) {
		text, advice, _ := strings.Cut(warning, "; ")
		c.addFinding(Differs, LoadBalancer, "annotations", AbbreviateList(servicesByWarning[warning])+": "+text, advice)
	}
}

// checkSourceRanges reports the Services at which clients outside the source ranges lose access once minato is both the
// Service proxy and the load balancer, because kube-proxy leaves some addresses open to them.
func checkSourceRanges(c *checker) {
	// The clients lose access with the later of the two switches.
	component := Proxy
	if slices.ContainsFunc(c.replaceableSpeakers(), func(d *appsv1.DaemonSet) bool { return !IsStopped(d) }) {
		component = LoadBalancer
	}
	isMigrated := component == Proxy && slices.ContainsFunc(c.Agents(), c.AgentsServeProxy)
	if c.LoadBalancers == nil || isMigrated {
		return
	}

	var services []string
	for svc := range c.LoadBalancers.Services() {
		if closed := newlyClosedFrontends(svc); len(closed) > 0 {
			services = append(services, svc.Name.String()+" ("+strings.Join(closed, ", ")+")")
		}
	}
	c.addFindingFor(services, Differs, component, "source-ranges",
		"with minato as Service proxy and load balancer, external clients outside the source ranges lose access to %s",
		"add the clients that need these addresses, such as a load balancer in front of the NodePorts, to the ranges")
}

// newlyClosedFrontends names the addresses at which minato applies the source ranges of svc, and kube-proxy does not.
func newlyClosedFrontends(svc *model.Service) (names []string) {
	for _, f := range svc.Frontends {
		name := f.Addr.Addr().String()
		if f.Kind == model.NodePort {
			name = "NodePort " + strconv.Itoa(int(f.Addr.Port()))
		}
		if svc.SourceFilter(f, nil).AdmitsCluster && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// checkLoadBalancers reports the load balancer implementations in the cluster, and pools that the agents would not
// read.
func checkLoadBalancers(c *checker) {
	knownNamespaces := []string{c.PoolNamespace()}
	for _, d := range c.metalLBSpeakers() {
		checkMetalLB(c, d)
		knownNamespaces = append(knownNamespaces, d.Namespace)
	}

	var ignoredPools []string
	for _, o := range c.CustomObjects[metalLBPools] {
		if !slices.Contains(knownNamespaces, o.GetNamespace()) {
			ignoredPools = append(ignoredPools, namespacedName(&o))
		}
	}
	c.addFindingFor(ignoredPools, Differs, LoadBalancer, "pools", "the agents read pools in "+c.PoolNamespace()+", not %s",
		"set agent.config.pool-namespace in the chart's values")

	for _, d := range c.daemonSetsOf("kube-vip") {
		disablesServices := func(v corev1.EnvVar) bool { return v.Name == "svc_enable" && v.Value == "false" }
		env := findContainer(&d.Spec.Template.Spec, "kube-vip").Env
		if slices.ContainsFunc(env, disablesServices) { // this kube-vip announces only the API server's address
			continue
		}
		c.addImplementation(LoadBalancer, "kube-vip", "DaemonSet "+namespacedName(d), formatReadiness(d))
		c.addFinding(Differs, LoadBalancer, "other-balancer", "kube-vip can announce the addresses of Services too",
			"give minato no pool while it does, or give it its own load balancer class")
	}

	if runsServiceLB(c.Cluster) {
		checkServiceLB(c)
	} else { // while ServiceLB runs, the cloud finalizers are its own, and not stale
		checkFinalizers(c)
	}
}

// checkIngress lists the known ingress controllers in the report.
func checkIngress(c *checker) {
	addController := func(object string, podLabels map[string]string, state string) {
		name := podLabels[NameLabel]
		if slices.Contains([]string{"ingress-nginx", "rke2-ingress-nginx", "traefik", ingressWorkloadName}, name) {
			c.addImplementation(Ingress, name, object, state)
		}
	}

	for _, d := range c.Deployments {
		addController("Deployment "+namespacedName(&d), d.Spec.Template.Labels, deploymentState(&d))
	}
	for _, d := range c.DaemonSets {
		addController("DaemonSet "+namespacedName(&d), d.Spec.Template.Labels, formatReadiness(&d))
	}

	if len(c.Ingresses) > 0 {
		c.addFinding(Note, Ingress, "ingresses", "Ingresses stay with the controllers of their classes",
			"`minato migrate ingress` checks each of them")
	}
}
