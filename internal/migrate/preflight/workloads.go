package preflight

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"minato/internal/dataplane/kubeproxy"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

// Names and labels that identify the workloads.
const (
	NameLabel = "app.kubernetes.io/name"
	// AppLabel is the label key that identifies the workloads and pods of kube-proxy and CoreDNS.
	AppLabel = model.DNSLabel
	// InstallNamespace is the namespace in which the generated steps install minato.
	InstallNamespace = kube.InstallNamespace
	AgentName        = "minato-agent"
	DNSWorkloadName  = "minato-dns"
	// StoppedNodeName is a node name that no node has. Setting it as nodeName in a DaemonSet's pod template stops the
	// DaemonSet. A nodeSelector or affinity would be reset by Helm and kubectl, or cause a conflict, but no manifest sets
	// nodeName.
	StoppedNodeName = "stopped-by-minato-migrate"
	// ManualStopLabel is the key of the nodeSelector with which users stop kube-proxy by hand. Its value is "off".
	ManualStopLabel = "kube-proxy"
	// JournalName is the name of the ConfigMap in kube-system that records migrations until they are finished.
	JournalName = "minato-migration"
	// JournalImageKey is the key in the journal ConfigMap that holds the name of minato's image. It is present from the
	// switch of the proxy until its revert.
	JournalImageKey = "image"
)

// filterItems returns pointers to the items that match.
func filterItems[T any](items []T, match func(*T) bool) (matches []*T) {
	for i := range items {
		if match(&items[i]) {
			matches = append(matches, &items[i])
		}
	}
	return matches
}

// findItem returns a pointer to the first item that matches, or nil.
func findItem[T any](items []T, match func(*T) bool) *T {
	return cmp.Or(filterItems(items, match)...)
}

func namespacedName(o metav1.Object) string {
	return o.GetNamespace() + "/" + o.GetName()
}

// findContainer returns the first container whose name or image name is program, or nil.
func findContainer(pod *corev1.PodSpec, program string) *corev1.Container {
	for i, c := range pod.Containers {
		image, _, _ := strings.Cut(c.Image, "@")
		image, _, _ = strings.Cut(path.Base(image), ":")
		if c.Name == program || image == program {
			return &pod.Containers[i]
		}
	}
	return nil
}

// ContainerFlag returns the last value of a container's command-line flag, even inside a shell command. A flag without
// a value yields "true".
func ContainerFlag(c *corev1.Container, name string) (value string, found bool) {
	value, found = containerFlags(c)[name]
	return value, found
}

func containerFlags(c *corev1.Container) map[string]string {
	commandLine := strings.Join(slices.Concat(c.Command, c.Args), " ")
	return kubeproxy.ParseFlags(strings.Fields(commandLine))
}

// daemonSetsOf returns the Linux DaemonSets with a container for program, including stopped ones.
func (w *Workloads) daemonSetsOf(program string) []*appsv1.DaemonSet {
	return filterItems(w.DaemonSets, func(d *appsv1.DaemonSet) bool {
		pod := &d.Spec.Template.Spec
		return findContainer(pod, program) != nil && pod.NodeSelector[corev1.LabelOSStable] != "windows"
	})
}

// IsStopped reports whether a DaemonSet was removed from all nodes, by a migration or by hand.
func IsStopped(d *appsv1.DaemonSet) bool {
	pod := &d.Spec.Template.Spec
	return pod.NodeName == StoppedNodeName || pod.NodeSelector[ManualStopLabel] == "off"
}

// AnyRunning reports whether one of the DaemonSets is not stopped.
func AnyRunning(sets []*appsv1.DaemonSet) bool {
	return slices.ContainsFunc(sets, func(d *appsv1.DaemonSet) bool { return !IsStopped(d) })
}

// KubeProxies returns kube-proxy's Linux DaemonSets, including stopped ones. It ignores look-alikes that a tenant may
// have created. A stopped DaemonSet outside kube-system cannot be told from a look-alike, so it is returned only if
// nothing else is found.
func (w *Workloads) KubeProxies() []*appsv1.DaemonSet {
	candidates := slices.DeleteFunc(w.daemonSetsOf("kube-proxy"), func(d *appsv1.DaemonSet) bool {
		return !d.Spec.Template.Spec.HostNetwork || (w.mayBelongToTenant(d) && !IsStopped(d))
	})
	if trusted := w.withoutTenantSets(slices.Clone(candidates)); len(trusted) > 0 {
		return trusted
	}
	return candidates
}

// StaticKubeProxies returns the kube-proxy pods that run as static pods.
func (c *Cluster) StaticKubeProxies() []*corev1.Pod {
	return filterItems(c.SystemPods, func(p *corev1.Pod) bool {
		_, static := p.Annotations[corev1.MirrorPodAnnotationKey]
		return static && findContainer(&p.Spec, "kube-proxy") != nil
	})
}

// Agents returns minato-agent's DaemonSets. It ignores look-alikes from tenants, because a migration would run their
// image on the nodes. A DaemonSet counts only if it has hostNetwork pods, or is in an administrator's namespace:
// kube-system, minato-system, or the --agent-namespace of minato-dns.
func (w *Workloads) Agents() []*appsv1.DaemonSet {
	trusted := []string{SystemNamespace, InstallNamespace}
	if d := w.MinatoDNS(); d != nil {
		namespace, _ := ContainerFlag(&d.Spec.Template.Spec.Containers[0], "agent-namespace")
		trusted = append(trusted, namespace)
	}

	return filterItems(w.DaemonSets, func(d *appsv1.DaemonSet) bool {
		isAgent := d.Spec.Template.Labels[NameLabel] == AgentName
		return isAgent && (slices.Contains(trusted, d.Namespace) || w.hasHostNetworkPods(d))
	})
}

func schedulesHostNetworkPods(d *appsv1.DaemonSet) bool {
	return d.Spec.Template.Spec.HostNetwork && d.Status.CurrentNumberScheduled > 0
}

// hasHostNetworkPods reports whether a DaemonSet asks for hostNetwork and its namespace really has such a pod.
func (w *Workloads) hasHostNetworkPods(d *appsv1.DaemonSet) bool {
	return schedulesHostNetworkPods(d) && w.privilegedNamespaces[d.Namespace]
}

// withoutTenantSets removes, in place, the DaemonSets that a tenant may have created. Tenants must not be able to
// influence minato's chart values.
func (w *Workloads) withoutTenantSets(sets []*appsv1.DaemonSet) []*appsv1.DaemonSet {
	return slices.DeleteFunc(sets, w.mayBelongToTenant)
}

// mayBelongToTenant reports whether a tenant could have created a DaemonSet. That is the case if it is outside
// kube-system and MetalLB's default namespace, and has no hostNetwork pods.
func (w *Workloads) mayBelongToTenant(d *appsv1.DaemonSet) bool {
	return d.Namespace != SystemNamespace && d.Namespace != metallb.PoolConfigNamespace && !w.hasHostNetworkPods(d)
}

// AgentComponents returns the components that the agents are configured with, in their args or configuration file. It
// ignores the temporary --components flag that a revert puts into the container's command.
func (c *Cluster) AgentComponents(agents *appsv1.DaemonSet) []Component {
	text, found := ContainerFlag(&corev1.Container{Args: agents.Spec.Template.Spec.Containers[0].Args}, "components")
	if !found {
		text = c.ConfigMaps.agentSetting(agents, "components")
	}
	if text == "" {
		return []Component{Proxy, DNS, LoadBalancer, Ingress}
	}

	var components []Component
	for name := range strings.FieldsSeq(strings.ReplaceAll(text, ",", " ")) {
		components = append(components, Component(name))
	}
	return components
}

// agentSetting returns a setting from the agents' configuration file. A list is joined with commas.
func (m ConfigMaps) agentSetting(agents *appsv1.DaemonSet, key string) string {
	return strings.Join(m.settingValues(agents.Namespace, &agents.Spec.Template.Spec, key), ",")
}

// settingValues returns the values of a key in the configuration file of one of minato's pods.
func (m ConfigMaps) settingValues(namespace string, pod *corev1.PodSpec, key string) []string {
	return m.parseSettings(namespace, pod)[key]
}

// parseSettings parses the configuration file of one of minato's pods. It collects the values of each key from all YAML
// documents in the file.
func (m ConfigMaps) parseSettings(namespace string, pod *corev1.PodSpec) map[string][]string {
	values := map[string][]string{}
	_, text := m.configFile(namespace, pod, &pod.Containers[0])
	decoder := yaml.NewDecoder(strings.NewReader(text))
	for {
		var settings map[string]yaml.Node
		if err := decoder.Decode(&settings); err != nil {
			return values // end of file, or a syntax error that the agent reports itself
		}

		// A scalar has a Value, and a list has its items in Content.
		for key, node := range settings {
			if node.Value != "" {
				values[key] = append(values[key], node.Value)
			}
			for _, item := range node.Content {
				values[key] = append(values[key], item.Value)
			}
		}
	}
}

// configFile returns the contents of the file in a container's --config flag, and the name of the ConfigMap that holds
// it. Both are empty if none of the pod's ConfigMaps has the file.
func (m ConfigMaps) configFile(
	namespace string, pod *corev1.PodSpec, container *corev1.Container,
) (configMap, text string) {
	file, _ := ContainerFlag(container, "config")
	for _, name := range configMapVolumes(pod) {
		if text, ok := m.Data(namespace, name)[path.Base(file)]; ok {
			return name, text
		}
	}
	return "", ""
}

// CoreDNS returns the Deployments in kube-system, other than minato-dns, whose pods have the label k8s-app=kube-dns.
func (w *Workloads) CoreDNS() []*appsv1.Deployment {
	return filterItems(w.Deployments, func(d *appsv1.Deployment) bool {
		return d.Namespace == SystemNamespace && d.Spec.Template.Labels[model.DNSLabel] == model.DNSLabelValue &&
			d.Name != DNSWorkloadName
	})
}

// MinatoDNS returns the Deployment of minato's DNS pods, or nil.
func (w *Workloads) MinatoDNS() *appsv1.Deployment {
	return findItem(w.Deployments, func(d *appsv1.Deployment) bool {
		return d.Namespace == SystemNamespace && d.Name == DNSWorkloadName
	})
}

// Replicas returns the desired number of pods of a Deployment.
func Replicas(d *appsv1.Deployment) int32 { return ptr.Deref(d.Spec.Replicas, 1) }

// DNSAutoscalers returns the cluster-proportional-autoscaler Deployments that scale CoreDNS. They would restart a
// stopped CoreDNS. A HorizontalPodAutoscaler would not, because it ignores a Deployment with zero replicas.
func (w *Workloads) DNSAutoscalers() []*appsv1.Deployment {
	coreDNS := w.CoreDNS()
	return filterItems(w.Deployments, func(d *appsv1.Deployment) bool {
		return slices.ContainsFunc(d.Spec.Template.Spec.Containers, func(container corev1.Container) bool {
			target, _ := ContainerFlag(&container, "target")
			namespace, ok := ContainerFlag(&container, "namespace")
			if !ok {
				namespace = d.Namespace
			}

			isTarget := func(dns *appsv1.Deployment) bool { return strings.EqualFold(target, "deployment/"+dns.Name) }
			return namespace == SystemNamespace && slices.ContainsFunc(coreDNS, isTarget)
		})
	})
}

// DNSServices returns the cluster's DNS Service and any other Service for the same pods, such as the upstream Service
// of NodeLocal DNSCache.
func (c *Cluster) DNSServices() []*corev1.Service {
	return filterItems(c.Services, func(s *corev1.Service) bool {
		if s.Namespace != SystemNamespace {
			return false
		}

		isDNS := s.Name == model.DNSLabelValue || s.Spec.Selector[model.DNSLabel] == model.DNSLabelValue || SelectsAgents(s)
		return isDNS && slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return p.Port == 53 })
	})
}

// SelectsAgents reports whether a Service selects the pods of minato-agent.
func SelectsAgents(s *corev1.Service) bool { return s.Spec.Selector[NameLabel] == AgentName }

// SelectsPods reports whether a Service has a selector that matches the given pod labels.
func SelectsPods(s *corev1.Service, pods labels.Set) bool {
	return len(s.Spec.Selector) > 0 && labels.SelectorFromSet(s.Spec.Selector).Matches(pods)
}

// NeedsProxy reports whether a node needs kube-proxy for Linux or an agent. Windows, virtual-kubelet, Fargate and EKS
// Auto Mode nodes do not.
func NeedsProxy(n *corev1.Node) bool {
	return !isWindowsNode(n) && n.Labels["type"] != "virtual-kubelet" &&
		!slices.Contains([]string{"fargate", "auto"}, n.Labels["eks.amazonaws.com/compute-type"])
}

func isWindowsNode(n *corev1.Node) bool {
	return n.Labels[corev1.LabelOSStable] == "windows" || n.Status.NodeInfo.OperatingSystem == "windows"
}

// IsNodeReady reports whether a node's Ready condition is true.
func IsNodeReady(n *corev1.Node) bool {
	return slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// isManagedAddon reports whether an object is labelled so that the add-on manager reverts every change to it.
func isManagedAddon(o metav1.Object) bool {
	return o.GetLabels()["addonmanager.kubernetes.io/mode"] == "Reconcile"
}
