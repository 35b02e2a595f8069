package preflight

import "fmt"

// k0sDistro describes k0s. It continuously reapplies its manifests, and deletes all objects of a disabled component.
func k0sDistro() distro {
	const hintFormat = "set `spec.network.kubeProxy.disabled: %t` in k0s.yaml and restart the controllers, or with " +
		"`k0s config edit` if the configuration is dynamic"
	return distro{
		name:                   K0s,
		matchesNode:            kubeletVersionContains("+k0s"),
		disablingDeletesConfig: true,
		checkProxy:             blockManagedProxy,
		checkDNS:               blockManagedDNS,
		startProxyHint:         fmt.Sprintf(hintFormat, false),
		stopProxyHint: fmt.Sprintf(hintFormat,
			true) + ". That deletes kube-proxy's ConfigMap, so the agents must have the values of " +
			"`minato migrate cluster --values` first",
	}
}
