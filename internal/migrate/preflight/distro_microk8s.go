package preflight

import appsv1 "k8s.io/api/apps/v1"

// microK8sDistro describes MicroK8s, whose kube-proxy cannot be turned off. Its CoreDNS can be stopped despite the
// add-on manager's label, because MicroK8s runs no add-on manager.
func microK8sDistro() distro {
	return distro{
		name:            MicroK8s,
		matchesNode:     hasLabel("microk8s.io/cluster"),
		hasBuiltInProxy: alwaysTrue,
		checkDNS: func(c *checker, _ *appsv1.Deployment) {
			c.addFinding(Differs, DNS, "managed",
				"`microk8s disable dns` deletes the DNS Service and the kubelets' cluster-dns, "+
					"which minato needs too", "leave the add-on dns enabled after the switch")
		},
	}
}
