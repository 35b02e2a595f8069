//go:build linux

package kubeadm

import "testing"

// Proxy is a program that makes Services work on a node. Here it runs outside of a pod.
type Proxy struct {
	Program string
	User    string   // of the API
	Args    []string // beside the kubeconfig
	Table   string   // of nftables, with its family
}

var (
	KubeProxy = Proxy{
		Program: "kube-proxy", User: "system:kube-proxy", Table: "ip kube-proxy",
		Args: []string{"--proxy-mode=nftables", "--cluster-cidr=" + Default.PodCIDR, "--oom-score-adj=0",
			"--conntrack-max-per-core=0"}, // the limit of connections belongs to the whole kernel
	}
	MinatoAgent = Proxy{
		Program: "minato-agent", User: "minato-agent", Table: "ip minato",
		Args: []string{"--components=proxy", "--service-cidr=" + Default.ServiceCIDR},
	}
)

// StartProxy starts a proxy on a node and waits until Services work by its rules. stop ends it and removes the rules.
func (c *Cluster) StartProxy(t testing.TB, p Proxy, node *Machine) (stop func()) {
	t.Helper()
	end := c.start(t, node, p.Program, append(p.Args, "--kubeconfig="+c.Kubeconfig(p.User))...)
	// It writes all Services at once. The address is that of the Service "kubernetes", which every cluster has.
	node.Eventually(t, "sh", "-c", "nft list table "+p.Table+" | grep -qw 10.96.0.1")
	return func() {
		t.Helper()
		end()
		node.Run(t, c.program(t, p.Program), "--cleanup")
	}
}
