package preflight

import (
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

// hostedDistros describes the managed services and platforms that minato detects, but has little special handling for.
func hostedDistros() []distro {
	return []distro{
		{
			name:        EKS,
			matchesNode: kubeletVersionContains("-eks-"),
			checkProxy: func(c *checker, _ *appsv1.DaemonSet) {
				c.addFinding(Differs, Proxy, "managed", "an update of the EKS add-on kube-proxy can start it again",
					"remove the add-on with `aws eks delete-addon --preserve`, which keeps the DaemonSet")
			},
			checkDNS: func(c *checker, _ *appsv1.Deployment) {
				c.addFinding(Differs, DNS, "managed", "an upgrade of EKS can start CoreDNS again, alongside minato",
					"run `minato migrate cluster --switch dns` again after each upgrade")
			},
		},
		{name: GKE, matchesNode: kubeletVersionContains("-gke.")},
		{
			name:           AKS,
			matchesNode:    hasLabel("kubernetes.azure.com/cluster"),
			stopProxyHint:  "set `enabled: false` with `az aks update --kube-proxy-config`",
			startProxyHint: "set `enabled: true` with `az aks update --kube-proxy-config`",
		},
		{name: OpenShift, matchesNode: hasLabel("node.openshift.io/os_id")},
		{
			name:            RKE,
			hasBuiltInProxy: alwaysTrue,
			matchesNode:     func(n *corev1.Node) bool { return n.Annotations["rke.cattle.io/internal-ip"] != "" },
		},
	}
}
