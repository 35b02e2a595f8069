package survey

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"minato/internal/dataplane/kubeproxy"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/text/plural"
)

// proxySettings is a KubeProxyConfiguration as the agents read it, and the fields that have findings of their own.
type proxySettings struct {
	config                                       kubeproxy.Config
	Mode, HealthzBindAddress, MetricsBindAddress string
	IPVS                                         struct{ Scheduler string }
}

func parseProxySettings(text string) (s proxySettings, err error) {
	if s.config, err = kubeproxy.ParseConfig(text); err == nil {
		err = yaml.Unmarshal([]byte(text), &s)
	}
	s.Mode = cmp.Or(s.Mode, "iptables")
	return s, err
}

// forAgent returns the settings that are not the agent's defaults, as lines of its configuration.
func forAgent(s model.ProxySettings) (all []string) {
	add := func(key, value string, set bool) {
		if set && value != "" {
			all = append(all, key+": "+value)
		}
	}
	list := func(ranges []netip.Prefix) string {
		return strings.ReplaceAll(strings.Trim(fmt.Sprint(ranges), "[]"), " ", ",")
	}
	add("cluster-cidr", list(s.ClusterCIDRs), true)
	add("detect-local-mode", string(s.DetectLocal), s.DetectLocal != model.LocalByClusterCIDR)
	add("pod-bridge-interface", s.BridgeInterface, true)
	add("pod-interface-name-prefix", s.InterfacePrefix, true)
	add("nodeport-addresses", list(s.NodePorts.Ranges), !s.NodePorts.Primary)
	add("nodeport-addresses", strings.TrimSuffix("primary,"+list(s.NodePorts.Ranges), ","), s.NodePorts.Primary)
	add("masquerade-all", "true", ptr.Deref(s.MasqueradeAll, false))
	add("refuse-external-ips", "true", ptr.Deref(s.RefuseExternalIPs, false))
	return all
}

func checkKubeProxy(c *checker) {
	distribution := c.report.Distribution
	manual := "install minato, then " + distribution.HowToSetKubeProxy(false) +
		". After that, --switch proxy removes the rules that it has left"
	sets, static := c.KubeProxies(), c.StaticKubeProxies()
	for _, d := range sets {
		if Stopped(d) {
			c.program(Proxy, "kube-proxy", "DaemonSet "+nameOf(d), "stopped")
			continue
		}
		mode := checkProxyPod(c, d.Namespace, &d.Spec.Template.Spec)
		c.program(Proxy, "kube-proxy", "DaemonSet "+nameOf(d), readiness(d)+", mode "+mode)
		switch {
		case reconciled(d) && distribution == Kubeadm:
			c.addReapplied(Proxy, "DaemonSet "+nameOf(d))
		case reconciled(d) || distribution == K0s:
			c.add(Blocks, Proxy, "managed", "the distribution undoes changes of DaemonSet "+nameOf(d), manual)
		case distribution == Talos:
			c.add(Differs, Proxy, "managed", "`talosctl upgrade-k8s` can start kube-proxy again",
				"after the switch, "+distribution.HowToSetKubeProxy(false))
		case distribution == EKS:
			c.add(Differs, Proxy, "managed", "an update of the EKS add-on kube-proxy can start it again",
				"remove the add-on with `aws eks delete-addon --preserve`, which keeps the DaemonSet")
		}
	}
	switch {
	case len(static) > 0:
		mode := checkProxyPod(c, System, &static[0].Spec)
		c.program(Proxy, "kube-proxy", "", plural.Of(len(static), "static pod")+", mode "+mode)
		c.add(Blocks, Proxy, "no-daemonset", "kube-proxy runs as static pods, which the API cannot stop", manual)
	case c.BuiltInKubeProxy():
		checkNodeArgs(c)
		c.program(Proxy, "kube-proxy", "", "built into "+string(distribution))
		c.add(Blocks, Proxy, "no-daemonset", "kube-proxy is a part of "+string(distribution)+
			", which the API cannot stop", manual)
	case len(sets) == 0:
		c.add(Note, Proxy, "no-kube-proxy", "no kube-proxy was found, so --switch proxy only removes its leftover rules",
			"if it runs outside of pods, stop it after you have installed minato")
	}
}

func readiness(d *appsv1.DaemonSet) string {
	return fmt.Sprintf("%d of %d ready", d.Status.NumberReady, d.Status.DesiredNumberScheduled)
}

func daemonSetState(d *appsv1.DaemonSet) string {
	if Stopped(d) {
		return "stopped"
	}
	return readiness(d)
}

// checkKubeProxyAlert finds the Service by which kube-prometheus-stack reads kube-proxy.
func checkKubeProxyAlert(c *checker) {
	for _, s := range c.Services {
		if s.Namespace == System && s.Labels["jobLabel"] == "kube-proxy" {
			c.add(Differs, Proxy, "alert", "Prometheus reads kube-proxy through Service "+nameOf(&s)+
				", so the alert KubeProxyDown fires without it", "set kubeProxy.enabled=false in the values of "+
				"kube-prometheus-stack, and monitoring.monitors=true and monitoring.alerts=true in those of minato")
		}
	}
}

// checkProxyPod reports the settings of a kube-proxy in a pod, and returns its mode.
func checkProxyPod(c *checker, namespace string, pod *corev1.PodSpec) string {
	container := containerOf(pod, "kube-proxy")
	configMap, text := c.ConfigMaps.configFile(namespace, pod, container)
	file, found := Flag(container, "config")
	switch {
	case !found: // with a file, kube-proxy ignores its flags
		return checkProxySettings(c, kubeproxy.ConfigOfFlags(flagsOf(container)), "")
	case configMap == "":
		return uncheckedProxy(c, errors.New(file+" is in no ConfigMap"))
	case namespace == System && slices.Contains(kube.KubeProxyConfigMaps(), configMap):
		return checkProxySettings(c, text, "ConfigMap "+configMap)
	}
	return checkProxySettings(c, text, "")
}

func uncheckedProxy(c *checker, err error) (mode string) {
	c.add(Differs, Proxy, "settings", "kube-proxy's settings were not checked: "+err.Error(),
		"compare them with the settings in docs/reference/agent.md")
	return "unknown"
}

// checkNodeArgs reports the settings of the kube-proxy of k3s, once for all nodes that have the same.
func checkNodeArgs(c *checker) {
	seen := map[string]bool{"": true}
	for _, n := range c.Nodes {
		if text := kubeproxy.ConfigOfNodeArgs(kubeproxy.NodeArgs(n.Annotations)); !seen[text] {
			seen[text] = true
			checkProxySettings(c, text, "kube-proxy-arg of node "+n.Name)
		}
	}
}

// checkProxySettings reports the settings in a configuration of kube-proxy, and returns its mode. origin says where the
// agents read it too; it is empty if they do not.
func checkProxySettings(c *checker, text, origin string) string {
	s, err := parseProxySettings(text)
	if err != nil {
		return uncheckedProxy(c, err)
	}
	if s.Mode == "nftables" {
		checkFelix(c)
	}
	followed := origin != ""
	reported := append(checkProxyAddresses(c, s, followed), "ipvs.scheduler")
	if ignored := slices.DeleteFunc(s.config.Ignored, func(setting string) bool {
		key, _, _ := strings.Cut(setting, ":")
		return slices.Contains(reported, key)
	}); len(ignored) > 0 {
		c.add(Differs, Proxy, "settings", "minato does not follow these settings of kube-proxy: "+
			strings.Join(ignored, "; "), "")
	}
	if shared := strings.Join(forAgent(s.config.Proxy), "; "); shared != "" && followed {
		c.add(Note, Proxy, "settings", "the agents take these settings from "+origin+": "+shared, "")
	} else if shared != "" {
		c.add(Differs, Proxy, "settings", "the agents do not read these settings of kube-proxy: "+shared,
			"put them below agent.config in the chart's values")
	}
	if s.Mode == "ipvs" {
		c.add(Differs, Proxy, "ipvs", "minato chooses endpoints at random, not by the IPVS scheduler "+
			cmp.Or(s.IPVS.Scheduler, "rr")+", and ClusterIPs do not answer pings. "+
			"Connections that are open in IPVS end when its rules are removed", "")
	}
	if at := s.config.Proxy.NodePorts; !followed && s.config.Localhost && !at.Primary && len(at.Ranges) == 0 &&
		!slices.ContainsFunc(c.Agents(), c.ConfigMaps.servesLocalhost) {
		c.add(Differs, Proxy, "localhost", "kube-proxy serves NodePorts at 127.0.0.1, and minato only on request",
			"if programs on the nodes use them, set `localhost-nodeports: true` below agent.config in the chart's values")
	}
	return s.Mode
}

func (m ConfigMaps) servesLocalhost(agents *appsv1.DaemonSet) bool {
	return m.agentSetting(agents, "localhost-nodeports") == "true"
}

// checkProxyAddresses returns the keys of the settings that it has reported.
func checkProxyAddresses(c *checker, s proxySettings, followed bool) (reported []string) {
	otherPort := func(at, port string) bool {
		return (strings.Count(at, ":") == 1 || strings.Contains(at, "]:")) && !strings.HasSuffix(at, port)
	}
	if at := s.MetricsBindAddress; otherPort(at, ":10249") || !followed && at != "" && !strings.HasPrefix(at, "127.") {
		c.add(Differs, Proxy, "metrics", "kube-proxy serves metrics at "+at+", and minato by default at 127.0.0.1:10249",
			"set metrics-address below agent.config in the chart's values, and let Prometheus read the agents")
		reported = append(reported, "metricsBindAddress")
	}
	if at := s.HealthzBindAddress; otherPort(at, ":10256") {
		c.add(Blocks, Proxy, "health-port", "kube-proxy answers health checks at "+at+", and minato at port 10256",
			"point the checks of your load balancers at port 10256, then switch with --force")
		reported = append(reported, "healthzBindAddress")
	}
	return reported
}
