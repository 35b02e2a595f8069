package preflight

import (
	"net/netip"

	appsv1 "k8s.io/api/apps/v1"
	"sigs.k8s.io/yaml"

	"minato/internal/migrate/kubeadm"
)

// kubeletConfigMapName is the name of the ConfigMap in which kubeadm stores the configuration of all kubelets.
const kubeletConfigMapName = "kubelet-config"

func kubeadmDistro() distro {
	return distro{
		name:           Kubeadm,
		readNetwork:    kubeadmNetwork,
		startProxyHint: "run `kubeadm init phase addon kube-proxy` with the cluster's configuration",
		checkProxy: func(c *checker, d *appsv1.DaemonSet) {
			if isManagedAddon(d) {
				c.addExternalToolFinding(Proxy, "DaemonSet "+namespacedName(d))
			}
		},
		checkDNS: func(c *checker, d *appsv1.Deployment) {
			if isManagedAddon(d) {
				c.addExternalToolFinding(DNS, "Deployment "+namespacedName(d))
			}
		},
	}
}

func kubeadmNetwork(c *Cluster) networkSettings {
	text := c.ConfigMaps.Data(SystemNamespace, kubeadm.ConfigMapName)[kubeadm.ConfigMapKey]
	config, _ := kubeadm.Parse(text) // checkKubeadm reports the error
	n := networkSettings{podCIDRs: config.Networking.PodSubnet, domain: config.Networking.DNSDomain}

	var kubelet struct {
		ClusterDNS []netip.Addr `json:"clusterDNS"`
	}
	kubeletYAML := c.ConfigMaps.Data(SystemNamespace, kubeletConfigMapName)["kubelet"]
	_ = yaml.Unmarshal([]byte(kubeletYAML), &kubelet) // on error, clusterDNS stays unknown
	if len(kubelet.ClusterDNS) == 1 {
		n.clusterDNS = kubelet.ClusterDNS[0]
	}
	return n
}

// addExternalToolFinding warns that a tool such as Kubespray may start kube-proxy or CoreDNS again. It is for objects
// with the add-on manager's label: kubeadm has no add-on manager, so another tool must have installed them.
func (c *checker) addExternalToolFinding(component Component, object string) {
	c.addFinding(Differs, component, "managed",
		object+" comes from a tool such as Kubespray, whose next run can start it again",
		"run `minato migrate cluster --switch "+string(component)+"` again after each run of that tool")
}

// checkKubeadm checks that kube-proxy and CoreDNS can be disabled in kubeadm's ClusterConfiguration.
func checkKubeadm(c *checker) {
	text, found := c.ConfigMaps.Data(SystemNamespace, kubeadm.ConfigMapName)[kubeadm.ConfigMapKey]
	if !found {
		return
	}

	config, err := kubeadm.Parse(text)
	for _, component := range []Component{Proxy, DNS} {
		// Try the edit that a switch would make, and discard the result.
		if err == nil {
			_, err = kubeadm.SetDisabled(text, string(component), true)
		}

		switch {
		case err != nil:
			c.addFinding(Blocks, component, "kubeadm", err.Error(), "")
		// A switch can disable the add-on, so there is nothing to report.
		case config.CanDisable():
		case component == Proxy:
			c.addFinding(Differs, Proxy, "kubeadm",
				config.APIVersion+" has no field proxy.disabled, so `kubeadm upgrade` starts "+
					"kube-proxy again", "run `minato migrate cluster --switch proxy` again after each upgrade")
		default: // an upgrade keeps CoreDNS at zero replicas, but loses the saved count
			c.addFinding(Differs, DNS, "kubeadm", config.APIVersion+" has no field dns.disabled. CoreDNS stays stopped after "+
				"`kubeadm upgrade`, but a revert then gives it two pods", "")
		}
	}
}
