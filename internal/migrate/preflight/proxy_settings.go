package preflight

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"minato/internal/dataplane/kubeproxy"
	"minato/internal/model"
	"minato/internal/source/kube"
)

// proxySettings is a KubeProxyConfiguration as the agents read it, and the fields that have findings of their own.
type proxySettings struct {
	config             kubeproxy.Config
	Mode               string `json:"mode"`
	HealthzBindAddress string `json:"healthzBindAddress"`
	MetricsBindAddress string `json:"metricsBindAddress"`
	IPVS               struct {
		Scheduler string `json:"scheduler"`
	} `json:"ipvs"`
}

func (c *Cluster) parseProxySettings(text string) (s proxySettings, err error) {
	text = kubeproxy.AddVersionDefaults(text, c.kubeletVersion())
	if s.config, err = kubeproxy.ParseConfig(text); err == nil {
		err = yaml.Unmarshal([]byte(text), &s)
	}
	s.Mode = cmp.Or(s.Mode, "iptables")
	return s, err
}

// equivalentAgentFlags returns the flags with which an agent does the same as kube-proxy.
func equivalentAgentFlags(c kubeproxy.Config) AgentFlags {
	flags := AgentFlags{}
	proxy := c.Proxy
	setIf := func(key, value string, condition bool) {
		if condition {
			flags.setIfNotEmpty(key, value)
		}
	}

	joinRanges := func(ranges []netip.Prefix) string {
		return strings.ReplaceAll(strings.Trim(fmt.Sprint(ranges), "[]"), " ", ",")
	}

	setIf("cluster-cidr", joinRanges(proxy.ClusterCIDRs), true)
	setIf("detect-local-mode", string(proxy.DetectLocal), proxy.DetectLocal != model.LocalByClusterCIDR)
	setIf("pod-bridge-interface", proxy.BridgeInterface, true)
	setIf("pod-interface-name-prefix", proxy.InterfacePrefix, true)
	setIf("nodeport-addresses", joinRanges(proxy.NodePorts.Ranges), !proxy.NodePorts.Primary)
	setIf("nodeport-addresses", strings.TrimSuffix("primary,"+joinRanges(proxy.NodePorts.Ranges), ","), proxy.NodePorts.Primary)
	setIf("masquerade-all", "true", ptr.Deref(proxy.MasqueradeAll, false))
	setIf("refuse-external-ips", "true", ptr.Deref(proxy.RefuseExternalIPs, false))
	setIf("localhost-nodeports", fmt.Sprint(c.LocalhostNodePorts), c.LocalhostNodePorts != proxy.NodePorts.IncludesLoopback())
	setIf("metrics-address", c.MetricsAddr.String(), c.MetricsAddr.IsValid() && !c.MetricsAddr.IsLoopback())
	setIf(beLiberalSetting, "true", ptr.Deref(c.Conntrack.BeLiberal, false))
	flags.setIfNotEmpty("conntrack-max-per-core", formatOptional(c.Conntrack.MaxPerCore))
	flags.setIfNotEmpty("conntrack-min", formatOptional(c.Conntrack.Min))
	flags.setIfNotEmpty("conntrack-tcp-timeout-established", formatOptional(c.Conntrack.EstablishedTimeout))
	flags.setIfNotEmpty("conntrack-tcp-timeout-close-wait", formatOptional(c.Conntrack.CloseWaitTimeout))
	setIf("conntrack-udp-timeout", formatOptional(c.Conntrack.UDPTimeout), ptr.Deref(c.Conntrack.UDPTimeout, 0) > 0)
	setIf("conntrack-udp-timeout-stream", formatOptional(c.Conntrack.UDPStreamTimeout),
		ptr.Deref(c.Conntrack.UDPStreamTimeout, 0) > 0)
	return flags
}

func formatOptional[T ~int | ~int64](value *T) string {
	if value == nil {
		return ""
	}
	return fmt.Sprint(*value)
}

// requiredProxyFlags returns the settings that the agents need as flags, because they cannot read them anywhere.
func requiredProxyFlags(c *Cluster) AgentFlags {
	var text, origin string
	if sets := c.onlyTrusted(c.KubeProxies()); len(sets) > 0 { // the check reports errors
		text, origin, _ = c.proxyConfig(sets[0].Namespace, &sets[0].Spec.Template.Spec)
	} else if static := c.StaticKubeProxies(); len(static) > 0 {
		text, origin, _ = c.proxyConfig(SystemNamespace, &static[0].Spec)
	}
	flags := AgentFlags{}
	if s, err := c.parseProxySettings(text); err == nil && origin == "" {
		flags = equivalentAgentFlags(s.config)
	} else if c.ConfigMaps.Data(SystemNamespace, "kube-proxy") == nil && c.effectiveAgentSetting("detect-local-mode") == "" {
		flags.setIfNotEmpty("cluster-cidr", c.networkSettings().podCIDRs)
	}
	return flags
}

// proxyConfig returns the configuration of a kube-proxy in a pod. origin says where the agents read it too; it is empty
// if they do not.
func (c *Cluster) proxyConfig(namespace string, pod *corev1.PodSpec) (text, origin string, err error) {
	container := findContainer(pod, "kube-proxy")
	configMap, text := c.ConfigMaps.configFile(namespace, pod, container)
	file, found := ContainerFlag(container, "config")
	switch {
	case !found: // with a file, kube-proxy ignores its flags
		return kubeproxy.ConfigFromFlags(containerFlags(container)), "", nil
	case configMap == "":
		return "", "", errors.New(file + " is in no ConfigMap")
	case namespace == SystemNamespace && slices.Contains(kube.KubeProxyConfigMaps(), configMap) &&
		!c.detectDistro().deletesProxyConfig:
		return text, "ConfigMap " + configMap, nil
	}
	return text, "", nil
}

// checkProxyPod reports the settings of a kube-proxy in a pod, and returns its mode.
func checkProxyPod(c *checker, namespace string, pod *corev1.PodSpec) string {
	text, origin, err := c.proxyConfig(namespace, pod)
	if err != nil {
		return addUncheckedProxyFinding(c, err)
	}
	return checkProxySettings(c, text, origin)
}

func addUncheckedProxyFinding(c *checker, err error) (mode string) {
	c.addFinding(Differs, Proxy, "settings", "kube-proxy's settings were not checked: "+err.Error(),
		"compare them with the settings in docs/reference/agent.md")
	return "unknown"
}

// checkNodeArgs reports the settings of the kube-proxy of k3s, once for all nodes that have the same.
func checkNodeArgs(c *checker) {
	seen := map[string]bool{"": true}
	for _, n := range c.Nodes {
		if text := kubeproxy.ConfigFromNodeArgs(kubeproxy.NodeArgs(n.Annotations)); !seen[text] {
			seen[text] = true
			checkProxySettings(c, text, "the command line of node "+n.Name)
		}
	}
}

// checkProxySettings reports the settings in a configuration of kube-proxy, and returns its mode. origin is as in
// proxyConfig.
func checkProxySettings(c *checker, text, origin string) string {
	s, err := c.parseProxySettings(text)
	if err != nil {
		return addUncheckedProxyFinding(c, err)
	}
	if s.Mode == "nftables" {
		checkFelix(c)
	}

	readByAgents := origin != ""
	reported := append(checkProxyAddresses(c, s, readByAgents), "ipvs.scheduler")
	if ignored := slices.DeleteFunc(s.config.Ignored, func(setting string) bool {
		key, _, _ := strings.Cut(setting, ":")
		return slices.Contains(reported, key)
	}); len(ignored) > 0 {
		c.addFinding(Differs, Proxy, "settings", "minato ignores these kube-proxy settings: "+strings.Join(ignored, "; "), "")
	}

	agentFlags := equivalentAgentFlags(s.config)
	missing := c.missingSettings(agentFlags)
	localhost := missing["localhost-nodeports"] == "true"
	delete(missing, "localhost-nodeports") // these two have findings of their own
	delete(missing, "metrics-address")
	if readByAgents && len(agentFlags) > 0 {
		c.addFinding(Note, Proxy, "settings", "the agents take these settings from "+origin+": "+agentFlags.String(), "")
	} else if len(missing) > 0 {
		c.addFinding(Differs, Proxy, "settings", "the agents need these settings of kube-proxy as values: "+missing.String(),
			"put them under agent.config, as the steps do")
	}

	if s.Mode == "ipvs" {
		c.addFinding(Differs, Proxy, "ipvs", "minato chooses endpoints at random, not by the IPVS scheduler "+
			cmp.Or(s.IPVS.Scheduler, "rr")+", and ClusterIPs do not answer pings. Connections that are open in IPVS break when "+
			"its rules are removed", "")
	}

	if at := s.config.Proxy.NodePorts; !readByAgents && localhost && !at.Primary && len(at.Ranges) == 0 {
		c.addFinding(Differs, Proxy, "localhost", "kube-proxy serves NodePorts at 127.0.0.1, and minato only on request",
			"if processes on the nodes use them, set `localhost-nodeports: true` below agent.config in the chart's values")
	}
	return s.Mode
}

// checkProxyAddresses returns the keys of the settings that it has reported.
func checkProxyAddresses(c *checker, s proxySettings, readByAgents bool) (reported []string) {
	otherPort := func(at, port string) bool {
		return (strings.Count(at, ":") == 1 || strings.Contains(at, "]:")) && !strings.HasSuffix(at, port)
	}

	readByAgents = readByAgents || c.effectiveAgentSetting("metrics-address") != ""
	if at := s.MetricsBindAddress; otherPort(at, ":10249") || (!readByAgents && at != "" && !strings.HasPrefix(at, "127.")) {
		c.addFinding(Differs, Proxy, "metrics", "kube-proxy serves metrics at "+at+", and minato by default at 127.0.0.1:10249",
			"set metrics-address below agent.config in the chart's values, and let Prometheus scrape the agents")
		reported = append(reported, "metricsBindAddress")
	}

	if at := s.HealthzBindAddress; otherPort(at, ":10256") {
		c.addFinding(Blocks, Proxy, "health-port", "kube-proxy answers health checks at "+at+", and minato at port 10256",
			"point the checks of your load balancers at port 10256, then switch with --force")
		reported = append(reported, "healthzBindAddress")
	}
	return reported
}
