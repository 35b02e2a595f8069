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

// Names and labels by which the programs are known.
const (
	NameLabel = "app.kubernetes.io/name"
	// AppLabel marks the workloads and the pods of kube-proxy and CoreDNS.
	AppLabel = model.DNSLabel
	// InstallNamespace is where the instructions install minato.
	InstallNamespace = kube.InstallNamespace
	AgentName        = "minato-agent"
	DNSName          = "minato-dns"
	// StoppedNodeName is the nodeName in the template of a DaemonSet that is stopped. No node has this name. Unlike
	// nodeSelector and affinity, the field is in no manifest, so Helm and kubectl neither reset it nor report a conflict.
	StoppedNodeName = "stopped-by-minato-migrate"
	// ManualStopLabel is the key of the nodeSelector with which users stop kube-proxy by hand. Its value is "off".
	ManualStopLabel = "kube-proxy"
	// JournalName is the name of the ConfigMap in kube-system that records moves until they are finished.
	JournalName = "minato-migration"
	// JournalImageKey is the key of the journal that has minato's image, from a switch of the proxy until its revert. The
	// other keys are those of JournalKey.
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

// findItem returns the first item that matches, or nil.
func findItem[T any](items []T, match func(*T) bool) *T { return cmp.Or(filterItems(items, match)...) }

func namespacedName(o metav1.Object) string { return o.GetNamespace() + "/" + o.GetName() }

// findContainer returns the container that runs a program, by its name or that of its image.
func findContainer(pod *corev1.PodSpec, program string) *corev1.Container {
	for i, c := range pod.Containers {
		image, _, _ := strings.Cut(c.Image, "@")
		if image, _, _ = strings.Cut(path.Base(image), ":"); c.Name == program || image == program {
			return &pod.Containers[i]
		}
	}
	return nil
}

// ContainerFlag returns the last value of a flag of a container, also inside a shell command. It is "true" if there is
// none.
func ContainerFlag(c *corev1.Container, name string) (value string, found bool) {
	value, found = containerFlags(c)[name]
	return value, found
}

func containerFlags(c *corev1.Container) map[string]string {
	return kubeproxy.ParseFlags(strings.Fields(strings.Join(slices.Concat(c.Command, c.Args), " ")))
}

// daemonSetsRunning returns the DaemonSets for Linux that have a program.
func (w *Workloads) daemonSetsRunning(program string) []*appsv1.DaemonSet {
	return filterItems(w.DaemonSets, func(d *appsv1.DaemonSet) bool {
		pod := &d.Spec.Template.Spec
		return findContainer(pod, program) != nil && pod.NodeSelector[corev1.LabelOSStable] != "windows"
	})
}

// IsStopped reports whether a DaemonSet was taken off all nodes.
func IsStopped(d *appsv1.DaemonSet) bool {
	pod := &d.Spec.Template.Spec
	return pod.NodeName == StoppedNodeName || pod.NodeSelector[ManualStopLabel] == "off"
}

// AnyRunning reports whether one of the DaemonSets is not stopped.
func AnyRunning(sets []*appsv1.DaemonSet) bool {
	return slices.ContainsFunc(sets, func(d *appsv1.DaemonSet) bool { return !IsStopped(d) })
}

// KubeProxies returns the DaemonSets of kube-proxy for Linux, also stopped ones. A stopped one has no pod that
// could prove an administrator's namespace, so there it counts if the cluster has no other.
func (w *Workloads) KubeProxies() []*appsv1.DaemonSet {
	candidates := slices.DeleteFunc(w.daemonSetsRunning("kube-proxy"), func(d *appsv1.DaemonSet) bool {
		return !d.Spec.Template.Spec.HostNetwork || (w.mayBelongToTenant(d) && !IsStopped(d))
	})
	if trusted := w.onlyTrusted(slices.Clone(candidates)); len(trusted) > 0 {
		return trusted
	}
	return candidates
}

// StaticKubeProxies returns the pods of kube-proxy that kubelets start from files.
func (c *Cluster) StaticKubeProxies() []*corev1.Pod {
	return filterItems(c.SystemPods, func(p *corev1.Pod) bool {
		_, static := p.Annotations[corev1.MirrorPodAnnotationKey]
		return static && findContainer(&p.Spec, "kube-proxy") != nil
	})
}

// Agents returns the DaemonSets of minato-agent. Their image is run on the nodes, and any tenant can create such a
// DaemonSet. So one counts only if the cluster admits its pods to the host's network, or in a namespace of
// administrators: kube-system, minato-system, or the one that minato-dns names.
func (w *Workloads) Agents() []*appsv1.DaemonSet {
	trusted := []string{SystemNamespace, InstallNamespace}
	if d := w.MinatoDNS(); d != nil {
		namespace, _ := ContainerFlag(&d.Spec.Template.Spec.Containers[0], "agent-namespace")
		trusted = append(trusted, namespace)
	}
	return filterItems(w.DaemonSets, func(d *appsv1.DaemonSet) bool {
		return d.Spec.Template.Labels[NameLabel] == AgentName && (slices.Contains(trusted, d.Namespace) || w.hasHostNetworkPods(d))
	})
}

func claimsHostNetwork(d *appsv1.DaemonSet) bool {
	return d.Spec.Template.Spec.HostNetwork && d.Status.CurrentNumberScheduled > 0
}

func (w *Workloads) hasHostNetworkPods(d *appsv1.DaemonSet) bool {
	return claimsHostNetwork(d) && w.privilegedNamespaces[d.Namespace]
}

// onlyTrusted leaves out the DaemonSets that a tenant may have created. Those must not choose minato's values.
func (w *Workloads) onlyTrusted(sets []*appsv1.DaemonSet) []*appsv1.DaemonSet {
	return slices.DeleteFunc(sets, w.mayBelongToTenant)
}

func (w *Workloads) mayBelongToTenant(d *appsv1.DaemonSet) bool {
	return d.Namespace != SystemNamespace && d.Namespace != metallb.PoolConfigNamespace && !w.hasHostNetworkPods(d)
}

// AgentComponents returns the jobs that the configuration of the agents names. It ignores the container's command, in
// which package cutover overrides them.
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

// agentSetting returns a key of the agents' configuration file, with commas between the values of a list.
func (m ConfigMaps) agentSetting(agents *appsv1.DaemonSet, key string) string {
	return strings.Join(m.settingValues(agents.Namespace, &agents.Spec.Template.Spec, key), ",")
}

// settingValues returns the values of a key in the configuration file of minato's pods.
func (m ConfigMaps) settingValues(namespace string, pod *corev1.PodSpec, key string) []string {
	return m.parseSettings(namespace, pod)[key]
}

func (m ConfigMaps) parseSettings(namespace string, pod *corev1.PodSpec) map[string][]string {
	values := map[string][]string{}
	_, text := m.configFile(namespace, pod, &pod.Containers[0])
	for documents := yaml.NewDecoder(strings.NewReader(text)); ; {
		var settings map[string]yaml.Node
		if documents.Decode(&settings) != nil { // also at the end; the agent itself reports a broken file
			return values
		}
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

// configFile returns the file that a container's flag --config names, and the ConfigMap that has it.
func (m ConfigMaps) configFile(namespace string, pod *corev1.PodSpec, container *corev1.Container) (configMap, text string) {
	file, _ := ContainerFlag(container, "config")
	for _, name := range configMapVolumes(pod) {
		if text, ok := m.Data(namespace, name)[path.Base(file)]; ok {
			return name, text
		}
	}
	return "", ""
}

// CoreDNS returns the Deployments of other programs whose pods have the label of the cluster's DNS.
func (w *Workloads) CoreDNS() []*appsv1.Deployment {
	return filterItems(w.Deployments, func(d *appsv1.Deployment) bool {
		return d.Namespace == SystemNamespace && d.Spec.Template.Labels[model.DNSLabel] == model.DNSLabelValue &&
			d.Name != DNSName
	})
}

// MinatoDNS returns the Deployment of minato's DNS pods, or nil.
func (w *Workloads) MinatoDNS() *appsv1.Deployment {
	return findItem(w.Deployments, func(d *appsv1.Deployment) bool {
		return d.Namespace == SystemNamespace && d.Name == DNSName
	})
}

// Replicas returns how many pods a Deployment is to have.
func Replicas(d *appsv1.Deployment) int32 { return ptr.Deref(d.Spec.Replicas, 1) }

// DNSAutoscalers returns the Deployments of cluster-proportional-autoscaler that set the replicas of CoreDNS. They
// would start it again. A HorizontalPodAutoscaler does not: it leaves a Deployment without replicas alone.
func (w *Workloads) DNSAutoscalers() []*appsv1.Deployment {
	coreDNS := w.CoreDNS()
	return filterItems(w.Deployments, func(d *appsv1.Deployment) bool {
		return slices.ContainsFunc(d.Spec.Template.Spec.Containers, func(container corev1.Container) bool {
			target, _ := ContainerFlag(&container, "target")
			namespace, named := ContainerFlag(&container, "namespace")
			return (namespace == SystemNamespace || (!named && d.Namespace == SystemNamespace)) &&
				slices.ContainsFunc(coreDNS, func(o *appsv1.Deployment) bool {
					return strings.EqualFold(target, "deployment/"+o.Name)
				})
		})
	})
}

// DNSServices returns the cluster's DNS Service, and others for the same pods, such as that of NodeLocal DNSCache.
func (c *Cluster) DNSServices() []*corev1.Service {
	return filterItems(c.Services, func(s *corev1.Service) bool {
		return s.Namespace == SystemNamespace &&
			(s.Name == model.DNSLabelValue || s.Spec.Selector[model.DNSLabel] == model.DNSLabelValue || SelectsAgents(s)) &&
			slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return p.Port == 53 })
	})
}

// SelectsAgents reports whether a DNS Service was pointed at the agents.
func SelectsAgents(s *corev1.Service) bool { return s.Spec.Selector[NameLabel] == AgentName }

// SelectsPods reports whether the selector of a Service takes pods with these labels.
func SelectsPods(s *corev1.Service, pods labels.Set) bool {
	return len(s.Spec.Selector) > 0 && labels.SelectorFromSet(s.Spec.Selector).Matches(pods)
}

// NeedsProxy reports whether a node is one on which kube-proxy for Linux or an agent runs.
func NeedsProxy(n *corev1.Node) bool {
	return !isWindowsNode(n) && n.Labels["type"] != "virtual-kubelet" &&
		!slices.Contains([]string{"fargate", "auto"}, n.Labels["eks.amazonaws.com/compute-type"])
}

func isWindowsNode(n *corev1.Node) bool {
	return n.Labels[corev1.LabelOSStable] == "windows" || n.Status.NodeInfo.OperatingSystem == "windows"
}

// IsNodeReady reports whether the kubelet of a node works.
func IsNodeReady(n *corev1.Node) bool {
	return slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// isManagedAddon reports whether the add-on manager of a cloud undoes every change of an object.
func isManagedAddon(o metav1.Object) bool {
	return o.GetLabels()["addonmanager.kubernetes.io/mode"] == "Reconcile"
}
