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

// proxySettings is a parsed KubeProxyConfiguration. config holds the settings that the agents understand; the other
// fields are checked separately.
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
	s.config, err = kubeproxy.ParseConfig(text)
	if err == nil {
		err = yaml.Unmarshal([]byte(text), &s)
	}
	s.Mode = cmp.Or(s.Mode, "iptables")
	return s, err
}

// equivalentAgentFlags returns the flags that make an agent behave like a kube-proxy with configuration c.
func equivalentAgentFlags(c kubeproxy.Config) AgentFlags {
	flags := AgentFlags{}
	proxy := c.Proxy
	setIf := func(key, value string, condition bool) {
		if condition {
			flags.setIfNotEmpty(key, value)
		}
	}

	// joinRanges turns the printed form "[a b]" into "a,b".
	joinRanges := func(ranges []netip.Prefix) string {
		return strings.ReplaceAll(strings.Trim(fmt.Sprint(ranges), "[]"), " ", ",")
	}

	setIf("cluster-cidr", joinRanges(proxy.ClusterCIDRs), true)
	setIf("detect-local-mode", string(proxy.DetectLocal), proxy.DetectLocal != model.LocalByClusterCIDR)
	setIf("pod-bridge-interface", proxy.BridgeInterface, true)
	setIf("pod-interface-name-prefix", proxy.InterfacePrefix, true)

	setIf("nodeport-addresses", joinRanges(proxy.NodePortAddresses.Ranges), !proxy.NodePortAddresses.Primary)
	setIf("nodeport-addresses", strings.TrimSuffix("primary,"+joinRanges(proxy.NodePortAddresses.Ranges), ","),
		proxy.NodePortAddresses.Primary)
	setIf("masquerade-all", "true", ptr.Deref(proxy.MasqueradeAll, false))
	setIf("refuse-external-ips", "true", ptr.Deref(proxy.RefuseExternalIPs, false))
	// By default, the agents serve NodePorts on localhost if nodeport-addresses includes loopback. Set the flag only if
	// kube-proxy behaves differently.
	setIf("localhost-nodeports", fmt.Sprint(c.LocalhostNodePorts),
		c.LocalhostNodePorts != proxy.NodePortAddresses.IncludesLoopback())
	setIf("metrics-address", c.MetricsAddr.String(), c.MetricsAddr.IsValid() && !c.MetricsAddr.IsLoopback())

	setIf(tcpBeLiberalSetting, "true", ptr.Deref(c.Conntrack.BeLiberal, false))
	flags.setIfNotEmpty("conntrack-max-per-core", formatOptional(c.Conntrack.MaxPerCore))
	flags.setIfNotEmpty("conntrack-min", formatOptional(c.Conntrack.MinEntries))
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

// requiredProxyFlags returns the kube-proxy settings that the agents need as flags, because they cannot read them from
// the cluster.
func requiredProxyFlags(c *Cluster) AgentFlags {
	var text, origin string
	if sets := c.withoutTenantSets(c.KubeProxies()); len(sets) > 0 { // ignore errors: checkKubeProxy reports them
		text, origin, _ = c.proxyConfig(sets[0].Namespace, &sets[0].Spec.Template.Spec)
	} else if static := c.StaticKubeProxies(); len(static) > 0 {
		text, origin, _ = c.proxyConfig(SystemNamespace, &static[0].Spec)
	}

	// If the agents cannot read kube-proxy's configuration themselves (origin is empty), they need all of it as flags.
	// Otherwise they need only the pod CIDRs, and only if the ConfigMap kube-system/kube-proxy is missing.
	flags := AgentFlags{}
	if s, err := c.parseProxySettings(text); err == nil && origin == "" {
		flags = equivalentAgentFlags(s.config)
	} else if c.ConfigMaps.Data(SystemNamespace, "kube-proxy") == nil &&
		c.effectiveAgentSetting("detect-local-mode") == "" {
		flags.setIfNotEmpty("cluster-cidr", c.networkSettings().podCIDRs)
	}
	return flags
}

// proxyConfig returns the configuration of a kube-proxy pod. If minato's agents read the same configuration themselves,
// origin names its ConfigMap. Otherwise origin is empty.
func (c *Cluster) proxyConfig(namespace string, pod *corev1.PodSpec) (text, origin string, err error) {
	container := findContainer(pod, "kube-proxy")
	configMap, text := c.ConfigMaps.configFile(namespace, pod, container)
	file, found := ContainerFlag(container, "config")
	if !found { // kube-proxy uses its flags only if it has no configuration file
		return kubeproxy.ConfigFromFlags(containerFlags(container)), "", nil
	}
	if configMap == "" {
		return "", "", errors.New(file + " is in no ConfigMap")
	}

	readByAgents := namespace == SystemNamespace && slices.Contains(kube.KubeProxyConfigMaps(), configMap)
	if readByAgents && !c.detectDistro().disablingDeletesConfig {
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

// checkK3sProxySettings reports the settings of k3s's built-in kube-proxy, once for each distinct configuration.
func checkK3sProxySettings(c *checker) {
	seen := map[string]bool{"": true}
	for _, n := range c.Nodes {
		text := kubeproxy.ConfigFromNodeArgs(kubeproxy.NodeArgs(n.Annotations))
		if !seen[text] {
			seen[text] = true
			checkProxySettings(c, text, "the command line of node "+n.Name)
		}
	}
}

// checkProxySettings reports how minato treats a kube-proxy configuration, and returns its mode, such as "ipvs". If
// minato's agents read this configuration themselves, origin says from where. Otherwise origin is empty.
func checkProxySettings(c *checker, text, origin string) string {
	settings, err := c.parseProxySettings(text)
	if err != nil {
		return addUncheckedProxyFinding(c, err)
	}
	if settings.Mode == "nftables" {
		checkCalicoNFTables(c)
	}

	// Report the settings that minato ignores, except those that get a finding of their own.
	readByAgents := origin != ""
	reported := append(checkProxyAddresses(c, settings, readByAgents), "ipvs.scheduler")
	ignored := slices.DeleteFunc(settings.config.Ignored, func(setting string) bool {
		key, _, _ := strings.Cut(setting, ":")
		return slices.Contains(reported, key)
	})
	if len(ignored) > 0 {
		c.addFinding(Differs, Proxy, "settings", "minato ignores these kube-proxy settings: "+strings.Join(ignored, "; "), "")
	}

	agentFlags := equivalentAgentFlags(settings.config)
	missing := c.missingSettings(agentFlags)
	lacksLocalhostFlag := missing["localhost-nodeports"] == "true"
	delete(missing, "localhost-nodeports") // these two settings get separate findings
	delete(missing, "metrics-address")
	if readByAgents && len(agentFlags) > 0 {
		c.addFinding(Note, Proxy, "settings", "the agents take these settings from "+origin+": "+agentFlags.String(), "")
	} else if len(missing) > 0 {
		c.addFinding(Differs, Proxy, "settings", "the agents need these settings of kube-proxy as values: "+missing.String(),
			"put them under agent.config, as the steps do")
	}

	if settings.Mode == "ipvs" {
		c.addFinding(Differs, Proxy, "ipvs", "minato chooses endpoints at random, not by the IPVS scheduler "+
			cmp.Or(settings.IPVS.Scheduler, "rr")+", and ClusterIPs do not answer pings. "+
			"Connections that are open in IPVS break when its rules are removed", "")
	}

	nodePorts := settings.config.Proxy.NodePortAddresses
	onAllAddresses := !nodePorts.Primary && len(nodePorts.Ranges) == 0
	if !readByAgents && lacksLocalhostFlag && onAllAddresses {
		c.addFinding(Differs, Proxy, "localhost", "kube-proxy serves NodePorts at 127.0.0.1, and minato only on request",
			"if processes on the nodes use them, set `localhost-nodeports: true` below agent.config in the chart's values")
	}
	return settings.Mode
}

// checkProxyAddresses reports metrics and health check addresses that differ from minato's defaults. It returns the
// keys of the reported settings.
func checkProxyAddresses(c *checker, settings proxySettings, readByAgents bool) (reported []string) {
	hasOtherPort := func(addr, port string) bool {
		// addr may be a bare IP. It has a port only in the forms 1.2.3.4:PORT and [::1]:PORT.
		hasPort := strings.Count(addr, ":") == 1 || strings.Contains(addr, "]:")
		return hasPort && !strings.HasSuffix(addr, port)
	}

	metricsAddr := settings.MetricsBindAddress
	agentsHaveAddr := readByAgents || c.effectiveAgentSetting("metrics-address") != ""
	beyondLoopback := metricsAddr != "" && !strings.HasPrefix(metricsAddr, "127.")
	if hasOtherPort(metricsAddr, ":10249") || (beyondLoopback && !agentsHaveAddr) {
		c.addFinding(Differs, Proxy, "metrics",
			"kube-proxy serves metrics at "+metricsAddr+", and minato by default at 127.0.0.1:10249",
			"set metrics-address below agent.config in the chart's values, and let Prometheus scrape the agents")
		reported = append(reported, "metricsBindAddress")
	}

	if hasOtherPort(settings.HealthzBindAddress, ":10256") {
		c.addFinding(Blocks, Proxy, "health-port",
			"kube-proxy answers health checks at "+settings.HealthzBindAddress+", and minato at port 10256",
			"point the checks of your load balancers at port 10256, then switch with --force")
		reported = append(reported, "healthzBindAddress")
	}
	return reported
}
