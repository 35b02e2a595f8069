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

// Values are the values of minato's chart that depend on the cluster. They suffice for `helm template`, which cannot
// ask it. An installation keeps its components and its Service.
type Values struct {
	Image         Image         `json:"image,omitzero"`
	ClusterDomain string        `json:"clusterDomain,omitempty"`
	Agent         AgentValues   `json:"agent"`
	DNS           DNSValues     `json:"dns,omitzero"`
	Ingress       IngressValues `json:"ingress,omitzero"`
}

// AgentValues are the values below agent.
type AgentValues struct {
	Components          []Component `json:"components"`
	PoolNamespaceExists bool        `json:"poolNamespaceExists,omitempty"`
	Config              AgentFlags  `json:"config,omitempty"`
}

// DNSValues are the values below dns.
type DNSValues struct {
	Enabled   *bool  `json:"enabled,omitempty"`
	Serve     bool   `json:"serve,omitempty"`
	ClusterIP string `json:"clusterIP,omitempty"`
	WatchPods bool   `json:"watchPods,omitempty"`
	Replicas  int32  `json:"replicas,omitempty"`
}

// IngressValues are the values below ingress.
type IngressValues struct {
	Kind        string              `json:"kind,omitempty"`
	Tolerations []corev1.Toleration `json:"tolerations,omitempty"`
	Service     ProxyServiceValues  `json:"service,omitzero"`
}

// ProxyServiceValues are the values below ingress.service.
type ProxyServiceValues struct {
	Type  corev1.ServiceType `json:"type,omitempty"`
	Class string             `json:"loadBalancerClass,omitempty"`
}

// String returns YAML.
func (v Values) String() string {
	text, _ := yaml.Marshal(v) // these types can always be encoded
	return string(text)
}

// Image is that of minato-agent. The zero value stands for the chart's default.
type Image struct {
	Repository string `json:"repository"`
	Tag        string `json:"tag"`
}

var imageName = regexp.MustCompile(`^((?:[\w.:\[\]-]+/)*[\w.-]+):(\w[\w.-]*(?:@\w+:\w+)?)$`)

// ParseImage splits the name of an image for the chart, which needs a tag.
func ParseImage(name string) (Image, error) {
	parts := imageName.FindStringSubmatch(name)
	if parts == nil {
		return Image{}, errors.New("give a name with a tag, such as registry.example.com/minato-agent:1")
	}
	return Image{parts[1], parts[2]}, nil
}

// AgentFlags are flags of minato-agent, with commas between the values of a list.
type AgentFlags map[string]string

func (s AgentFlags) set(key, value string) {
	if value != "" {
		s[key] = value
	}
}

func (s AgentFlags) String() string {
	var lines []string
	for _, key := range slices.Sorted(maps.Keys(s)) {
		lines = append(lines, key+": "+s[key])
	}
	return strings.Join(lines, "; ")
}

// MarshalJSON writes booleans and numbers without quotes, as people do.
func (s AgentFlags) MarshalJSON() ([]byte, error) {
	typed := map[string]json.RawMessage{}
	for key, value := range s {
		typed[key], _ = json.Marshal(value)
		if n, _ := strconv.Atoi(value); value == "true" || value == "false" || value == strconv.Itoa(n) {
			typed[key] = json.RawMessage(value)
		}
	}
	return json.Marshal(typed)
}

// missingSettings returns those that the installed agents lack. A value of the user's own counts as present.
func (c *Cluster) missingSettings(wanted AgentFlags) AgentFlags {
	missing := maps.Clone(wanted)
	maps.DeleteFunc(missing, func(key, _ string) bool { return c.balancerSetting(key) != "" })
	return missing
}

func valuesOf(c *checker) Values {
	v := Values{Image: c.Image, Agent: AgentValues{Components: componentsOf(c)}, DNS: dnsValues(c)}
	if own := ownDeployments(c.Cluster); len(own) > 0 && c.Image == (Image{}) {
		v.Image, _ = ParseImage(own[0].Spec.Template.Spec.Containers[0].Image) // the chart always writes a tag
	}

	config := c.ConfigMaps.dnsConfig()
	if domain := cmp.Or(c.network().domain,
		kube.CorefileDomain(config.Corefile, config.Custom)); domain != "cluster.local" {
		v.ClusterDomain = domain
	}
	if len(v.Agent.Components) > 0 {
		v.Agent.Config = agentSettings(c.Cluster, v.Agent.Components)
		v.Agent.PoolNamespaceExists = slices.Contains(v.Agent.Components, LoadBalancer) && len(c.speakers()) > 0
	}

	v.Ingress = ingressValues(c.Cluster, v.Agent.Config["load-balancer-class"])
	return v
}

func ingressValues(c *Cluster, agentsClass string) (v IngressValues) {
	if own := c.ownIngress(); own != nil && own.Kind == "DaemonSet" {
		v.Kind = own.Kind
		v.Tolerations = own.Spec.Template.Spec.Tolerations
	} else if own == nil && slices.ContainsFunc(c.ciliums(), c.ciliumAnnouncesAnywhere) {
		v.Kind = "DaemonSet"
		v.Tolerations = []corev1.Toleration{{Operator: corev1.TolerationOpExists}}
	}

	front := c.front()
	balanced := front != nil && front.Spec.Type == corev1.ServiceTypeLoadBalancer
	switch {
	case front == nil && c.MayUseCloudLB():
		v.Service.Type = corev1.ServiceTypeNodePort
	case front != nil && (!balanced || c.MayUseCloudLB()):
		v.Service.Type = front.Spec.Type
	}

	switch {
	case balanced && ptr.Deref(front.Spec.LoadBalancerClass, "") != agentsClass:
		v.Service.Class = ptr.Deref(front.Spec.LoadBalancerClass, "none")
	case !balanced && agentsClass == "" && webPortsTaken(c):
		v.Service.Class = model.LoadBalancerClass
	}
	return v
}

// ownIngress returns the workload of the Ingress class minato, or nil.
func (c *Cluster) ownIngress() *appsv1.Deployment {
	other := func(d *appsv1.Deployment) bool { return d.Name != ingressName }
	return cmp.Or(slices.DeleteFunc(c.ingressDeployments(), other)...)
}

// front returns its Service, or nil.
func (c *Cluster) front() *corev1.Service {
	own := c.ownIngress()
	return first(c.Services, func(s *corev1.Service) bool { return own != nil && nameOf(s) == nameOf(own) })
}

func (c *Cluster) installed() bool { return len(c.Agents())+len(ownDeployments(c)) > 0 }

func componentsOf(c *checker) []Component {
	if agents := c.Agents(); len(agents) > 0 {
		return c.AgentComponents(agents[0])
	}
	all := []Component{}
	if !c.installed() && !c.blocked(Proxy, never) {
		all = append(all, Proxy)
	}
	if !c.installed() && !slices.ContainsFunc(c.ciliums(), c.ciliumAllocates) {
		all = append(all, LoadBalancer)
	}
	return all
}

func agentSettings(c *Cluster, components []Component) AgentFlags {
	s := AgentFlags{}
	if slices.Contains(components, Proxy) {
		s = unreadProxySettings(c)
		if !c.hasOtherProxy() && !c.installed() {
			s.set("api-server", strings.Join(c.APIServers, ","))
		}
		if len(c.ciliums()) > 0 {
			s[liberal] = "true"
		}
	}

	if (len(otherProxies(c)) > 0 && !c.installed()) || slices.ContainsFunc(c.ciliums(), c.ciliumHoldsHealthPort) {
		s["health-port"] = fmt.Sprint(model.AlternateHealthPort)
	}

	if speakers := c.speakers(); len(speakers) > 0 && slices.Contains(components, LoadBalancer) {
		if namespace := speakers[0].Namespace; namespace != metallb.PoolConfigNamespace {
			s["pool-namespace"] = namespace
		}
		class, _ := ContainerFlag(speakerOf(speakers[0]), "lb-class")
		s.set("load-balancer-class", class)
	}

	for _, d := range c.Agents() { // kube-proxy may be gone by now, and the user's own values win
		for key, values := range c.ConfigMaps.settings(d.Namespace, &d.Spec.Template.Spec) {
			s.set(key, strings.Join(values, ","))
		}
	}

	maps.DeleteFunc(s, func(key, _ string) bool { // the lists of a take-over cannot be joined with commas
		return key == "components" || key == "cluster-domain" || strings.HasPrefix(key, "take-over-")
	})
	return s
}

func dnsValues(c *checker) DNSValues {
	own := c.MinatoDNS()
	if own == nil && (c.installed() || c.blocked(DNS, never)) {
		return DNSValues{Enabled: new(false)}
	}

	v := DNSValues{WatchPods: c.dnsWatchesPods() || c.corefileNeedsPods(), ClusterIP: c.vacantDNS()}
	v.Serve = v.ClusterIP != "" || (own != nil && own.Annotations["minato.io/served-by-chart"] != "")
	for _, s := range c.DNSServices() {
		if v.Serve && s.Name == model.DNSLabelValue && s.Annotations["helm.sh/resource-policy"] != "" &&
			!fromCoreDNSChart(s) {
			v.ClusterIP = s.Spec.ClusterIP // minato's chart has created it
		}
	}

	for _, d := range append(c.CoreDNS(), own) {
		if d != nil && Replicas(d) > max(2, v.Replicas) {
			v.Replicas = Replicas(d)
		}
	}
	return v
}
