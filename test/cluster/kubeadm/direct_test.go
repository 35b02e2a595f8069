//go:build linux

package kubeadm

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/sys/netns"
	"minato/test/kit/directreturn"
	"minato/test/kit/netnstest"
)

// lagging holds back what the API sends to a node for two seconds, again and again.
const lagging = `for i in $(seq 200); do
	nft 'add table ip lag { chain in { type filter hook input priority 0; tcp sport 6443 drop; }; }'
	sleep 2; nft delete table ip lag; sleep 2
done`

func TestDirectServerReturn(t *testing.T) {
	c := newWithFlannel(t, directreturn.Image)
	c.address = within(c.layout.LAN, 0, 201)                                            // the control plane does not announce this one
	c.Kubectl(t, "label", "node", c.Control.Name, corev1.LabelNodeExcludeBalancers+"-") // or its pods get no share
	upgrade := c.installOldAgents(t, "--set=controller.createPoolCRDs=true,ingress.enabled=false")
	c.Outside.Eventually(t, c.kubectl("apply",
		"--filename="+c.edit(t, readFile(t, "testdata/pool.yaml"), "ADDRESS", c.address))...)
	named := func(name string) *Machine {
		return c.Nodes[slices.IndexFunc(c.Nodes, func(n *Machine) bool { return n.Name == name })]
	}
	s := directreturn.Cluster{Kubectl: c.Kubectl, Switch: c.network.Host, Bridge: "lan0",
		Write: func(manifest string) string { return c.write(t, "pods.yaml", manifest) },
		Node:  func(name string) (netns.NS, string) { return named(name).NS, named(name).port(0) }}
	s.Start(t)
	s.ExpectNoLoss(t, "the annotation, and then an upgrade of the agents", func() {
		s.Annotate(t, true)
		upgrade()
		s.AwaitPods(t, 2)
	})
	s.Annotate(t, false)
	s.AwaitPods(t, 1)
	s.ExpectNoLoss(t, "the annotation, scaling and a rolling update while node2 lags, and new agents", func() {
		stop := c.Nodes[1].Start(t, "sh", "-c", lagging)
		s.Annotate(t, true)
		s.ScaleAndUpdate(t)
		stop()
		c.Nodes[1].Run(t, "nft", "add table ip lag; delete table ip lag")
		c.Kubectl(t, "rollout", "restart", "--namespace=minato-system", "daemonset/minato-agent")
		c.awaitRollouts(t)
	})
	s.ExpectShares(t)
	admin := commands{c.Cluster, t, "admin"}
	admin.expect("explain -v "+c.address+":80 --from lan", 0, "spreads the connections over node1 .* node2 .* node3")
	admin.expect("diff", 0)
	s.CompareThroughput(t)
	unplug := func(name string) { netnstest.Run(t, c.network.Host, "ip", "link", "set", named(name).port(0), "down") }
	s.KillAnnouncer(t, unplug, func(name string) { c.Reboot(t, named(name)) })
}
