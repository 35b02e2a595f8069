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

// k3sDistro has kube-proxy and the load balancer ServiceLB built in. Each start of a server applies the manifests of
// CoreDNS and Traefik, and deletes the objects of those that are disabled.
func k3sDistro() distro {
	const set = "set `disable-kube-proxy: %t` in /etc/rancher/k3s on every server, restart k3s on the servers one " +
		"after another, then k3s-agent on the other nodes"
	return distro{
		name:         K3s,
		made:         versionHas("+k3s"),
		network:      k3sNetwork,
		builtInProxy: k3sRunsProxy,
		stopProxy:    fmt.Sprintf(set, true),
		startProxy:   fmt.Sprintf(set, false),
		check:        checkTraefik,
		addSteps:     addK3sSteps,
		checkDNS: func(c *checker, _ *appsv1.Deployment) {
			if !k3sDisables(c.Cluster, "coredns") { // its manifest has no replicas, so CoreDNS stays stopped
				c.add(Differs, DNS, "managed", "`--disable=coredns` deletes the DNS Service and the Corefile, which minato "+
					"needs too", "leave coredns enabled after the switch; k3s does not scale it up again")
			}
		},
	}
}

// k3sServers returns the command line of each server that has a Node.
func k3sServers(c *Cluster) (all [][]string) {
	for _, n := range c.Nodes {
		if words := kubeproxy.NodeArgs(n.Annotations); slices.Contains(words, "server") {
			all = append(all, words)
		}
	}
	return all
}

// k3sSetting returns the values of a flag in the first server that has it, with commas between them.
func k3sSetting(c *Cluster, name string) string {
	for _, words := range k3sServers(c) {
		if values := kubeproxy.FlagValues(words, name); len(values) > 0 {
			return strings.Join(values, ",")
		}
	}
	return ""
}

// k3sPath returns a path that servers get from a flag, from its first letter, or from a variable.
func k3sPath(c *Cluster, flag, variable, byDefault string) string {
	for _, n := range c.Nodes {
		if words := kubeproxy.NodeArgs(n.Annotations); slices.Contains(words, "server") {
			var env map[string]string
			_ = json.Unmarshal([]byte(n.Annotations["k3s.io/node-env"]), &env) // then it has none
			flags := kubeproxy.ParseFlags(words)
			return cmp.Or(flags[flag], flags[flag[:1]], releaseDir.ReplaceAllString(env[variable], ""), byDefault)
		}
	}
	return byDefault
}

// releaseDir is what older releases append to K3S_DATA_DIR.
var releaseDir = regexp.MustCompile(`/data/[0-9a-f]{64}$`)

func k3sDisables(c *Cluster, addon string) bool {
	return slices.Contains(strings.Fields(strings.ReplaceAll(k3sSetting(c, "disable"), ",", " ")), addon)
}

// k3sRunsProxy needs only one such server, because an agent takes the setting from any of them.
func k3sRunsProxy(c *Cluster) bool {
	servers := k3sServers(c)
	return len(servers) == 0 || slices.ContainsFunc(servers, func(words []string) bool {
		return cmp.Or(kubeproxy.ParseFlags(words)["disable-kube-proxy"], "false") == "false"
	})
}

func k3sNetwork(c *Cluster) network {
	n := network{pods: k3sSetting(c, "cluster-cidr"), domain: k3sSetting(c, "cluster-domain"), dns: c.usualDNS()}
	if n.pods == "" && len(k3sServers(c)) > 0 && !n.dns.Is6() {
		n.pods = "10.42.0.0/16"
	}
	given, _, _ := strings.Cut(k3sSetting(c, "cluster-dns"), ",")
	if addr, err := netip.ParseAddr(given); err == nil {
		n.dns = addr
	}
	return n
}

// serviceLBs returns the DaemonSets that hold the ports of load balancers on the nodes.
func serviceLBs(c *Cluster) []*appsv1.DaemonSet {
	namespace := cmp.Or(k3sSetting(c, "servicelb-namespace"), SystemNamespace)
	return where(c.DaemonSets, func(d *appsv1.DaemonSet) bool {
		return d.Namespace == namespace && strings.HasPrefix(d.Name, "svclb-")
	})
}

func runsServiceLB(c *Cluster) bool { return len(serviceLBs(c)) > 0 || k3sEnables(c, "servicelb") }

func k3sEnables(c *Cluster, addon string) bool {
	return c.Distribution() == K3s && len(k3sServers(c)) > 0 && !k3sDisables(c, addon)
}

// webPortHolders returns those DaemonSets that want port 80 or 443.
func webPortHolders(c *Cluster) (names []string) {
	web := func(p corev1.ContainerPort) bool { return p.HostPort == 80 || p.HostPort == 443 }
	for _, d := range serviceLBs(c) {
		if slices.ContainsFunc(d.Spec.Template.Spec.Containers,
			func(o corev1.Container) bool { return slices.ContainsFunc(o.Ports, web) }) {
			names = append(names, nameOf(d))
		}
	}
	return names
}

// webPortsTaken reports whether ServiceLB needs ports 80 and 443 for a Service, or will when Traefik has started.
func webPortsTaken(c *Cluster) bool {
	return len(webPortHolders(c)) > 0 || (k3sEnables(c, "servicelb") && k3sEnables(c, "traefik"))
}

func checkServiceLB(c *checker) {
	c.program(LoadBalancer, "ServiceLB", "", plural.Count(len(serviceLBs(c.Cluster)), "DaemonSet"))
	c.add(Differs, LoadBalancer, "other-balancer", "ServiceLB gives load balancers the addresses of the nodes, and "+
		"erases other addresses. When it is disabled, its finalizers keep these Services from getting minato's addresses",
		"give minato no pool while it runs; the optional steps replace it")
	front := c.front()
	holders := webPortHolders(c.Cluster)
	if front != nil && len(holders) > 1 &&
		front.Spec.Type == corev1.ServiceTypeLoadBalancer && front.Spec.LoadBalancerClass == nil {
		c.add(Differs, Ingress, "host-ports",
			AbbreviateList(holders)+" request the same host ports, and any of them can win when "+
				"their pods are replaced", "delete Service "+nameOf(front)+", upgrade the chart with "+
				"ingress.service.loadBalancerClass="+model.LoadBalancerClass+", then delete the Services of minato's Gateways")
	}
}

func hasBundledTraefik(c *Cluster) bool {
	bundled := func(s corev1.Service) bool { return nameOf(&s) == SystemNamespace+"/traefik" }
	return !k3sDisables(c, "traefik") && slices.ContainsFunc(c.Services, bundled)
}

func checkTraefik(c *checker) {
	if hasBundledTraefik(c.Cluster) && version.IsOlder(c.report.Version, "1.37") {
		c.add(Differs, Ingress, "traefik", "in older patch releases of k3s, `--disable=traefik` deletes the CRDs of the "+
			"Gateway API, and with them all Gateways and routes", "remove Traefik only with the optional steps, which keep them")
	}
}

// addK3sSteps writes drop-in files, so that the user's config.yaml stays as it is.
func addK3sSteps(c *Cluster, g *guide) {
	const restart = "sudo systemctl restart k3s"
	dropIns := shellWord(k3sPath(c, "config", "K3S_CONFIG_FILE", "/etc/rancher/k3s/config.yaml") + ".d")
	skip := shellWord(k3sPath(c, "data-dir", "K3S_DATA_DIR", "/var/lib/rancher/k3s") +
		"/server/manifests/traefik.yaml.skip")
	set := func(file, line string) []string {
		return []string{"sudo mkdir -p " + dropIns, "echo '" + line + "' | sudo tee " + dropIns + "/" + file, restart}
	}

	var agents []Step
	if len(k3sServers(c)) < len(c.Nodes) {
		agents = []Step{{
			NodeRole: OnAgents,
			Commands: []string{restart + "-agent"},
			Text: "Restart k3s, which asks a server " +
				"whether to run kube-proxy. Pods keep running. Some installers name the unit k3s-node or k3s.",
		}}
	}

	if g.switches(Proxy) && k3sRunsProxy(c) {
		g.beforeSwitch = []Step{{
			NodeRole: OnServers,
			Commands: set("minato.yaml", "disable-kube-proxy: true"),
			Text:     "Turn off kube-proxy. Pods and Services keep working, but that server's API is down while it restarts.",
		}}
	}

	if g.switches(Proxy) { // the API does not show whether they have restarted
		g.beforeSwitch = append(g.beforeSwitch, agents...)
	}

	if hasBundledTraefik(c) {
		g.optional = append(g.optional,
			Step{
				NodeRole: OnServers,
				Commands: []string{"sudo touch " + skip},
				Text:     "To remove Traefik, first keep k3s from installing it again.",
			},
			step("Then uninstall Traefik, but not its CRDs. Ingresses and routes that it still serves stop working.",
				"kubectl -n kube-system delete helmchart traefik"))
	}

	if runsServiceLB(c) && g.balances {
		g.optional = append(g.optional, Step{
			NodeRole: OnServers,
			Commands: set("minato-lb.yaml", "disable+: [servicelb]"),
			Text: "To replace ServiceLB, first turn it off. Start with the servers that run etcd, and give the same file " +
				"to servers that join later.",
		},
			step("Delete its DaemonSets, which stay if k3s runs without its cloud controller.",
				"kubectl delete daemonsets -A -l svccontroller.k3s.cattle.io/svcname"))
	}

	if g.balances && !c.MayUseCloudLB() && (runsServiceLB(c) || len(finalized(c)) > 0) {
		g.optional = append(g.optional, releaseSteps(c)...)
	}
	if g.serves(DNS) && k3sDisables(c, "coredns") && len(c.CoreDNS()) == 0 && !g.serves(Proxy) {
		g.beforeRevert = []Step{step("Enable CoreDNS: remove coredns from `disable` in the configuration of each server, " +
			"restart k3s there, and wait for Deployment kube-system/coredns.")}
	}

	if g.serves(Proxy) {
		g.beforeRevert = append([]Step{{
			NodeRole: OnServers,
			Commands: []string{"sudo rm -f " + dropIns + "/minato.yaml", restart},
			Text:     "Turn on kube-proxy. If your own configuration disables it or the only CoreDNS, change that first.",
		}},
			agents...)
	}

	// This comes last, because ServiceLB and minato's pools replace each other's addresses.
	if k3sEnables(c, "traefik") || g.balances {
		g.afterRemoval = []Step{{
			NodeRole: OnServers,
			Commands: []string{"sudo rm -f " + dropIns + "/minato-lb.yaml " + skip, restart},
			Text: "If you have removed ServiceLB or Traefik, turn them on again. Load balancers are down until then, and " +
				"get the nodes' addresses.",
		}}
	}
}

// releaseSteps remove what ServiceLB leaves on Services. They find these when they run, because Traefik's may be gone
// by then.
func releaseSteps(c *Cluster) []Step {
	const (
		each = `kubectl get services -A \
  -o custom-columns=:metadata.namespace,:metadata.name,:metadata.finalizers |
grep ` + source.CloudFinalizer + ` | while read -r namespace name rest; do`
		patch     = `  kubectl -n $namespace patch service $name `
		status    = patch + `--subresource status --type merge -p '{"status":{"loadBalancer":null}}'`
		finalizer = patch + `\
    -p '{"metadata":{"$deleteFromPrimitiveList/finalizers":["` + source.CloudFinalizer + `"]}}'`
	)
	if AnyRunning(c.speakers()) { // with an empty status, MetalLB may choose another address
		return []Step{step("Remove the finalizers of ServiceLB. The Services keep the addresses that MetalLB gives them.",
			each, finalizer, "done")}
	}

	return []Step{
		step("Install the CRDs of address pools, and create a pool as in docs/guides/loadbalancer.md.",
			"kubectl get crd "+metalLBPools+" || kubectl apply -f deploy/crds.yaml"),
		step("Release the Services of ServiceLB. Each gets an address of the pool, and stops answering at the nodes' "+
			"addresses, so clients fail until you have updated DNS records and port forwards.", each, status, finalizer, "done")}
}
