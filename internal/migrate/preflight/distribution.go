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

// Distribution is the product that has made a cluster.
type Distribution string

// The distributions that the checks treat in a way of their own.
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

// distro is what minato knows about a distribution. Each has a file distro_NAME.go, and sets the fields that it needs.
type distro struct {
	name        Distribution
	matchesNode func(*corev1.Node) bool // recognizes its Nodes
	readNetwork func(*Cluster) networkSettings

	// stopProxyHint and startProxyHint say how users turn off and on a kube-proxy that no switch can stop. Without stopProxyHint,
	// such a kube-proxy stays.
	stopProxyHint, startProxyHint string
	hasBuiltInProxy               func(*Cluster) bool // kube-proxy runs outside of pods
	deletesProxyConfig            bool                // kube-proxy's ConfigMap goes with it
	// healthCheckCountsPods says that its health check wants ready pods of each workload with the label of kube-proxy or CoreDNS.
	healthCheckCountsPods bool

	// checkProxy and checkDNS report how it manages these workloads. By default, the add-on manager's label decides.
	checkProxy       func(*checker, *appsv1.DaemonSet)
	checkDNS         func(*checker, *appsv1.Deployment)
	checkOther       func(*checker)                // reports anything else
	extraConfigMap   string                        // in kube-system, which undone needs
	findMissingSteps func(*Cluster) []report.Fault // finds the steps that are missing after a switch
	addSteps         func(*Cluster, *migrationPlan)
	// removeExclusionHint says how a node loses the label that excludes it from load balancers, if kubectl cannot do that.
	removeExclusionHint func(*Cluster) string
}

// networkSettings has the settings with which a cluster was created. Those that are not known are zero.
type networkSettings struct {
	podCIDRs   string // ranges, with commas between them
	domain     string
	clusterDNS netip.Addr // the kubelets' clusterDNS
}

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

// Distribution recognizes the product by the marks that it leaves on Nodes.
func (c *Cluster) Distribution() Distribution { return c.detectDistro().name }

// HasBuiltInKubeProxy reports whether the distribution runs kube-proxy outside of pods.
func (c *Cluster) HasBuiltInKubeProxy() bool {
	builtIn := c.detectDistro().hasBuiltInProxy
	return builtIn != nil && builtIn(c)
}

// KubeProxyStartHint says how users get back a kube-proxy that they have turned off.
func (c *Cluster) KubeProxyStartHint() string {
	return cmp.Or(c.detectDistro().startProxyHint, "start kube-proxy with the tool that created the cluster")
}

// HealthCheckCountsPods reports whether the distribution's health check fails while a stopped kube-proxy or CoreDNS has
// AppLabel.
func (c *Cluster) HealthCheckCountsPods() bool { return c.detectDistro().healthCheckCountsPods }

func (c *Cluster) removeExclusionAdvice() string {
	advice := "remove the label " + corev1.LabelNodeExcludeBalancers + " from the nodes that should announce addresses"
	if hint := c.detectDistro().removeExclusionHint; hint != nil {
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

// defaultClusterDNS returns the tenth ClusterIP. The API has the first one.
func (c *Cluster) defaultClusterDNS() (addr netip.Addr) {
	if api := findItem(c.Services, func(s *corev1.Service) bool { return namespacedName(s) == "default/kubernetes" }); api != nil {
		addr, _ = netip.ParseAddr(api.Spec.ClusterIP) // zero stays zero
	}
	for range 9 {
		addr = addr.Next()
	}
	return addr
}

func (c *Cluster) missingSteps() []report.Fault {
	if find := c.detectDistro().findMissingSteps; find != nil {
		return find(c)
	}
	return nil
}

func checkDistribution(c *checker) {
	if check := c.detectDistro().checkOther; check != nil {
		check(c)
	}
	for _, f := range c.missingSteps() {
		c.addFinding(Differs, AllComponents, "steps", f.Text, f.Advice)
	}
}
