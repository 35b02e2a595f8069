package preflight

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"minato/internal/dataplane/kubeproxy"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/sys/version"
	"minato/internal/text/plural"
)

// k3sDistro describes k3s, which has kube-proxy and the ServiceLB load balancer built in. Whenever a server starts, it
// applies the manifests of CoreDNS and Traefik, and deletes the objects of disabled add-ons.
func k3sDistro() distro {
	const hintFormat = "set `disable-kube-proxy: %t` in /etc/rancher/k3s on every server, restart k3s on the servers " +
		"one after another, then k3s-agent on the other nodes"
	return distro{
		name:            K3s,
		matchesNode:     kubeletVersionContains("+k3s"),
		readNetwork:     k3sNetwork,
		hasBuiltInProxy: k3sRunsProxy,
		stopProxyHint:   fmt.Sprintf(hintFormat, true),
		startProxyHint:  fmt.Sprintf(hintFormat, false),
		checkExtras:     checkTraefik,
		addSteps:        addK3sSteps,
		checkDNS: func(c *checker, _ *appsv1.Deployment) {
			if !k3sDisables(c.Cluster, "coredns") { // k3s reapplies CoreDNS, but does not reset its replica count
				c.addFinding(Differs, DNS, "managed", "`--disable=coredns` deletes the DNS Service and the Corefile, which minato "+
					"needs too", "leave coredns enabled after the switch; k3s does not scale it up again")
			}
		},
	}
}

// k3sServerArgs returns the command line of each k3s server that is registered as a Node.
func k3sServerArgs(c *Cluster) (servers [][]string) {
	for _, n := range c.Nodes {
		if words := kubeproxy.NodeArgs(n.Annotations); slices.Contains(words, "server") {
			servers = append(servers, words)
		}
	}
	return servers
}

// k3sSetting returns the comma-separated values of a flag, from the first server that sets it.
func k3sSetting(c *Cluster, name string) string {
	for _, words := range k3sServerArgs(c) {
		if values := kubeproxy.FlagValues(words, name); len(values) > 0 {
			return strings.Join(values, ",")
		}
	}
	return ""
}

// k3sPath returns a path setting of the first k3s server. It tries the flag, the flag's one-letter form and the
// environment variable, then falls back to defaultPath.
func k3sPath(c *Cluster, flag, variable, defaultPath string) string {
	for _, n := range c.Nodes {
		words := kubeproxy.NodeArgs(n.Annotations)
		if !slices.Contains(words, "server") {
			continue
		}

		var env map[string]string
		_ = json.Unmarshal([]byte(n.Annotations["k3s.io/node-env"]), &env) // a missing annotation means no variables
		fromEnv := k3sReleaseDirPattern.ReplaceAllString(env[variable], "")

		flags := kubeproxy.ParseFlags(words)
		return cmp.Or(flags[flag], flags[flag[:1]], fromEnv, defaultPath)
	}
	return defaultPath
}

// k3sReleaseDirPattern matches the suffix that older k3s releases append to K3S_DATA_DIR.
var k3sReleaseDirPattern = regexp.MustCompile(`/data/[0-9a-f]{64}$`)

func k3sDisables(c *Cluster, addon string) bool {
	disabled := strings.Fields(strings.ReplaceAll(k3sSetting(c, "disable"), ",", " "))
	return slices.Contains(disabled, addon)
}

// k3sRunsProxy reports whether k3s may run its built-in kube-proxy. That is so unless all servers disable it, because
// worker nodes fetch the setting from any one server.
func k3sRunsProxy(c *Cluster) bool {
	servers := k3sServerArgs(c)
	return len(servers) == 0 || slices.ContainsFunc(servers, func(words []string) bool {
		return cmp.Or(kubeproxy.ParseFlags(words)["disable-kube-proxy"], "false") == "false"
	})
}

func k3sNetwork(c *Cluster) networkSettings {
	n := networkSettings{
		podCIDRs:   k3sSetting(c, "cluster-cidr"),
		domain:     k3sSetting(c, "cluster-domain"),
		clusterDNS: c.defaultClusterDNS(),
	}
	// Assume k3s's default pod CIDR for IPv4, but only if a server's flags were read.
	if n.podCIDRs == "" && len(k3sServerArgs(c)) > 0 && !n.clusterDNS.Is6() {
		n.podCIDRs = "10.42.0.0/16"
	}

	given, _, _ := strings.Cut(k3sSetting(c, "cluster-dns"), ",")
	if addr, err := netip.ParseAddr(given); err == nil {
		n.clusterDNS = addr
	}
	return n
}

// serviceLBDaemonSets returns the svclb DaemonSets, which bind the ports of LoadBalancer Services on the nodes.
func serviceLBDaemonSets(c *Cluster) []*appsv1.DaemonSet {
	namespace := cmp.Or(k3sSetting(c, "servicelb-namespace"), SystemNamespace)
	return filterItems(c.DaemonSets, func(d *appsv1.DaemonSet) bool {
		return d.Namespace == namespace && strings.HasPrefix(d.Name, "svclb-")
	})
}

func runsServiceLB(c *Cluster) bool {
	return len(serviceLBDaemonSets(c)) > 0 || k3sEnables(c, "servicelb")
}

func k3sEnables(c *Cluster, addon string) bool {
	return c.Distribution() == K3s && len(k3sServerArgs(c)) > 0 && !k3sDisables(c, addon)
}

// serviceLBsOnHTTPPorts returns the names of the ServiceLB DaemonSets that request host port 80 or 443.
func serviceLBsOnHTTPPorts(c *Cluster) (names []string) {
	isWebPort := func(p corev1.ContainerPort) bool { return p.HostPort == 80 || p.HostPort == 443 }
	hasWebPort := func(container corev1.Container) bool { return slices.ContainsFunc(container.Ports, isWebPort) }
	for _, d := range serviceLBDaemonSets(c) {
		if slices.ContainsFunc(d.Spec.Template.Spec.Containers, hasWebPort) {
			names = append(names, namespacedName(d))
		}
	}
	return names
}

// serviceLBUsesHTTPPorts reports whether ServiceLB holds host port 80 or 443, or will once Traefik has started.
func serviceLBUsesHTTPPorts(c *Cluster) bool {
	return len(serviceLBsOnHTTPPorts(c)) > 0 || (k3sEnables(c, "servicelb") && k3sEnables(c, "traefik"))
}

func checkServiceLB(c *checker) {
	c.addImplementation(LoadBalancer, "ServiceLB", "", plural.Count(len(serviceLBDaemonSets(c.Cluster)), "DaemonSet"))
	c.addFinding(Differs, LoadBalancer, "other-balancer",
		"ServiceLB gives load balancers the addresses of the nodes, and "+
			"erases other addresses. When it is disabled, its finalizers keep these Services from getting minato's addresses",
		"give minato no pool while it runs; the optional steps replace it")

	svc := c.defaultIngressService()
	holders := serviceLBsOnHTTPPorts(c.Cluster)
	usesServiceLB := svc != nil && svc.Spec.Type == corev1.ServiceTypeLoadBalancer && svc.Spec.LoadBalancerClass == nil
	if usesServiceLB && len(holders) > 1 {
		c.addFinding(Differs, Ingress, "host-ports",
			AbbreviateList(holders)+" request the same host ports, and any of them can win when "+
				"their pods are replaced", "delete Service "+namespacedName(svc)+", upgrade the chart with "+
				"ingress.service.loadBalancerClass="+model.LoadBalancerClass+", then delete the Services of minato's Gateways")
	}
}

func hasBundledTraefik(c *Cluster) bool {
	bundled := func(s corev1.Service) bool { return namespacedName(&s) == SystemNamespace+"/traefik" }
	return !k3sDisables(c, "traefik") && slices.ContainsFunc(c.Services, bundled)
}

// checkTraefik warns that disabling the bundled Traefik can delete the Gateway API CRDs.
func checkTraefik(c *checker) {
	if hasBundledTraefik(c.Cluster) && version.IsOlder(c.report.Version, "1.37") {
		c.addFinding(Differs, Ingress, "traefik",
			"in older patch releases of k3s, `--disable=traefik` deletes the CRDs of the "+
				"Gateway API, and with them all Gateways and routes",
			"remove Traefik only with the optional steps, which keep them")
	}
}

// addK3sSteps adds the k3s-specific steps to the plan. The steps write drop-in files, so the user's config.yaml is not
// modified.
func addK3sSteps(c *Cluster, plan *migrationPlan) {
	const restart = "sudo systemctl restart k3s"
	dropInDir := shellQuote(k3sPath(c, "config", "K3S_CONFIG_FILE", "/etc/rancher/k3s/config.yaml") + ".d")
	skipFile := shellQuote(k3sPath(c, "data-dir", "K3S_DATA_DIR", "/var/lib/rancher/k3s") +
		"/server/manifests/traefik.yaml.skip")
	writeDropIn := func(file, line string) []string {
		return []string{"sudo mkdir -p " + dropInDir, "echo '" + line + "' | sudo tee " + dropInDir + "/" + file, restart}
	}

	// The nodes that are not servers are k3s agents, which must restart after a change to kube-proxy.
	var agentSteps []Step
	if len(k3sServerArgs(c)) < len(c.Nodes) {
		agentSteps = []Step{{
			NodeRole: OnAgents,
			Commands: []string{restart + "-agent"},
			Text: "Restart k3s, which asks a server " +
				"whether to run kube-proxy. Pods keep running. Some installers name the unit k3s-node or k3s.",
		}}
	}

	if plan.willSwitch(Proxy) && k3sRunsProxy(c) {
		plan.beforeSwitch = []Step{{
			NodeRole: OnServers,
			Commands: writeDropIn("minato.yaml", "disable-kube-proxy: true"),
			Text:     "Turn off kube-proxy. Pods and Services keep working, but that server's API is down while it restarts.",
		}}
	}

	if plan.willSwitch(Proxy) { // always ask for the restart: the API does not show whether it was done
		plan.beforeSwitch = append(plan.beforeSwitch, agentSteps...)
	}

	if hasBundledTraefik(c) {
		plan.optionalSteps = append(plan.optionalSteps,
			Step{
				NodeRole: OnServers,
				Commands: []string{"sudo touch " + skipFile},
				Text:     "To remove Traefik, first keep k3s from installing it again.",
			},
			newStep("Then uninstall Traefik, but not its CRDs. Ingresses and routes that it still serves stop working.",
				"kubectl -n kube-system delete helmchart traefik"))
	}

	if runsServiceLB(c) && plan.servesLoadBalancers {
		plan.optionalSteps = append(plan.optionalSteps, Step{
			NodeRole: OnServers,
			Commands: writeDropIn("minato-lb.yaml", "disable+: [servicelb]"),
			Text: "To replace ServiceLB, first turn it off. Start with the servers that run etcd, and give the same file " +
				"to servers that join later.",
		},
			newStep("Delete its DaemonSets, which stay if k3s runs without its cloud controller.",
				"kubectl delete daemonsets -A -l svccontroller.k3s.cattle.io/svcname"))
	}

	if plan.servesLoadBalancers && !c.MayUseCloudLB() && (runsServiceLB(c) || len(servicesWithCloudFinalizer(c)) > 0) {
		plan.optionalSteps = append(plan.optionalSteps, serviceLBCleanupSteps(c)...)
	}
	// To revert DNS, the user must enable CoreDNS first. If minato also serves the proxy, the next step says so already.
	if plan.willServe(DNS) && k3sDisables(c, "coredns") && len(c.CoreDNS()) == 0 && !plan.willServe(Proxy) {
		plan.beforeRevert = []Step{newStep(
			"Enable CoreDNS: remove coredns from `disable` in the configuration of each server, " +
				"restart k3s there, and wait for Deployment kube-system/coredns.")}
	}

	if plan.willServe(Proxy) {
		plan.beforeRevert = append([]Step{{
			NodeRole: OnServers,
			Commands: []string{"sudo rm -f " + dropInDir + "/minato.yaml", restart},
			Text:     "Turn on kube-proxy. If your own configuration disables it or the only CoreDNS, change that first.",
		}},
			agentSteps...)
	}

	// Re-enable ServiceLB only after minato is uninstalled, because the two would overwrite each other's addresses.
	if k3sEnables(c, "traefik") || plan.servesLoadBalancers {
		plan.afterUninstall = []Step{{
			NodeRole: OnServers,
			Commands: []string{"sudo rm -f " + dropInDir + "/minato-lb.yaml " + skipFile, restart},
			Text: "If you have removed ServiceLB or Traefik, turn them on again. Load balancers are down until then, and " +
				"get the nodes' addresses.",
		}}
	}
}

// serviceLBCleanupSteps returns the steps that remove ServiceLB's finalizers and addresses from Services. The commands
// look up the Services when they run, because Traefik's Service may be gone by then.
func serviceLBCleanupSteps(c *Cluster) []Step {
	const (
		forEachService = `kubectl get services -A \
  -o custom-columns=:metadata.namespace,:metadata.name,:metadata.finalizers |
grep ` + source.CloudFinalizer + ` | while read -r namespace name rest; do`
		patch           = `  kubectl -n $namespace patch service $name `
		clearStatus     = patch + `--subresource status --type merge -p '{"status":{"loadBalancer":null}}'`
		removeFinalizer = patch + `\
    -p '{"metadata":{"$deleteFromPrimitiveList/finalizers":["` + source.CloudFinalizer + `"]}}'`
	)

	if AnyRunning(c.metalLBSpeakers()) { // do not clear the status, or MetalLB may assign different addresses
		return []Step{newStep("Remove the finalizers of ServiceLB. The Services keep the addresses that MetalLB gives them.",
			forEachService, removeFinalizer, "done")}
	}

	crds := "deploy/crds.yaml"
	if version.IsRelease() {
		crds = "metallb-crds.yaml"
	}

	return []Step{
		newStep("Install the CRDs of address pools, and create a pool as in docs/guides/loadbalancer.md.",
			"kubectl get crd "+metalLBPools+" || kubectl apply -f "+crds),
		newStep("Release the Services of ServiceLB. Each gets an address of the pool, and stops answering at the nodes' "+
			"addresses, so clients fail until you have updated DNS records and port forwards.",
			forEachService, clearStatus, removeFinalizer, "done")}
}
