package preflight

import (
	"cmp"
	"net/netip"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"minato/internal/inspect/report"
	"minato/internal/migrate/kubeadm"
)

// Distribution is the Kubernetes distribution or installer that created a cluster.
type Distribution string

// The distributions that the checks recognize.
const (
	Kubeadm             Distribution = "kubeadm"
	K3s                 Distribution = "k3s"
	RKE2                Distribution = "RKE2"
	RKE                 Distribution = "RKE"
	Talos               Distribution = "Talos"
	K0s                 Distribution = "k0s"
	MicroK8s            Distribution = "MicroK8s"
	OpenShift           Distribution = "OpenShift"
	EKS                 Distribution = "EKS"
	GKE                 Distribution = "GKE"
	AKS                 Distribution = "AKS"
	UnknownDistribution Distribution = "unknown distribution"
)

// distro describes how a distribution affects the migration. Each is defined in a file distro_NAME.go, and sets only
// the fields that it needs.
type distro struct {
	name        Distribution
	matchesNode func(*corev1.Node) bool // reports whether a Node belongs to the distribution
	readNetwork func(*Cluster) networkSettings

	// stopProxyHint and startProxyHint tell users how to turn kube-proxy off and on by hand, where the migration cannot do
	// that through the API. An empty stopProxyHint means that the distribution offers no way to turn it off.
	stopProxyHint, startProxyHint string
	hasBuiltInProxy               func(*Cluster) bool // reports whether kube-proxy runs outside of pods
	disablingDeletesConfig        bool                // disabling kube-proxy deletes its ConfigMap
	// healthCheckCountsPods is true if the distribution's health check expects ready pods for every workload with the
	// label of kube-proxy or CoreDNS.
	healthCheckCountsPods bool

	// checkProxy and checkDNS report whether the distribution would restart a stopped kube-proxy or CoreDNS. If they are
	// nil, the label addonmanager.kubernetes.io/mode=Reconcile is checked instead.
	checkProxy       func(*checker, *appsv1.DaemonSet)
	checkDNS         func(*checker, *appsv1.Deployment)
	checkExtras      func(*checker)                // adds any other findings
	extraConfigMap   string                        // ConfigMap in kube-system that findSkippedSteps needs
	findSkippedSteps func(*Cluster) []report.Fault // finds manual steps that were skipped after a switch
	addSteps         func(*Cluster, *migrationPlan)
	// removeExcludeLabelHint explains how to remove node.kubernetes.io/exclude-from-external-load-balancers from a node.
	// It is set only if `kubectl label` is not enough.
	removeExcludeLabelHint func(*Cluster) string
}

// networkSettings holds the network settings that a cluster was created with. Unknown settings are zero.
type networkSettings struct {
	podCIDRs   string // comma-separated
	domain     string
	clusterDNS netip.Addr // the kubelets' clusterDNS
}

// detectDistro identifies the distribution by its Nodes, or else by kubeadm's ConfigMap.
func (c *Cluster) detectDistro() distro {
	known := append([]distro{k3sDistro(), rke2Distro(), k0sDistro(), talosDistro(), microK8sDistro()}, hostedDistros()...)
	for i := range c.Nodes {
		for _, d := range known {
			if d.matchesNode(&c.Nodes[i]) {
				return d
			}
		}
	}

	if c.ConfigMaps.Data(SystemNamespace, kubeadm.ConfigMapName) != nil {
		return kubeadmDistro()
	}
	return distro{name: UnknownDistribution}
}

func kubeletVersionContains(substr string) func(*corev1.Node) bool {
	return func(n *corev1.Node) bool { return strings.Contains(n.Status.NodeInfo.KubeletVersion, substr) }
}

func hasLabel(key string) func(*corev1.Node) bool {
	return func(n *corev1.Node) bool { return n.Labels[key] != "" }
}

func alwaysTrue(*Cluster) bool { return true }

// Distribution returns the cluster's distribution, detected mainly from the labels and versions of its Nodes.
func (c *Cluster) Distribution() Distribution { return c.detectDistro().name }

// HasBuiltInKubeProxy reports whether the distribution runs kube-proxy outside of pods.
func (c *Cluster) HasBuiltInKubeProxy() bool {
	builtIn := c.detectDistro().hasBuiltInProxy
	return builtIn != nil && builtIn(c)
}

// KubeProxyStartHint returns instructions for enabling a kube-proxy that the user has disabled.
func (c *Cluster) KubeProxyStartHint() string {
	return cmp.Or(c.detectDistro().startProxyHint, "start kube-proxy with the tool that created the cluster")
}

// HealthCheckCountsPods reports whether the distribution has a health check, such as `talosctl health`, that fails
// while kube-proxy or CoreDNS is stopped but still has the label k8s-app.
func (c *Cluster) HealthCheckCountsPods() bool { return c.detectDistro().healthCheckCountsPods }

func (c *Cluster) removeExcludeLabelAdvice() string {
	advice := "remove the label " + corev1.LabelNodeExcludeBalancers + " from the nodes that should announce addresses"
	if hint := c.detectDistro().removeExcludeLabelHint; hint != nil {
		advice += ". " + hint(c)
	}
	return advice
}

func (c *Cluster) networkSettings() networkSettings {
	if read := c.detectDistro().readNetwork; read != nil {
		return read(c)
	}
	return kubeadmNetwork(c)
}

// defaultClusterDNS returns the conventional ClusterIP for DNS: the tenth address of the Service range, such as
// 10.96.0.10. It counts from the Service default/kubernetes, and returns the zero Addr if that Service is missing.
func (c *Cluster) defaultClusterDNS() (addr netip.Addr) {
	api := findItem(c.Services, func(s *corev1.Service) bool { return namespacedName(s) == "default/kubernetes" })
	if api != nil {
		addr, _ = netip.ParseAddr(api.Spec.ClusterIP) // on error, addr is zero and Next keeps it zero
	}

	for range 9 {
		addr = addr.Next()
	}
	return addr
}

// skippedManualSteps returns the distribution's manual steps that were skipped after a switch.
func (c *Cluster) skippedManualSteps() []report.Fault {
	if find := c.detectDistro().findSkippedSteps; find != nil {
		return find(c)
	}
	return nil
}

func checkDistribution(c *checker) {
	if check := c.detectDistro().checkExtras; check != nil {
		check(c)
	}
	for _, f := range c.skippedManualSteps() {
		c.addFinding(Differs, AllComponents, "steps", f.Text, f.Advice)
	}
}
