//go:build linux

package kubeadm

import (
	"testing"
	"time"

	"minato/test/kit/databases"
	"minato/test/kit/grpcguide"
	"minato/test/kit/netnstest"
)

// newWithFlannel returns a cluster of three nodes with Flannel, kube-proxy and CoreDNS.
func newWithFlannel(t *testing.T, images ...string) operated {
	layout := Default
	layout.Compact, layout.Addons, layout.Flannel = true, true, true
	c := operated{NewWith(t, layout, images...), within(layout.LAN, 0, 200)}
	c.pushAgent(t)
	return c
}

// installOldAgents replaces kube-proxy with the agents of the last release. upgrade replaces these with today's.
func (c operated) installOldAgents(t *testing.T, flags ...string) (upgrade func()) {
	image, _ := c.pushPrevious(t)
	setImage := func(image string) {
		c.Kubectl(t, "set", "image", "--namespace=minato-system", "daemonset/minato-agent", "agent="+image)
		c.awaitRollouts(t)
	}
	c.installChart(t, flags...)
	c.minato(t, "migrate", "cluster", "--switch=proxy")
	setImage(image)
	return func() { setImage(c.taggedAgentImage()) }
}

// isolateClients lets kube-router deny all ingress to the clients of the databases, as a policy does on k3s.
func (c operated) isolateClients(t *testing.T) {
	policy := c.write(t, "isolate.yaml", `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: isolate-clients}
spec: {podSelector: {matchLabels: {isolated: "true"}}, policyTypes: [Ingress]}
`)
	for _, namespace := range []string{databases.Drained, databases.Plain} {
		c.Kubectl(t, "--namespace="+namespace, "label", "pod/clients", "isolated=true")
		c.Kubectl(t, "--namespace="+namespace, "apply", "--filename="+policy)
	}
	c.EnforcePolicies(t)
	c.Nodes[0].Eventually(t, "sh", "-c", `[ "$(iptables-save | grep -c 'nw policy isolate-clients')" = 2 ]`)
}

// TestLongConnections shows which events end the connections to PostgreSQL and Redis, and that gRPC is balanced.
func TestLongConnections(t *testing.T) {
	c := newWithFlannel(t, databases.Image, grpcguide.Image)
	db, server := databases.Cluster{Kubectl: c.Kubectl, KubeProxy: *control}, c.Nodes[2]
	start := func() { db.Start(t, func(content string) string { return c.write(t, "pods.yaml", content) }) }
	if *control {
		start()
		db.MoveLabel(t)
		db.KillNode(t, func() { server.SwitchOff(t) })
		return
	}
	c.Kubectl(t, "apply", "--server-side", gatewayCRDs(t))
	upgrade := c.installOldAgents(t)
	start()
	upgrade()
	db.ExpectOpen(t, "an upgrade of the agents")
	t.Run("gRPC", c.testGRPC)
	db.RollOut(t)

	server.Run(t, systemctlPath, "stop", "kubelet")
	for _, n := range c.Nodes[1:] { // without its kubelet, the agent of the server stays dead
		n.Run(t, "sh", "-c", "kill -9 $(pidof minato-agent)")
	}
	c.Kubectl(t, "wait", "node/"+server.Name, "--for=condition=Ready=Unknown", "--timeout=2m")
	time.Sleep(10 * time.Second)
	server.Run(t, systemctlPath, "restart", "kubelet")
	c.Kubectl(t, "rollout", "restart", "--namespace=minato-system", "daemonset/minato-agent")
	c.awaitRollouts(t)
	db.ExpectOpen(t, "a stopped kubelet, killed agents and a restart of all")

	netnstest.Run(t, c.network.Host, "sh", "-ec", "ip link set $0 down; sleep 15; ip link set $0 up", server.port(0))
	time.Sleep(20 * time.Second)
	db.ExpectOpen(t, "a link was down for 15 s")

	c.killAPI(t)
	time.Sleep(40 * time.Second)
	c.startAPI(t)
	c.awaitAgents(t)
	db.ExpectOpen(t, "an outage of the API")

	c.Kubectl(t, "create", "namespace", "controllers-are-back")
	c.Outside.Eventually(t, c.kubectl("get", "--namespace=controllers-are-back", "serviceaccount/default")...)
	c.isolateClients(t)
	db.MoveLabel(t)
	admin := commands{c.Cluster, t, "admin"}
	admin.expect("explain -v db:5432 --from pod/clients -n plain", 0, "node1 still forwards 50 connections")
	admin.expect("flows -v svc/drained/db", 0, "ended .* because of minato.io/drain-timeout")
	c.Nodes[0].Run(t, "sysctl", "-qw", "net.netfilter.nf_conntrack_tcp_loose=0")
	db.KillNode(t, func() { server.SwitchOff(t) })
}
