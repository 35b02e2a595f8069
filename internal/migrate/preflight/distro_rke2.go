package preflight

import "fmt"

// rke2Distro describes RKE2. It has the same flags as k3s, but runs kube-proxy as static pods. Its agent nodes take the
// kube-proxy setting from the servers.
func rke2Distro() distro {
	const hintFormat = "set `disable-kube-proxy: %t` in /etc/rancher/rke2/config.yaml on every server, restart " +
		"rke2-server on the servers one after another, then rke2-agent on the other nodes"
	return distro{
		name:           RKE2,
		matchesNode:    kubeletVersionContains("+rke2"),
		readNetwork:    k3sNetwork,
		stopProxyHint:  fmt.Sprintf(hintFormat, true),
		startProxyHint: fmt.Sprintf(hintFormat, false),
	}
}
