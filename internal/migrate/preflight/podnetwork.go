package preflight

import (
	"path"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/version"
	"sigs.k8s.io/yaml"
)

// otherProxy is a CNI plugin that is configured to implement Services itself, so minato would never see their packets.
type otherProxy struct {
	name      string
	setting   string // the setting that enables its Service proxy
	daemonSet *appsv1.DaemonSet
}

func checkOtherProxies(c *checker) {
	others := findOtherProxies(c.Cluster)
	for _, o := range others {
		c.addImplementation(Proxy, o.name, "DaemonSet "+namespacedName(o.daemonSet), formatReadiness(o.daemonSet))
		c.addBlocker(remedyNone, Proxy, "other-proxy", o.name+" forwards Services itself ("+o.setting+")", withoutProxyAdvice)
	}

	if len(others) == 0 {
		return
	}

	c.addFinding(Note, AllComponents, "needs-proxy",
		"alongside "+others[0].name+", minato serves DNS, Ingresses and Gateways. TCPRoutes, "+
			"UDPRoutes, `minato flows` and the fast failover of Services need its own proxy", "see docs/migrate/cilium.md")
	var routes []string
	for _, o := range slices.Concat(c.CustomObjects[tcpRoutes], c.CustomObjects[udpRoutes]) {
		routes = append(routes, o.GetKind()+" "+namespacedName(&o))
	}

	c.addFindingFor(routes, Differs, Ingress, "needs-proxy", "without its proxy, minato cannot serve %s",
		"keep them on another Gateway controller, or replace them with Services of type LoadBalancer")
}

const withoutProxyAdvice = "keep it, and install minato without the component proxy"

// findOtherProxies returns the CNI plugins that implement Services themselves.
func findOtherProxies(c *Cluster) (proxies []otherProxy) {
	addProxy := func(name string, d *appsv1.DaemonSet, setting string) {
		if !c.mayBelongToTenant(d) {
			proxies = append(proxies, otherProxy{name: name, setting: setting, daemonSet: d})
		}
	}

	for _, d := range c.ciliumDaemonSets() {
		if c.ciliumReplacesProxy(d) {
			addProxy("Cilium", d, "kube-proxy-replacement: "+c.ciliumSetting(d, "kube-proxy-replacement"))
		}
	}

	for _, d := range c.daemonSetsOf("calico-node") {
		container := findContainer(&d.Spec.Template.Spec, "calico-node")
		if setting := c.CustomObjects.calicoBPFSetting(container); setting != "" {
			addProxy("Calico", d, "eBPF mode, by "+setting)
		}
	}

	for _, d := range c.daemonSetsOf("kube-router") {
		container := findContainer(&d.Spec.Template.Spec, "kube-router")
		if enabled, _ := ContainerFlag(container, "run-service-proxy"); enabled != "false" {
			addProxy("kube-router", d, "--run-service-proxy")
		}
	}

	for _, d := range c.daemonSetsOf("antrea-agent") {
		for _, name := range configMapVolumes(&d.Spec.Template.Spec) {
			var config struct {
				AntreaProxy struct {
					ProxyAll bool `json:"proxyAll"`
				} `json:"antreaProxy"`
			}
			text := c.ConfigMaps.Data(d.Namespace, name)["antrea-agent.conf"]
			if err := yaml.Unmarshal([]byte(text), &config); err == nil && config.AntreaProxy.ProxyAll {
				addProxy("Antrea", d, "proxyAll: true")
			}
		}
	}

	for _, d := range filterItems(c.DaemonSets, func(d *appsv1.DaemonSet) bool { return d.Name == "ovnkube-node" }) {
		addProxy("OVN-Kubernetes", d, "always")
	}
	return proxies
}

// calicoBPFSetting returns the name of the setting that enables Calico's eBPF mode, or "" if the mode is off.
func (co CustomObjects) calicoBPFSetting(node *corev1.Container) string {
	for _, v := range node.Env {
		if strings.EqualFold(v.Name, "FELIX_BPFENABLED") && strings.EqualFold(v.Value, "true") {
			return v.Name
		}
	}

	for _, o := range co[felixConfigurations] {
		if on, _, _ := unstructured.NestedBool(o.Object, "spec", "bpfEnabled"); on {
			return "FelixConfiguration " + o.GetName()
		}
	}

	for _, o := range co[calicoInstallations] {
		if mode, _, _ := unstructured.NestedString(o.Object, "spec", "calicoNetwork", "linuxDataplane"); mode == "BPF" {
			return "Installation " + o.GetName()
		}
	}
	return ""
}

// checkCalicoNFTables warns if Calico chooses its data plane by looking for kube-proxy's nftables table. Calico would
// fall back to iptables once that table is gone.
func checkCalicoNFTables(c *checker) {
	for _, d := range c.daemonSetsOf("calico-node") {
		node := findContainer(&d.Spec.Template.Spec, "calico-node")
		if strings.EqualFold(c.CustomObjects.felixNFTablesMode(node), "Auto") &&
			c.CustomObjects.calicoBPFSetting(node) == "" {
			c.addFinding(Differs, Proxy, "calico-nftables", "Calico's nftablesMode is Auto, the default since 3.32. "+
				"So Felix restarts with iptables when the table of kube-proxy is gone",
				"before the switch, set nftablesMode: Enabled in the FelixConfiguration default, "+
					"and give its iptables* settings their nftables* names")
		}
	}
}

// felixNFTablesMode returns Felix's nftablesMode setting or its default. An image of unknown version is assumed to have
// the default of Calico 3.32 and later.
func (co CustomObjects) felixNFTablesMode(node *corev1.Container) string {
	for _, v := range node.Env {
		if strings.EqualFold(v.Name, "FELIX_NFTABLESMODE") {
			return v.Value
		}
	}

	for _, o := range co[felixConfigurations] {
		mode, _, _ := unstructured.NestedString(o.Object, "spec", "nftablesMode")
		if mode != "" && o.GetName() == "default" {
			return mode
		}
	}

	_, tag, _ := strings.Cut(path.Base(node.Image), ":")
	if v, err := version.ParseGeneric(tag); err == nil && v.LessThan(version.MajorMinor(3, 32)) {
		return "Disabled"
	}
	return "Auto"
}
