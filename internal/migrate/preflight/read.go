// Package preflight inspects a cluster and reports what a migration to minato would change and what blocks it. minato
// does not have to be installed. See docs/migrate/README.md.
//
// The package never modifies the cluster: its only write request is a dry run that creates one pod. Package cutover
// performs the migration.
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

// Cluster holds the API objects that show which software implements each component of the Service layer.
type Cluster struct {
	Workloads
	Nodes              []corev1.Node
	Services           []corev1.Service
	SystemPods         []corev1.Pod
	MinatoPods         Pods
	NetworkPolicies    []networkingv1.NetworkPolicy
	Ingresses          []networkingv1.Ingress
	IngressClasses     []networkingv1.IngressClass
	DNSSlices          []discoveryv1.EndpointSlice    // EndpointSlices in kube-system; nil if they were not read
	FailedCreateEvents []corev1.Event                 // Events that explain why agent pods were not created
	DisruptionBudgets  []policyv1.PodDisruptionBudget // only from kube-system
	ConfigMaps         ConfigMaps
	CustomObjects      CustomObjects
	TakeOverChecks     map[string]*TakeOverCheck // pending take-overs, by Ingress class
	LoadBalancers      *model.Snapshot           // nil if the cluster has neither MetalLB nor pools
	Image              Image                     // image that the steps install; set by the caller
	AdmissionErr       error                     // error of the agent pod's dry run, before installation
	APIServers         []string                  // as HOST:PORT; read only for a cluster without any proxy
	ReadErrors         []error                   // failed reads, usually for lack of permissions
}

// Workloads holds the DaemonSets and Deployments of all namespaces.
type Workloads struct {
	DaemonSets           []appsv1.DaemonSet
	Deployments          []appsv1.Deployment
	privilegedNamespaces map[string]bool // true if the namespace has a hostNetwork pod
	podListErrors        []error         // one for each namespace whose pods could not be listed
}

// ConfigMaps holds the ConfigMaps that the checks need, keyed by NAMESPACE/NAME.
type ConfigMaps map[string]*corev1.ConfigMap

// Pods is a list of pods that belong to minato's workloads.
type Pods []corev1.Pod

// CustomObjects holds custom resources of other projects, keyed by RESOURCE.GROUP.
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

// BGPPeersResource names MetalLB's BGPPeer resource, the only one of its resources with several API versions.
const BGPPeersResource = "bgppeers.metallb.io"

// CustomResources returns all custom resources that Read may request.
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

// componentResources returns the custom resources that show which software implements each component.
func componentResources() []schema.GroupVersionResource {
	return append(
		withVersion("v1beta1", metalLBPools),
		withVersion("v1", felixConfigurations, calicoInstallations, calicoBGPConfigurations)...,
	)
}

// migrationResources returns the custom resources that only the migration checks need.
func migrationResources() []schema.GroupVersionResource {
	return slices.Concat(
		withVersion("v1beta1", frrConfigurations, layer2Statuses, bgpStatuses),
		withVersion("v1", calicoPolicies, calicoGlobalPolicies),
		withVersion("v2", ciliumPolicies, ciliumGlobalPolicies),
	)
}

// otherProxyResources returns the custom resources that matter only if Cilium or another Service proxy is installed.
// Each is listed in two versions, because a cluster may serve either one.
func otherProxyResources() []schema.GroupVersionResource {
	return slices.Concat(
		withVersion("v2", ciliumPools),
		withVersion("v2alpha1", ciliumPools),
		withVersion("v1", tcpRoutes, udpRoutes),
		withVersion("v1alpha2", tcpRoutes, udpRoutes),
	)
}

func withVersion(version string, resources ...string) (versioned []schema.GroupVersionResource) {
	for _, resource := range resources {
		versioned = append(versioned, schema.ParseGroupResource(resource).WithVersion(version))
	}
	return versioned
}

// Read fetches the objects that Check needs. It fails if it cannot list the Nodes, Services, workloads or the pods in
// kube-system. Errors for other objects are collected in Cluster.ReadErrors.
func Read(ctx context.Context, client kubernetes.Interface) (*Cluster, error) {
	c, err := readComponents(ctx, client)
	if err != nil {
		return nil, err
	}

	c.ReadErrors = append(c.ReadErrors, c.podListErrors...)

	listAll := metav1.ListOptions{}
	policies, err := client.NetworkingV1().NetworkPolicies("").List(ctx, listAll)
	if c.readSucceeded("NetworkPolicies", err) {
		c.NetworkPolicies = policies.Items
	}
	budgets, err := client.PolicyV1().PodDisruptionBudgets(SystemNamespace).List(ctx, listAll)
	if c.readSucceeded("disruption budgets", err) {
		c.DisruptionBudgets = budgets.Items
	}

	c.readCustomObjects(ctx, client, migrationResources())
	if len(c.ciliumDaemonSets())+len(findOtherProxies(c)) > 0 {
		c.readCustomObjects(ctx, client, otherProxyResources())
	}

	if !c.isMinatoInstalled() {
		c.AdmissionErr = dryRunAgentPod(ctx, client)
	}
	if !c.isMinatoInstalled() && !c.hasOtherProxy() {
		c.readAPIServers(ctx, client)
	}

	if len(c.replaceableSpeakers()) > 0 {
		c.readConfigMap(ctx, client, c.PoolNamespace(), frrExtrasConfigMap)
	}
	mayServePools := c.hasPools() && (len(c.Agents()) == 0 || c.AgentsServeLoadBalancers())
	if len(c.replaceableSpeakers()) > 0 || mayServePools {
		snapshot, err := c.ReadLoadBalancers(ctx, client)
		if c.readSucceeded("MetalLB's configuration", err) {
			c.LoadBalancers = snapshot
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

// readComponents fetches only the objects that show which software implements each component.
func readComponents(ctx context.Context, client kubernetes.Interface) (*Cluster, error) {
	listAll := metav1.ListOptions{}
	nodes, err := client.CoreV1().Nodes().List(ctx, listAll)
	// A Forbidden error is reported below, together with the other missing permissions.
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

	ingresses, err := client.NetworkingV1().Ingresses("").List(ctx, listAll)
	if c.readSucceeded("Ingresses", err) {
		c.Ingresses = ingresses.Items
	}
	classes, err := client.NetworkingV1().IngressClasses().List(ctx, listAll)
	if c.readSucceeded("IngressClasses", err) {
		c.IngressClasses = classes.Items
	}
	endpointSlices, err := client.DiscoveryV1().EndpointSlices(SystemNamespace).List(ctx, listAll)
	if c.readSucceeded("the endpoints of DNS", err) {
		// Keep the result non-nil even if it is empty, because nil means "not read".
		c.DNSSlices = append([]discoveryv1.EndpointSlice{}, endpointSlices.Items...)
	}

	c.readMinatoPods(ctx, client)

	for _, ref := range c.wantedConfigMaps() {
		c.readConfigMap(ctx, client, ref[0], ref[1])
	}

	// Read MetalLB's legacy pool ConfigMap last, because its namespace is a setting in the agents' ConfigMap.
	c.readConfigMap(ctx, client, c.PoolNamespace(), metallb.PoolConfigName)
	c.readCustomObjects(ctx, client, componentResources())
	return c, ctx.Err()
}

// readMinatoPods lists minato's pods in kube-system and in the agents' namespaces. For an agent DaemonSet that is
// missing pods, it also lists the FailedCreate Events.
func (c *Cluster) readMinatoPods(ctx context.Context, client kubernetes.Interface) {
	namespaces := []string{SystemNamespace}
	for _, d := range c.Agents() {
		namespaces = append(namespaces, d.Namespace)
		if !lacksUpdatedPods(d) {
			continue
		}

		failedCreates := metav1.ListOptions{FieldSelector: "reason=FailedCreate,involvedObject.name=" + d.Name}
		events, err := client.CoreV1().Events(d.Namespace).List(ctx, failedCreates)
		if c.readSucceeded("the agents' Events", err) {
			c.FailedCreateEvents = append(c.FailedCreateEvents, events.Items...)
		}
	}

	names := []string{AgentName, DNSWorkloadName, ingressWorkloadName, controllerName}
	minatoPods := metav1.ListOptions{LabelSelector: NameLabel + " in (" + strings.Join(names, ",") + ")"}
	slices.Sort(namespaces)
	for _, namespace := range slices.Compact(namespaces) {
		pods, err := client.CoreV1().Pods(namespace).List(ctx, minatoPods)
		if c.readSucceeded("minato's pods", err) {
			c.MinatoPods = append(c.MinatoPods, pods.Items...)
		}
	}
}

// readPrivilegedNamespaces records which namespaces of hostNetwork DaemonSets really have a hostNetwork pod. Its errors
// are kept apart from ReadErrors, so that `minato status` does not report them: the role of that command may not be
// allowed to list pods in every namespace.
func (c *Cluster) readPrivilegedNamespaces(ctx context.Context, client kubernetes.Interface) {
	c.privilegedNamespaces = map[string]bool{SystemNamespace: true}
	for _, d := range filterItems(c.DaemonSets, schedulesHostNetworkPods) {
		if _, checked := c.privilegedNamespaces[d.Namespace]; checked {
			continue
		}

		privileged, err := kube.HasHostNetworkPod(ctx, client, d.Namespace)
		c.privilegedNamespaces[d.Namespace] = privileged
		if err != nil {
			c.podListErrors = append(c.podListErrors, fmt.Errorf("read the pods of namespace %s: %w", d.Namespace, err))
		}
	}
}

// readAPIServers fills APIServers from the EndpointSlice of the Service default/kubernetes.
func (c *Cluster) readAPIServers(ctx context.Context, client kubernetes.Interface) {
	slice, err := client.DiscoveryV1().EndpointSlices(metav1.NamespaceDefault).Get(ctx, "kubernetes", metav1.GetOptions{})
	if !c.readSucceeded("the endpoints of the API", err) || len(slice.Ports) == 0 || slice.Ports[0].Port == nil {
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
	if c.readSucceeded("ConfigMap "+namespace+"/"+name, err) {
		c.ConfigMaps[namespace+"/"+name] = m
	}
}

func (c *Cluster) readCustomObjects(
	ctx context.Context, client kubernetes.Interface, kinds []schema.GroupVersionResource,
) {
	custom := kube.DynamicClient(client)
	if custom == nil {
		return
	}

	for _, kind := range kinds {
		name := kind.GroupResource().String()
		if len(c.CustomObjects[name]) > 0 { // already read in another API version
			continue
		}

		list, err := custom.Resource(kind).List(ctx, metav1.ListOptions{})
		if c.readSucceeded(name, err) {
			c.CustomObjects[name] = list.Items
		}
	}
}

// readSucceeded reports whether a read succeeded. It records any error other than NotFound in ReadErrors.
func (c *Cluster) readSucceeded(what string, err error) bool {
	if err != nil && !apierrors.IsNotFound(err) {
		c.ReadErrors = append(c.ReadErrors, fmt.Errorf("read %s: %w", what, err))
	}
	return err == nil
}

// wantedConfigMaps returns the namespace and name of each ConfigMap that the checks need. Getting them by name needs
// fewer permissions and transfers less data than listing them.
func (c *Cluster) wantedConfigMaps() [][2]string {
	refs := [][2]string{
		{SystemNamespace, kubeadm.ConfigMapName},
		{SystemNamespace, source.DNSConfigName},
		{SystemNamespace, source.DNSConfigCustomName},
		{SystemNamespace, JournalName},
		{SystemNamespace, "kube-proxy"},
		{SystemNamespace, kubeletConfigMapName},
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

	for _, d := range slices.Concat(c.KubeProxies(), c.Agents(), c.daemonSetsOf("antrea-agent")) {
		addMounted(d.Namespace, &d.Spec.Template.Spec)
	}
	if d := c.MinatoDNS(); d != nil {
		addMounted(d.Namespace, &d.Spec.Template.Spec)
	}
	for _, d := range slices.Concat(c.CoreDNS(), c.ingressDeployments()) {
		addMounted(d.Namespace, &d.Spec.Template.Spec)
	}

	// Discard the result. The call is made only to learn which ConfigMaps the flags of ingress-nginx refer to.
	c.findNginxControllers(func(namespace, name string) map[string]string {
		add(namespace, name)
		return nil
	})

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

// Data returns the files in a ConfigMap, or nil if the ConfigMap was not read.
func (m ConfigMaps) Data(namespace, name string) map[string]string {
	if o := m[namespace+"/"+name]; o != nil {
		return source.ConfigMapFiles(o)
	}
	return nil
}
