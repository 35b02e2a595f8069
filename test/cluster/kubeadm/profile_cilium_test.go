//go:build linux

package kubeadm

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// cilium imitates a Cilium that replaces kube-proxy. A kube-proxy that the API does not show stands for its eBPF.
type cilium struct{ *profile }

func newCilium(t *testing.T) cilium {
	c := cilium{newProfile(t, Default.PodCIDR)}
	hidden := KubeProxy
	hidden.Args = append([]string{"--healthz-bind-address=127.0.0.1:9879", "--metrics-bind-address=127.0.0.1:9962"},
		hidden.Args...)
	for _, n := range c.Nodes {
		c.StartProxy(t, hidden, n)
		// Cilium translates UDP at the socket, without conntrack. A busy kube-proxy needs many seconds to delete the
		// entries of a removed endpoint, so they expire early here.
		n.Run(t, "sysctl", "-qw", "net.netfilter.nf_conntrack_udp_timeout=3")
	}
	c.define(t, "cilium.io", "v2", "CiliumLoadBalancerIPPool", "Cluster")
	c.Kubectl(t, "apply", "--server-side", "--filename=testdata/distributions/cilium.yaml", gatewayCRDs(t))
	c.StartAddon(t, "coredns")
	c.startWeb(t)
	return c
}

// createCiliumPool starts LB IPAM, which overwrites the addresses of all load balancers without a class.
func (c cilium) createCiliumPool(t *testing.T) {
	c.send(t, "create", "{apiVersion: cilium.io/v2, kind: CiliumLoadBalancerIPPool, metadata: {name: lan}}")
	c.Outside.Run(t, "ip", "route", "add", "192.0.2.0/24", "via", c.Nodes[1].Addr)
	last := 0
	c.runBalancer(t, func(ctx context.Context, s *corev1.Service) {
		has := s.Status.LoadBalancer.Ingress
		if s.Spec.LoadBalancerClass == nil && (len(has) == 0 || !strings.HasPrefix(has[0].IP, "192.0.2.")) {
			last++
			_ = c.setAddresses(ctx, s, fmt.Sprint("192.0.2.", last))
		}
	})
}

// moveAndReturn expects the addresses of Ingresses and Gateways to have a prefix.
func (c cilium) moveAndReturn(t *testing.T, prefix string, afterMove func(*testing.T)) {
	services, steps := c.ways(t, "web", clusterIP, nodePort), c.check(t, "cilium.md", "Blocked: proxy.", "TCPRoutes")
	c.losslessly(t, "the steps", services, func() { c.follow(t, steps.Move...) })
	afterMove(t)
	c.createRoutes(t)
	edge := append(services, c.awaitBalancer(t, "edge", prefix), c.awaitBalancer(t, "minato-system", prefix))
	workloads := func() string {
		return c.Kubectl(t, "get", "--namespace=minato-system", "daemonsets,deployments,pods",
			"--output=jsonpath={..metadata.name} {..restartCount}")
	}
	before := workloads()
	c.losslessly(t, "upgrades of Cilium, and of minato with the chart's defaults", edge, func() {
		c.helm(t, "upgrade", "minato", chart(), "--namespace=minato-system", "--set=image.repository="+c.agentImage())
		c.Kubectl(t, "rollout", "restart", "--namespace=kube-system", "daemonset/cilium")
		c.Kubectl(t, "rollout", "status", "--namespace=kube-system", "daemonset/cilium", "--timeout=2m")
		c.expectVerified(t)
	})
	if after := workloads(); after != before {
		t.Errorf("minato's workloads and restarts were\n%s\nand are\n%s", before, after)
	}
	for _, n := range c.Nodes {
		n.Run(t, "sh", "-ec", "curl -s 127.0.0.1:10256/healthz | grep cilium; ! nft list table ip minato")
	}
	c.Kubectl(t, "delete", "--filename=testdata/ingress.yaml", "--filename=testdata/distributions/gateway.yaml")
	c.losslessly(t, "roll back", services, func() { c.follow(t, steps.Rollback...) })
	c.awaitPods(t, time.Time{})
}

func TestCilium(t *testing.T) {
	t.Run("minato's pool", func(t *testing.T) {
		c := newCilium(t)
		c.moveAndReturn(t, "172.30.0.20", c.createPool)
	})
	t.Run("Cilium's pool", func(t *testing.T) {
		c := newCilium(t)
		c.createCiliumPool(t)
		c.moveAndReturn(t, "192.0.2.", func(*testing.T) {})
	})
}
