// Package preflight reads a cluster in which minato need not run, and reports what a move to minato would change and
// what blocks it. See docs/migrate/README.md.
//
// It only reads, and creates one pod as a dry run. Package cutover changes the cluster.
package preflight

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes"

	"minato/internal/migrate/kubeadm"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

// SystemNamespace is the namespace of kube-proxy, CoreDNS and minato's DNS pods.
const SystemNamespace = metav1.NamespaceSystem

// Cluster holds the objects that say who does the jobs of the Service layer.
type Cluster struct {
	Workloads
	Nodes              []corev1.Node
	Services           []corev1.Service
	SystemPods         []corev1.Pod
	MinatoPods         Pods
	NetworkPolicies    []networkingv1.NetworkPolicy
	Ingresses          []networkingv1.Ingress
	IngressClasses     []networkingv1.IngressClass
	DNSSlices          []discoveryv1.EndpointSlice    // of kube-system; nil if they were not read
	FailedCreateEvents []corev1.Event                 // that say why pods of the agents were not created
	DisruptionBudgets  []policyv1.PodDisruptionBudget // of kube-system
	ConfigMaps         ConfigMaps
	CustomObjects      CustomObjects
	TakeOverChecks     map[string]*TakeOverCheck // by the class of a take-over that is pending
	LoadBalancers      *model.Snapshot           // see ReadLoadBalancers; nil without MetalLB and without pools
	Image              Image                     // that the steps are to install; the caller sets it
	AdmissionErr       error                     // why the API might refuse the agents, before they are installed
	APIServers         []string                  // as HOST:PORT; read only for a cluster without any proxy
	ReadErrors         []error                   // about objects that the account may not read
}

// Workloads say which programs are installed.
type Workloads struct {
	DaemonSets           []appsv1.DaemonSet
	Deployments          []appsv1.Deployment
	privilegedNamespaces map[string]bool // the namespaces that have a hostNetwork pod
	podListErrors        []error         // about namespaces whose pods could not be listed
}

// ConfigMaps have the settings of the programs, by NAMESPACE/NAME. There are only those that the checks need.
type ConfigMaps map[string]*corev1.ConfigMap

// Pods are those of minato's workloads.
type Pods []corev1.Pod

// CustomObjects has the objects of other projects, by RESOURCE.GROUP.
type CustomObjects map[string][]unstructured.Unstructured

// The custom resources that the checks read.
const (
	metalLBPools            = "ipaddresspools.metallb.io"
	layer2Statuses          = "servicel2statuses.metallb.io"
	bgpStatuses             = "servicebgpstatuses.metallb.io"
	frrConfigurations       = "frrconfigurations.frrk8s.metallb.io"
	felixConfigurations     = "felixconfigurations.crd.projectcalico.org"
	calicoBGPConfigurations = "bgpconfigurations.crd.projectcalico.org"
	calicoInstallations     = "installations.operator.tigera.io"
	calicoPolicies          = "networkpolicies.crd.projectcalico.org"
	calicoGlobalPolicies    = "globalnetworkpolicies.crd.projectcalico.org"
	tcpRoutes               = "tcproutes." + model.GatewayGroup
	udpRoutes               = "udproutes." + model.GatewayGroup
	ciliumPolicies          = "ciliumnetworkpolicies.cilium.io"
	ciliumGlobalPolicies    = "ciliumclusterwidenetworkpolicies.cilium.io"
)

// BGPPeersResource is the only kind of MetalLB that has several versions.
const BGPPeersResource = "bgppeers.metallb.io"

// CustomResources lists the kinds of other projects that Read asks for.
func CustomResources() []schema.GroupVersionResource {
	resources := slices.Concat(componentResources(), migrationResources(), otherProxyResources())
	for _, input := range source.DefaultInputs() {
		for _, version := range input.Versions {
			if input.Group == metallb.Group {
				resources = append(resources, input.GroupVersionResource(version))
			}
		}
	}
	return resources
}

// componentResources say who serves the jobs, and migrationResources only matter for a move.
func componentResources() []schema.GroupVersionResource {
	return append(withVersion("v1beta1", metalLBPools), withVersion("v1", felixConfigurations, calicoInstallations,
		calicoBGPConfigurations)...)
}

func migrationResources() []schema.GroupVersionResource {
	return slices.Concat(withVersion("v1beta1", frrConfigurations, layer2Statuses, bgpStatuses),
		withVersion("v1", calicoPolicies, calicoGlobalPolicies), withVersion("v2", ciliumPolicies, ciliumGlobalPolicies))
}

// otherProxyResources matter only beside Cilium or another Service proxy. A kind may have either of its versions.
func otherProxyResources() []schema.GroupVersionResource {
	return slices.Concat(withVersion("v2", ciliumPools), withVersion("v2alpha1", ciliumPools),
		withVersion("v1", tcpRoutes, udpRoutes), withVersion("v1alpha2", tcpRoutes, udpRoutes))
}

func withVersion(version string, resources ...string) (versioned []schema.GroupVersionResource) {
	for _, resource := range resources {
		versioned = append(versioned, schema.ParseGroupResource(resource).WithVersion(version))
	}
	return versioned
}

// Read reads a cluster. It fails without the Nodes, Services and workloads; other objects that it cannot read are in
// Unread.
func Read(ctx context.Context, client kubernetes.Interface) (*Cluster, error) {
	c, err := readComponents(ctx, client)
	if err != nil {
		return nil, err
	}

	c.ReadErrors = append(c.ReadErrors, c.podListErrors...)
	listAll := metav1.ListOptions{}
	if list, err := client.NetworkingV1().NetworkPolicies("").List(ctx, listAll); c.checkRead("NetworkPolicies", err) {
		c.NetworkPolicies = list.Items
	}
	if list, err := client.PolicyV1().PodDisruptionBudgets(SystemNamespace).List(ctx,
		listAll); c.checkRead("disruption budgets", err) {
		c.DisruptionBudgets = list.Items
	}

	c.readCustomObjects(ctx, client, migrationResources())
	if len(c.ciliumDaemonSets())+len(findOtherProxies(c)) > 0 {
		c.readCustomObjects(ctx, client, otherProxyResources())
	}
	if !c.isInstalled() {
		c.AdmissionErr = dryRunAgentPod(ctx, client)
	}
	if !c.isInstalled() && !c.hasOtherProxy() {
		c.readAPIServers(ctx, client)
	}
	if len(c.replaceableSpeakers()) > 0 {
		c.readConfigMap(ctx, client, c.PoolNamespace(), frrExtrasConfigMap)
	}

	if len(c.replaceableSpeakers()) > 0 || (c.AgentsServeLoadBalancers() && c.hasPools()) {
		if s, err := c.ReadLoadBalancers(ctx, client); c.checkRead("MetalLB's configuration", err) {
			c.LoadBalancers = s
		}
	}

	c.TakeOverChecks = map[string]*TakeOverCheck{}
	for _, t := range c.TakeOvers() {
		if t.isPending() {
			c.TakeOverChecks[t.Class] = c.readTakeOverCheck(ctx, client, t)
		}
	}
	return c, ctx.Err()
}

// readComponents reads only the objects that say who serves the jobs.
func readComponents(ctx context.Context, client kubernetes.Interface) (*Cluster, error) {
	listAll := metav1.ListOptions{}
	nodes, err := client.CoreV1().Nodes().List(ctx, listAll)
	if err != nil && !apierrors.IsForbidden(err) {
		return nil, fmt.Errorf("list the Nodes: %w", err)
	}

	daemonSets, daemonSetsErr := client.AppsV1().DaemonSets("").List(ctx, listAll)
	deployments, deploymentsErr := client.AppsV1().Deployments("").List(ctx, listAll)
	services, servicesErr := client.CoreV1().Services("").List(ctx, listAll)
	pods, podsErr := client.CoreV1().Pods(SystemNamespace).List(ctx, listAll)
	if err := errors.Join(err, daemonSetsErr, deploymentsErr, servicesErr, podsErr); err != nil {
		return nil, fmt.Errorf("read the cluster: %w", err)
	}

	c := &Cluster{
		Workloads:     Workloads{DaemonSets: daemonSets.Items, Deployments: deployments.Items},
		Nodes:         nodes.Items,
		Services:      services.Items,
		SystemPods:    pods.Items,
		ConfigMaps:    ConfigMaps{},
		CustomObjects: CustomObjects{},
	}

	c.readPrivilegedNamespaces(ctx, client)
	if list, err := client.NetworkingV1().Ingresses("").List(ctx, listAll); c.checkRead("Ingresses", err) {
		c.Ingresses = list.Items
	}
	if list, err := client.NetworkingV1().IngressClasses().List(ctx, listAll); c.checkRead("IngressClasses", err) {
		c.IngressClasses = list.Items
	}
	if list, err := client.DiscoveryV1().EndpointSlices(SystemNamespace).List(ctx,
		listAll); c.checkRead("the endpoints of DNS", err) {
		c.DNSSlices = append([]discoveryv1.EndpointSlice{}, list.Items...)
	}

	namespaces := []string{SystemNamespace}
	for _, d := range c.Agents() {
		namespaces = append(namespaces, d.Namespace)
		if !lacksPods(d) {
			continue
		}
		failedCreates := metav1.ListOptions{FieldSelector: "reason=FailedCreate,involvedObject.name=" + d.Name}
		if list, err := client.CoreV1().Events(d.Namespace).List(ctx, failedCreates); c.checkRead("the agents' Events", err) {
			c.FailedCreateEvents = append(c.FailedCreateEvents, list.Items...)
		}
	}

	minatoPods := metav1.ListOptions{LabelSelector: NameLabel + " in (" +
		strings.Join([]string{AgentName, DNSName, ingressName, controllerName}, ",") + ")"}
	for _, namespace := range slices.Compact(namespaces) {
		if list, err := client.CoreV1().Pods(namespace).List(ctx, minatoPods); c.checkRead("minato's pods", err) {
			c.MinatoPods = append(c.MinatoPods, list.Items...)
		}
	}

	for _, ref := range c.wantedConfigMaps() {
		c.readConfigMap(ctx, client, ref[0], ref[1])
	}

	c.readConfigMap(ctx, client, c.PoolNamespace(), metallb.PoolConfigName) // the agents' ConfigMap names the namespace
	c.readCustomObjects(ctx, client, componentResources())
	return c, ctx.Err()
}

// readPrivilegedNamespaces checks the claim of each DaemonSet to run in the host's network. The role for `minato status` may not
// list the pods of every namespace, so only Read reports the errors.
func (c *Cluster) readPrivilegedNamespaces(ctx context.Context, client kubernetes.Interface) {
	c.privilegedNamespaces = map[string]bool{SystemNamespace: true}
	for _, d := range filterItems(c.DaemonSets, claimsHostNetwork) {
		if _, asked := c.privilegedNamespaces[d.Namespace]; asked {
			continue
		}
		var err error
		if c.privilegedNamespaces[d.Namespace], err = kube.HasHostNetworkPod(ctx, client, d.Namespace); err != nil {
			c.podListErrors = append(c.podListErrors, fmt.Errorf("read the pods of namespace %s: %w", d.Namespace, err))
		}
	}
}

func (c *Cluster) readAPIServers(ctx context.Context, client kubernetes.Interface) {
	slice, err := client.DiscoveryV1().EndpointSlices(metav1.NamespaceDefault).Get(ctx, "kubernetes", metav1.GetOptions{})
	if !c.checkRead("the endpoints of the API", err) || len(slice.Ports) == 0 || slice.Ports[0].Port == nil {
		return
	}
	for _, e := range slice.Endpoints {
		for _, addr := range e.Addresses {
			c.APIServers = append(c.APIServers, net.JoinHostPort(addr, fmt.Sprint(*slice.Ports[0].Port)))
		}
	}
}

func (c *Cluster) readConfigMap(ctx context.Context, client kubernetes.Interface, namespace, name string) {
	m, err := client.CoreV1().ConfigMaps(namespace).Get(ctx, name, metav1.GetOptions{})
	if c.checkRead("ConfigMap "+namespace+"/"+name, err) {
		c.ConfigMaps[namespace+"/"+name] = m
	}
}

func (c *Cluster) readCustomObjects(ctx context.Context, client kubernetes.Interface, kinds []schema.GroupVersionResource) {
	custom := kube.DynamicClient(client)
	if custom == nil {
		return
	}
	for _, kind := range kinds {
		name := kind.GroupResource().String()
		if len(c.CustomObjects[name]) > 0 { // in another version
			continue
		}
		if list, err := custom.Resource(kind).List(ctx, metav1.ListOptions{}); c.checkRead(name, err) {
			c.CustomObjects[name] = list.Items
		}
	}
}

// checkRead reports whether a request has brought objects, and records an error other than their absence.
func (c *Cluster) checkRead(what string, err error) bool {
	if err != nil && !apierrors.IsNotFound(err) {
		c.ReadErrors = append(c.ReadErrors, fmt.Errorf("read %s: %w", what, err))
	}
	return err == nil
}

// wantedConfigMaps returns namespaces and names. Asking by name needs fewer rights and bytes than a list.
func (c *Cluster) wantedConfigMaps() [][2]string {
	refs := [][2]string{
		{SystemNamespace, kubeadm.ConfigMapName}, {SystemNamespace, source.DNSConfigName},
		{SystemNamespace, source.DNSConfigCustomName},
		{SystemNamespace, JournalName}, {SystemNamespace, "kube-proxy"}, {SystemNamespace, kubeletConfigMapName},
	}

	add := func(namespace, name string) {
		if ref := [2]string{namespace, name}; !slices.Contains(refs, ref) {
			refs = append(refs, ref)
		}
	}

	addMounted := func(namespace string, pod *corev1.PodSpec) {
		for _, name := range configMapVolumes(pod) {
			add(namespace, name)
		}
	}

	for _, d := range slices.Concat(c.KubeProxies(), c.Agents(), c.daemonSetsRunning("antrea-agent")) {
		addMounted(d.Namespace, &d.Spec.Template.Spec)
	}

	if d := c.MinatoDNS(); d != nil {
		addMounted(d.Namespace, &d.Spec.Template.Spec)
	}

	for _, d := range slices.Concat(c.CoreDNS(), c.ingressDeployments()) {
		addMounted(d.Namespace, &d.Spec.Template.Spec)
	}

	c.findNginxControllers(func(namespace, name string) map[string]string { add(namespace, name); return nil })
	for _, d := range c.ciliumDaemonSets() {
		add(d.Namespace, ciliumConfigMapName)
	}

	if name := c.detectDistro().extraConfigMap; name != "" {
		add(SystemNamespace, name)
	}
	return refs
}

func configMapVolumes(pod *corev1.PodSpec) (names []string) {
	for _, v := range pod.Volumes {
		if v.ConfigMap != nil {
			names = append(names, v.ConfigMap.Name)
		}
	}
	return names
}

// Data returns the files of a ConfigMap, or none.
func (m ConfigMaps) Data(namespace, name string) map[string]string {
	if o := m[namespace+"/"+name]; o != nil {
		return source.ConfigMapFiles(o)
	}
	return nil
}
