package preflight

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/sys/version"
)

// Talos records the objects that it has applied in an inventory ConfigMap. From Talos 1.13, `talosctl upgrade-k8s`
// deletes objects that are in the inventory but no longer in the machine configuration. No annotation prevents that.
const (
	talosInventory     = "talos-bootstrap-manifests-inventory"
	talosDNSServiceKey = "kube-system_kube-dns__Service"
	talosCorefileKey   = "kube-system_coredns__ConfigMap"

	keepTalosDNSCommand = "kubectl -n kube-system patch configmap " + talosInventory + " --type merge " +
		`-p '{"data":{"` + talosDNSServiceKey + `":null,"` + talosCorefileKey + `":null}}'`
)

// talosDistro describes Talos. It creates missing manifests at each boot, and applies all of them during `talosctl
// upgrade-k8s`.
func talosDistro() distro {
	const startProxyHint = "enable kube-proxy in the machine configuration, with the patch that " +
		"`minato migrate cluster` prints"
	return distro{
		name:                   Talos,
		matchesNode:            runsTalos,
		readNetwork:            talosNetwork,
		healthCheckCountsPods:  true,
		extraConfigMap:         talosInventory,
		findSkippedSteps:       skippedTalosSteps,
		addSteps:               addTalosSteps,
		removeExcludeLabelHint: talosExcludeLabelHint,
		startProxyHint:         startProxyHint,
		checkProxy: func(c *checker, _ *appsv1.DaemonSet) {
			c.addFinding(Differs, Proxy, "managed", "`talosctl upgrade-k8s` can start kube-proxy again",
				"after the switch, disable it with the patch in the steps of `minato migrate cluster`")
		},
		checkDNS: func(c *checker, d *appsv1.Deployment) {
			if !isFromCoreDNSChart(d) {
				c.addFinding(Differs, DNS, "managed", "`talosctl upgrade-k8s` starts CoreDNS again. If CoreDNS is disabled, it "+
					"deletes the DNS Service and the Corefile instead, from Talos 1.13",
					"after the switch, follow the steps of `minato migrate cluster`, which prevent both")
			}
		},
	}
}

func runsTalos(n *corev1.Node) bool { return strings.HasPrefix(n.Status.NodeInfo.OSImage, "Talos") }

func talosNetwork(c *Cluster) networkSettings {
	n := networkSettings{clusterDNS: c.defaultClusterDNS()}
	for _, p := range c.SystemPods {
		if manager := findContainer(&p.Spec, "kube-controller-manager"); manager != nil {
			n.podCIDRs, _ = ContainerFlag(manager, "cluster-cidr")
		}
	}
	return n
}

func talosControlPlanes(c *Cluster) []*corev1.Node {
	return filterItems(c.Nodes, func(n *corev1.Node) bool {
		_, control := n.Labels["node-role.kubernetes.io/control-plane"]
		return control
	})
}

// mayUseMultiDocConfig reports whether the machine configuration may have the separate YAML documents that Talos 1.14
// introduced, such as KubeProxyConfig. The version alone does not prove it: an upgraded cluster keeps the older fields,
// and Talos rejects a mix of both forms.
func mayUseMultiDocConfig(c *Cluster) bool {
	return slices.ContainsFunc(filterItems(c.Nodes, runsTalos), func(n *corev1.Node) bool {
		_, release, _ := strings.Cut(n.Status.NodeInfo.OSImage, "(")
		return !version.IsOlder(release, "1.14")
	})
}

// talosPatchCommand returns a shell command that tries the patches in order until Talos accepts one.
func talosPatchCommand(nodes []*corev1.Node, patches ...string) string {
	var addrs, commands []string
	for _, n := range nodes {
		// Address each node by its first internal IP, or by its name if it has none.
		candidates := append(model.Strings(internalIPs(n)), n.Name)
		addrs = append(addrs, candidates[0])
	}
	if len(addrs) == 0 { // with skipNodeRegistration, control planes have no Node objects
		addrs = []string{`"${CONTROL_PLANES:?set it to their addresses}"`}
	}

	for _, patch := range patches {
		commands = append(commands, "talosctl patch machineconfig --nodes "+strings.Join(addrs, ",")+
			" --patch '"+patch+"' --mode no-reboot")
	}
	return strings.Join(commands, " ||\n  ")
}

func internalIPs(n *corev1.Node) (addrs []netip.Addr) {
	for _, a := range n.Status.Addresses {
		if addr, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP {
			addrs = append(addrs, addr.WithZone(""))
		}
	}
	return addrs
}

// talosToggleCommand returns the command that enables or disables kube-proxy or CoreDNS in the machine configuration.
func talosToggleCommand(c *Cluster, component Component, enabled bool) string {
	kind, field := "KubeCoreDNSConfig", "coreDNS"
	if component == Proxy {
		kind, field = "KubeProxyConfig", "proxy"
	}

	// Talos 1.14 has a separate document for this setting. Older configurations have a field under "cluster".
	documentPatch := fmt.Sprintf("{apiVersion: v1alpha1, kind: %s, enabled: %t}", kind, enabled)
	legacyPatch := fmt.Sprintf("{cluster: {%s: {disabled: %t}}}", field, !enabled)

	patches := []string{documentPatch, legacyPatch}
	kubeProxies := c.withoutTenantSets(c.KubeProxies())
	switch {
	case !mayUseMultiDocConfig(c):
		patches = []string{legacyPatch}
	case component == Proxy && len(kubeProxies) > 0:
		// A kube-proxy with --config proves that the cluster uses the new document. Without that flag, the old field is
		// likely but not certain, because the DaemonSet may be older than the machine configuration.
		container := findContainer(&kubeProxies[0].Spec.Template.Spec, "kube-proxy")
		if _, hasFile := ContainerFlag(container, "config"); hasFile {
			patches = []string{documentPatch}
		} else {
			patches = []string{legacyPatch, documentPatch}
		}
	}
	return talosPatchCommand(talosControlPlanes(c), patches...)
}

func talosExcludeLabelHint(c *Cluster) string {
	place := "machine.nodeLabels"
	if mayUseMultiDocConfig(c) {
		place = "the labels of KubeNodeConfig, or from " + place
	}
	return "Talos restores it unless you delete it from " + place + " in the machine configuration"
}

func talosInventoryHasDNS(c *Cluster) bool {
	_, service := c.ConfigMaps.Data(SystemNamespace, talosInventory)[talosDNSServiceKey]
	_, corefile := c.ConfigMaps.Data(SystemNamespace, talosInventory)[talosCorefileKey]
	return service || corefile
}

// skippedTalosSteps finds manual steps that the user skipped after a switch. Without them, Talos upgrades or health
// checks go wrong.
func skippedTalosSteps(c *Cluster) (faults []report.Fault) {
	if c.MinatoServesDNS() && talosInventoryHasDNS(c) {
		faults = append(faults, report.Fault{
			Text: "the next `talosctl upgrade-k8s` deletes the DNS Service if CoreDNS is " +
				"disabled, and starts CoreDNS otherwise",
			Advice: "disable CoreDNS on all control planes as `minato migrate cluster` shows, then run `" +
				keepTalosDNSCommand + "`",
		})
	}

	isLabelledStoppedProxy := func(d *appsv1.DaemonSet) bool { return IsStopped(d) && d.Labels[AppLabel] == "kube-proxy" }
	isLabelledDNS := func(d *appsv1.Deployment) bool { return d.Labels[AppLabel] == model.DNSLabelValue }

	var counted []Component // replaced, but still counted by `talosctl health`
	if slices.ContainsFunc(c.KubeProxies(), isLabelledStoppedProxy) {
		counted = append(counted, Proxy)
	}
	if c.MinatoServesDNS() && slices.ContainsFunc(c.CoreDNS(), isLabelledDNS) {
		counted = append(counted, DNS)
	}

	if len(counted) > 0 {
		faults = append(faults, report.Fault{
			Text:   "`talosctl health` fails, because it counts the pods of a workload that minato has replaced",
			Advice: "run `" + MigrateCommand("switch", counted, nil) + "` again",
		})
	}
	return faults
}

func addTalosSteps(c *Cluster, plan *migrationPlan) {
	formsNote := ""
	if mayUseMultiDocConfig(c) {
		formsNote = " Talos 1.14 has two forms of such settings; if it refuses one patch, the one after || applies."
	}

	var disableCommands, enableCommands, waitCommands []string
	// add collects the commands for one component. Only a component whose workload exists needs to be disabled.
	add := func(component Component, exists bool, workload string) {
		const enable, disable = true, false
		if exists {
			disableCommands = append(disableCommands, talosToggleCommand(c, component, disable))
		}
		enableCommands = append(enableCommands, talosToggleCommand(c, component, enable))
		waitCommands = append(waitCommands, "kubectl -n kube-system wait --for create --timeout 2m "+workload)
	}
	if plan.willServe(Proxy) {
		add(Proxy, len(c.withoutTenantSets(c.KubeProxies())) > 0, "daemonset/kube-proxy")
	}
	if plan.willServe(DNS) && len(c.CoreDNSCharts()) == 0 {
		add(DNS, len(c.CoreDNS()) > 0, "deployment/coredns")
	}

	if len(disableCommands) > 0 {
		plan.afterSwitch = append(plan.afterSwitch,
			newStep("Keep Talos from starting the replaced components again. This needs no "+
				"reboot. Add the patches to the files from which you generate the machine configuration too."+formsNote,
				disableCommands...))
	}

	if plan.willServe(DNS) && talosInventoryHasDNS(c) {
		plan.afterSwitch = append(plan.afterSwitch, newStep(
			"Take the DNS Service and the Corefile out of Talos's inventory. "+
				"Without this step, the next talosctl upgrade-k8s deletes them, and all DNS fails. Talos rewrites the "+
				"inventory just after a patch, so wait first.", "sleep 10", keepTalosDNSCommand))
	}

	if plan.hasAgents && len(c.Nodes) > 1 {
		plan.optionalSteps = append(plan.optionalSteps, newStep(
			"Only if Talos's ingress firewall blocks by default, allow the agents' "+
				"heartbeats. Widen the subnets if other nodes will join.",
			talosPatchCommand(filterItems(c.Nodes, runsTalos), talosHeartbeatRule(c))))
	}

	if len(enableCommands) > 0 {
		plan.beforeRevert = append(plan.beforeRevert,
			newStep("Enable the replaced components again, also in your own files. Leave "+
				"one disabled if you deploy it yourself."+formsNote, enableCommands...),
			newStep("Wait until Talos has recreated the components that an upgrade has deleted. "+
				"If you have deleted one yourself, run talosctl upgrade-k8s with the current version.", waitCommands...))
	}
}

// talosHeartbeatRule returns a patch for the Talos ingress firewall that allows the agents' heartbeats from all current
// nodes.
func talosHeartbeatRule(c *Cluster) string {
	var subnets []string
	for i := range c.Nodes {
		for _, addr := range internalIPs(&c.Nodes[i]) {
			subnets = append(subnets, fmt.Sprintf("{subnet: %q}", netip.PrefixFrom(addr, addr.BitLen())))
		}
	}
	return fmt.Sprintf("{apiVersion: v1alpha1, kind: NetworkRuleConfig, name: minato-heartbeats, "+
		"portSelector: {ports: [%d], protocol: udp}, ingress: [%s]}", model.HeartbeatPort, strings.Join(subnets, ", "))
}
