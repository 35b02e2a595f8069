//go:build linux

package kubeproxy

import (
	"context"
	"testing"

	"minato/test/kit/netnstest"
)

// The steps are those of a kube-proxy that starts, in their order.
func TestAwaitNeedsRulesThatTranslate(t *testing.T) {
	const hook = " -t nat -A OUTPUT -m comment --comment 'kubernetes service portals' -j KUBE-SERVICES"
	for name, steps := range map[string][]string{
		"iptables": {
			"iptables -N KUBE-FIREWALL; iptables -t nat -N KUBE-KUBELET-CANARY", // the kubelet's
			"for t in mangle nat filter; do iptables -t $t -N KUBE-PROXY-CANARY; done",
			"for p in iptables ip6tables; do $p -t nat -N KUBE-SERVICES; $p" + hook + "; done",
			"ip6tables -t nat -A KUBE-SERVICES -j RETURN", // a family without Services is done first
			"iptables -t nat -N KUBE-SVC-A; iptables -t nat -A KUBE-SERVICES -j KUBE-SVC-A"},
		"IPVS": {
			"ip link add kube-ipvs0 type bridge; ipset create KUBE-CLUSTER-IP hash:ip,port",
			"ipset add KUBE-CLUSTER-IP 10.96.0.1,443"},
		"nftables": {
			"nft 'add table ip6 kube-proxy; add chain ip6 kube-proxy service-endpoints-check'",
			"nft 'add table ip kube-proxy; add chain ip kube-proxy service-2QRHZV4L-default/kubernetes/tcp/https'"},
	} {
		t.Run(name, func(t *testing.T) {
			ns := netnstest.NewNamespace(t, "node")
			ended, cancel := context.WithCancel(t.Context())
			cancel() // Await looks once
			for i, step := range steps {
				sh(t, ns, step)
				if err := WaitForRules(ended, ns); (err == nil) != (i == len(steps)-1) {
					t.Errorf("after %s: %v", step, err)
				}
			}
		})
	}
}
