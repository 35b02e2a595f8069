package preflight

import appsv1 "k8s.io/api/apps/v1"

// microK8sDistro describes MicroK8s, which always starts kube-proxy. Its CoreDNS has the add-on manager's label, but no
// add-on manager runs.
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
