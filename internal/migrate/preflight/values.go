package preflight

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

// Values holds the cluster-specific values for minato's Helm chart. They include everything that the chart would detect
// itself, so they also work with `helm template`. For an existing installation, they keep the current components and
// Ingress Service.
type Values struct {
	Image         Image         `json:"image,omitzero"`
	ClusterDomain string        `json:"clusterDomain,omitempty"`
	Agent         AgentValues   `json:"agent"`
	DNS           DNSValues     `json:"dns,omitzero"`
	Ingress       IngressValues `json:"ingress,omitzero"`
}

// AgentValues holds the chart values under the key agent.
type AgentValues struct {
	Components          []Component `json:"components"`
	PoolNamespaceExists bool        `json:"poolNamespaceExists,omitempty"`
	Config              AgentFlags  `json:"config,omitempty"`
}

// DNSValues holds the chart values under the key dns.
type DNSValues struct {
	Enabled   *bool  `json:"enabled,omitempty"`
	Serve     bool   `json:"serve,omitempty"`
	ClusterIP string `json:"clusterIP,omitempty"`
	WatchPods bool   `json:"watchPods,omitempty"`
	Replicas  int32  `json:"replicas,omitempty"`
}

// IngressValues holds the chart values under the key ingress.
type IngressValues struct {
	Kind        string               `json:"kind,omitempty"`
	Tolerations []corev1.Toleration  `json:"tolerations,omitempty"`
	Service     IngressServiceValues `json:"service,omitzero"`
}

// IngressServiceValues holds the chart values under the key ingress.service.
type IngressServiceValues struct {
	Type  corev1.ServiceType `json:"type,omitempty"`
	Class string             `json:"loadBalancerClass,omitempty"`
}

// String returns the values as YAML.
func (v Values) String() string {
	text, _ := yaml.Marshal(v) // these types can always be encoded
	return string(text)
}

// Image is the container image of minato-agent. The zero value selects the chart's default.
type Image struct {
	Repository string `json:"repository"`
	Tag        string `json:"tag"`
}

var imageNamePattern = regexp.MustCompile(`^((?:[\w.:\[\]-]+/)*[\w.-]+):(\w[\w.-]*(?:@\w+:\w+)?)$`)

// ParseImage splits an image reference into repository and tag. The chart requires a tag, so a reference without one is
// an error.
func ParseImage(name string) (Image, error) {
	parts := imageNamePattern.FindStringSubmatch(name)
	if parts == nil {
		return Image{}, errors.New("give a name with a tag, such as registry.example.com/minato-agent:1")
	}
	return Image{Repository: parts[1], Tag: parts[2]}, nil
}

// AgentFlags maps the names of minato-agent's flags to their values. Lists are comma-separated.
type AgentFlags map[string]string

func (f AgentFlags) setIfNotEmpty(key, value string) {
	if value != "" {
		f[key] = value
	}
}

func (f AgentFlags) String() string {
	var lines []string
	for _, key := range slices.Sorted(maps.Keys(f)) {
		lines = append(lines, key+": "+f[key])
	}
	return strings.Join(lines, "; ")
}

// MarshalJSON encodes booleans and integers without quotes, as in a hand-written values file.
func (f AgentFlags) MarshalJSON() ([]byte, error) {
	typed := map[string]json.RawMessage{}
	for key, value := range f {
		typed[key], _ = json.Marshal(value)
		// Converting back and comparing rejects texts such as "007" and "+1", which are not valid JSON numbers.
		n, _ := strconv.Atoi(value)
		isInteger := value == strconv.Itoa(n)
		if isInteger || value == "true" || value == "false" {
			typed[key] = json.RawMessage(value)
		}
	}
	return json.Marshal(typed)
}

// missingSettings returns the wanted flags that the installed agents lack. A flag that the user has set to another
// value counts as present.
func (c *Cluster) missingSettings(wanted AgentFlags) AgentFlags {
	missing := maps.Clone(wanted)
	maps.DeleteFunc(missing, func(key, _ string) bool { return c.effectiveAgentSetting(key) != "" })
	return missing
}

// chartValues derives the chart values from the cluster and from the findings so far.
func chartValues(c *checker) Values {
	values := Values{Image: c.Image, Agent: AgentValues{Components: chooseAgentComponents(c)}, DNS: dnsValues(c)}
	if deployments := minatoDeployments(c.Cluster); len(deployments) > 0 && c.Image == (Image{}) {
		values.Image, _ = ParseImage(deployments[0].Spec.Template.Spec.Containers[0].Image) // the chart always writes a tag
	}

	config := c.ConfigMaps.dnsConfig()
	domain := cmp.Or(c.networkSettings().domain, kube.CorefileDomain(config.Corefile, config.CustomFiles))
	if domain != "cluster.local" {
		values.ClusterDomain = domain
	}

	if len(values.Agent.Components) > 0 {
		values.Agent.Config = agentConfigValues(c.Cluster, values.Agent.Components)
		servesLoadBalancers := slices.Contains(values.Agent.Components, LoadBalancer)
		values.Agent.PoolNamespaceExists = servesLoadBalancers && len(c.metalLBSpeakers()) > 0
	}

	values.Ingress = ingressValues(c.Cluster, values.Agent.Config["load-balancer-class"])
	return values
}

// ingressValues returns the chart values under the key ingress. An existing installation keeps its settings.
// agentsClass is the load balancer class that the agents serve.
func ingressValues(c *Cluster, agentsClass string) (values IngressValues) {
	workload := c.defaultIngressWorkload()
	if workload != nil && workload.Kind == "DaemonSet" {
		values.Kind = workload.Kind
		values.Tolerations = workload.Spec.Template.Spec.Tolerations
	} else if workload == nil && slices.ContainsFunc(c.ciliumDaemonSets(), c.ciliumAnnouncesL2) {
		// Cilium may announce the address from any node, so every node needs an Ingress pod.
		values.Kind = "DaemonSet"
		values.Tolerations = []corev1.Toleration{{Operator: corev1.TolerationOpExists}}
	}

	svc := c.defaultIngressService()
	isLoadBalancer := svc != nil && svc.Spec.Type == corev1.ServiceTypeLoadBalancer
	// In a cloud, a new installation gets a NodePort Service, so that no cloud load balancer is created unasked.
	switch {
	case svc == nil && c.MayUseCloudLB():
		values.Service.Type = corev1.ServiceTypeNodePort
	case svc != nil && (!isLoadBalancer || c.MayUseCloudLB()):
		values.Service.Type = svc.Spec.Type
	}

	switch {
	case isLoadBalancer && ptr.Deref(svc.Spec.LoadBalancerClass, "") != agentsClass:
		values.Service.Class = ptr.Deref(svc.Spec.LoadBalancerClass, "none")
	case !isLoadBalancer && agentsClass == "" && serviceLBUsesHTTPPorts(c):
		// k3s's ServiceLB already holds the nodes' ports 80 and 443. Setting a class makes it ignore this Service.
		values.Service.Class = model.LoadBalancerClass
	}
	return values
}

// defaultIngressWorkload returns the workload of the Ingress class "minato", or nil.
func (c *Cluster) defaultIngressWorkload() *appsv1.Deployment {
	other := func(d *appsv1.Deployment) bool { return d.Name != ingressWorkloadName }
	return cmp.Or(slices.DeleteFunc(c.ingressDeployments(), other)...)
}

// defaultIngressService returns the Service of the Ingress class "minato", or nil.
func (c *Cluster) defaultIngressService() *corev1.Service {
	workload := c.defaultIngressWorkload()
	return findItem(c.Services, func(s *corev1.Service) bool {
		return workload != nil && namespacedName(s) == namespacedName(workload)
	})
}

func (c *Cluster) isMinatoInstalled() bool { return len(c.Agents())+len(minatoDeployments(c)) > 0 }

// chooseAgentComponents returns the value for agent.components. An existing installation keeps its components. A new
// one gets the proxy unless the current proxy cannot be replaced, and the load balancer unless Cilium assigns the IPs.
func chooseAgentComponents(c *checker) []Component {
	if agents := c.Agents(); len(agents) > 0 {
		return c.AgentComponents(agents[0])
	}

	components := []Component{}
	if !c.isMinatoInstalled() && !c.hasBlocker(Proxy, remedyNone) {
		components = append(components, Proxy)
	}
	if !c.isMinatoInstalled() && !slices.ContainsFunc(c.ciliumDaemonSets(), c.ciliumAllocatesLBIPs) {
		components = append(components, LoadBalancer)
	}
	return components
}

func agentConfigValues(c *Cluster, components []Component) AgentFlags {
	flags := AgentFlags{}
	if slices.Contains(components, Proxy) {
		flags = requiredProxyFlags(c)
		// Without any proxy, the ClusterIP of the API does not work yet, so the agents need its real addresses.
		if !c.hasOtherProxy() && !c.isMinatoInstalled() {
			flags.setIfNotEmpty("api-server", strings.Join(c.APIServers, ","))
		}
		if len(c.ciliumDaemonSets()) > 0 {
			flags[tcpBeLiberalSetting] = "true"
		}
	}

	// Move the agents' health port if another proxy may be listening on the default one.
	installsBesideProxy := len(findOtherProxies(c)) > 0 && !c.isMinatoInstalled()
	if installsBesideProxy || slices.ContainsFunc(c.ciliumDaemonSets(), c.ciliumHoldsHealthPort) {
		flags["health-port"] = fmt.Sprint(model.AlternateHealthPort)
	}

	if speakers := c.metalLBSpeakers(); len(speakers) > 0 && slices.Contains(components, LoadBalancer) {
		if namespace := speakers[0].Namespace; namespace != metallb.PoolConfigNamespace {
			flags["pool-namespace"] = namespace
		}
		class, _ := ContainerFlag(speakerContainer(speakers[0]), "lb-class")
		flags.setIfNotEmpty("load-balancer-class", class)
	}

	// The installed agents' settings take precedence: the user may have changed them, and kube-proxy may be gone by now.
	for _, d := range c.Agents() {
		for key, values := range c.ConfigMaps.parseSettings(d.Namespace, &d.Spec.Template.Spec) {
			flags.setIfNotEmpty(key, strings.Join(values, ","))
		}
	}

	// Drop components and cluster-domain, which are separate chart values. Drop the take-over-* lists too, because the
	// commas that joined their items above would corrupt them.
	maps.DeleteFunc(flags, func(key, _ string) bool {
		return key == "components" || key == "cluster-domain" || strings.HasPrefix(key, "take-over-")
	})
	return flags
}

// dnsValues returns the chart values under the key dns. It disables DNS if minato was installed without it, or if DNS
// cannot be migrated.
func dnsValues(c *checker) DNSValues {
	minatoDNS := c.MinatoDNS()
	if minatoDNS == nil && (c.isMinatoInstalled() || c.hasBlocker(DNS, remedyNone)) {
		return DNSValues{Enabled: new(false)}
	}

	values := DNSValues{WatchPods: c.dnsWatchesPods() || c.corefileNeedsPodWatch(), ClusterIP: c.unclaimedClusterDNS()}
	// minato serves DNS right after the installation if the cluster has no DNS server. Keep that setting on upgrades.
	values.Serve = values.ClusterIP != "" || (minatoDNS != nil && minatoDNS.Annotations["minato.io/served-by-chart"] != "")
	// If minato's chart has created the Service kube-dns, keep its address.
	for _, s := range c.DNSServices() {
		fromMinatoChart := s.Annotations["helm.sh/resource-policy"] != "" && !isFromCoreDNSChart(s)
		if values.Serve && s.Name == model.DNSLabelValue && fromMinatoChart {
			values.ClusterIP = s.Spec.ClusterIP
		}
	}

	// Run as many pods as the largest DNS Deployment has, if that is more than the default of 2.
	for _, d := range append(c.CoreDNS(), minatoDNS) {
		if d != nil && Replicas(d) > max(2, values.Replicas) {
			values.Replicas = Replicas(d)
		}
	}
	return values
}
