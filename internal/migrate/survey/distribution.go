package survey

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/dataplane/kubeproxy"
	"minato/internal/migrate/kubeadm"
	"minato/internal/sys/version"
)

// Distribution is the product that has made a cluster.
type Distribution string

// The distributions that the checks treat in a way of their own.
const (
	Kubeadm   Distribution = "kubeadm"
	K3s       Distribution = "k3s"
	RKE2      Distribution = "RKE2"
	RKE       Distribution = "RKE"
	Talos     Distribution = "Talos"
	K0s       Distribution = "k0s"
	MicroK8s  Distribution = "MicroK8s"
	OpenShift Distribution = "OpenShift"
	EKS       Distribution = "EKS"
	GKE       Distribution = "GKE"
	AKS       Distribution = "AKS"
	Unknown   Distribution = "unknown distribution"
)

// Distribution recognizes the product by the marks that it leaves on Nodes.
func (c *Cluster) Distribution() Distribution {
	for _, n := range c.Nodes {
		kubelet := n.Status.NodeInfo.KubeletVersion
		switch {
		case strings.Contains(kubelet, "+k3s"):
			return K3s
		case strings.Contains(kubelet, "+rke2"):
			return RKE2
		case strings.Contains(kubelet, "+k0s"):
			return K0s
		case strings.Contains(kubelet, "-eks-"):
			return EKS
		case strings.Contains(kubelet, "-gke."):
			return GKE
		case strings.HasPrefix(n.Status.NodeInfo.OSImage, "Talos"):
			return Talos
		case n.Labels["kubernetes.azure.com/cluster"] != "":
			return AKS
		case n.Labels["microk8s.io/cluster"] != "":
			return MicroK8s
		case n.Labels["node.openshift.io/os_id"] != "":
			return OpenShift
		case n.Annotations["rke.cattle.io/internal-ip"] != "":
			return RKE
		}
	}
	if c.ConfigMaps.Data(System, kubeadm.ConfigMap) != nil {
		return Kubeadm
	}
	return Unknown
}

// BuiltInKubeProxy reports whether the distribution runs kube-proxy outside of pods.
func (c *Cluster) BuiltInKubeProxy() bool {
	switch c.Distribution() {
	case MicroK8s, RKE:
		return true
	case K3s:
		return !slices.ContainsFunc(c.Nodes, disablesKubeProxy)
	}
	return false
}

func disablesKubeProxy(n corev1.Node) bool {
	value, found := kubeproxy.Flags(kubeproxy.NodeArgs(n.Annotations))["disable-kube-proxy"]
	return found && value != "false"
}

// HowToSetKubeProxy says how the user turns a kube-proxy on or off that is not an ordinary DaemonSet.
func (d Distribution) HowToSetKubeProxy(on bool) string {
	off := fmt.Sprint(!on)
	switch d {
	case K3s:
		return "set `disable-kube-proxy: " + off + "` in /etc/rancher/k3s/config.yaml on every server, restart k3s on " +
			"the servers one after another, then k3s-agent on the other nodes"
	case RKE2:
		return "set `disable-kube-proxy: " + off + "` in /etc/rancher/rke2/config.yaml on every node, and restart " +
			"rke2-server or rke2-agent there, one node after another"
	case Talos:
		return "set `cluster.proxy.disabled: " + off + "` in the machine configuration of the control plane nodes"
	case K0s:
		return "set `spec.network.kubeProxy.disabled: " + off + "` in k0s.yaml, and restart the controllers"
	case AKS:
		return "set `enabled: " + fmt.Sprint(on) + "` with `az aks update --kube-proxy-config`"
	}
	switch {
	case on && d == Kubeadm:
		return "run `kubeadm init phase addon kube-proxy` with the cluster's configuration"
	case on:
		return "start kube-proxy with the tool that has made the cluster"
	}
	return "turn kube-proxy off with the tool that has made the cluster, if it allows that"
}

// addReapplied reports an object with the label of the add-on manager, in a cluster of kubeadm, which runs none.
func (c *checker) addReapplied(component Component, object string) {
	c.add(Differs, component, "managed", object+" comes from a tool such as Kubespray, whose next run can start it again",
		"run `minato migrate cluster --switch "+string(component)+"` again after each run of that tool")
}

func checkKubeadm(c *checker) {
	text, found := c.ConfigMaps.Data(System, kubeadm.ConfigMap)[kubeadm.Key]
	if !found {
		return
	}
	config, err := kubeadm.Parse(text)
	for _, component := range []Component{Proxy, DNS} {
		if err == nil {
			_, err = kubeadm.SetDisabled(text, string(component), true)
		}
		switch {
		case err != nil:
			c.add(Blocks, component, "kubeadm", err.Error(), "")
		case config.CanDisable():
		case component == Proxy:
			c.add(Differs, Proxy, "kubeadm", config.APIVersion+" has no field proxy.disabled, so `kubeadm upgrade` starts "+
				"kube-proxy again", "run `minato migrate cluster --switch proxy` again after each upgrade")
		default: // kubeadm replaces the Deployment, and keeps only its replicas
			c.add(Differs, DNS, "kubeadm", config.APIVersion+" has no field dns.disabled. CoreDNS stays stopped after "+
				"`kubeadm upgrade`, but a revert then gives it two pods", "")
		}
	}
}

func checkNodes(c *checker) {
	var old, down, foreign []string
	for _, n := range c.Nodes {
		if !NeedsProxy(&n) {
			foreign = append(foreign, n.Name)
			continue
		}
		kernel := n.Status.NodeInfo.KernelVersion
		if version.Older(kernel, version.MinimumKernel) {
			old = append(old, n.Name+" ("+kernel+")")
		}
		if !Ready(&n) {
			down = append(down, n.Name)
		}
	}
	c.addFor(old, Blocks, Proxy, "kernel",
		"minato needs Linux "+version.MinimumKernel+" or later, but these nodes have an older one: %s",
		"upgrade their kernels")
	c.addFor(down, Blocks, Proxy, "not-ready", "kube-proxy's rules cannot be removed from nodes that are not Ready: %s",
		"repair or delete these nodes")
	c.addFor(foreign, Differs, Proxy, "other-nodes",
		"Windows and virtual nodes get no agent, and keep their own proxy: %s", "")
	c.add(Note, All, "firewall", "firewalls cannot be seen from here. Agents send heartbeats to UDP port 10262 of the "+
		"other nodes; the proxy and DNS need no other new port",
		"open it between the nodes, or a dead node is avoided only when it becomes NotReady")
}
