package preflight

import (
	"fmt"

	appsv1 "k8s.io/api/apps/v1"

	"minato/internal/text/plural"
)

// checkKubeProxy lists how kube-proxy runs, checks its settings, and reports if a switch cannot stop it.
func checkKubeProxy(c *checker) {
	distro := c.detectDistro()
	sets := c.KubeProxies()
	static := c.StaticKubeProxies()
	for _, d := range sets {
		if IsStopped(d) {
			c.addImplementation(Proxy, "kube-proxy", "DaemonSet "+namespacedName(d), "stopped")
			continue
		}

		mode := checkProxyPod(c, d.Namespace, &d.Spec.Template.Spec)
		c.addImplementation(Proxy, "kube-proxy", "DaemonSet "+namespacedName(d), formatReadiness(d)+", mode "+mode)
		if distro.checkProxy != nil {
			distro.checkProxy(c, d)
		} else if isManagedAddon(d) {
			blockManagedProxy(c, d)
		}
	}

	switch {
	case len(static) > 0:
		mode := checkProxyPod(c, SystemNamespace, &static[0].Spec)
		c.addImplementation(Proxy, "kube-proxy", "", plural.Count(len(static), "static pod")+", mode "+mode)
		blockUnstoppableProxy(c, "no-daemonset", "kube-proxy runs as static pods, which the API cannot stop")
	case c.HasBuiltInKubeProxy():
		checkK3sProxySettings(c)
		c.addImplementation(Proxy, "kube-proxy", "", "built into "+string(distro.name))
		blockUnstoppableProxy(c, "no-daemonset", "kube-proxy is a part of "+string(distro.name)+", which the API cannot stop")
	case !c.hasOtherProxy():
		c.addFinding(Note, Proxy, "no-kube-proxy",
			"no kube-proxy was found, so --switch proxy only removes its leftover rules",
			"if it runs outside of pods, stop it after you have installed minato")
	}
}

func blockManagedProxy(c *checker, d *appsv1.DaemonSet) {
	blockUnstoppableProxy(c, "managed", "the distribution reverts changes to DaemonSet "+namespacedName(d))
}

// blockUnstoppableProxy adds a blocking finding for a kube-proxy that a switch cannot stop. The advice and the remedy
// depend on whether the distribution lets users disable it.
func blockUnstoppableProxy(c *checker, topic, text string) {
	const then = ". After that, --switch proxy removes the rules that it has left"
	d := c.detectDistro()
	// Only distributions that are detected by their Nodes have a matchesNode. For these, no hint means that kube-proxy
	// cannot be disabled. For kubeadm and unknown distributions, the user may know a way.
	cannotBeDisabled := d.stopProxyHint == "" && d.matchesNode != nil
	switch {
	case len(findOtherProxies(c.Cluster)) > 0 || cannotBeDisabled:
		c.addBlocker(remedyNone, Proxy, topic, text, withoutProxyAdvice)
	case d.stopProxyHint == "":
		c.addBlocker(remedyUserAction, Proxy, topic, text,
			"install minato, then turn kube-proxy off with the tool that created the cluster, if it allows that"+then)
	default:
		c.addBlocker(remedyReportSteps, Proxy, topic, text, "install minato, then "+d.stopProxyHint+then)
	}
}

// hasKubeProxyWithoutDaemonSet reports whether kube-proxy runs as static pods or is built into the distribution.
func (c *Cluster) hasKubeProxyWithoutDaemonSet() bool {
	return len(c.StaticKubeProxies()) > 0 || c.HasBuiltInKubeProxy()
}

// hasOtherProxy reports whether a Service proxy other than minato is installed, even if it is stopped.
func (c *Cluster) hasOtherProxy() bool {
	return len(c.KubeProxies())+len(findOtherProxies(c)) > 0 || c.hasKubeProxyWithoutDaemonSet()
}

func formatReadiness(d *appsv1.DaemonSet) string {
	return fmt.Sprintf("%d of %d ready", d.Status.NumberReady, d.Status.DesiredNumberScheduled)
}

func daemonSetState(d *appsv1.DaemonSet) string {
	if IsStopped(d) {
		return "stopped"
	}
	return formatReadiness(d)
}

// checkKubeProxyAlert reports the Service through which kube-prometheus-stack scrapes kube-proxy.
func checkKubeProxyAlert(c *checker) {
	for _, s := range c.Services {
		if s.Namespace == SystemNamespace && s.Labels["jobLabel"] == "kube-proxy" {
			c.addFinding(Differs, Proxy, "alert",
				"Prometheus scrapes kube-proxy through Service "+namespacedName(&s)+", so the alert "+
					"KubeProxyDown fires without it", "set kubeProxy.enabled=false in the values of "+
					"kube-prometheus-stack, and monitoring.monitors=true and monitoring.alerts=true in those of minato")
		}
	}
}
