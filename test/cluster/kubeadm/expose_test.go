//go:build linux

package kubeadm

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// The addresses in testdata/expose.yaml.
const (
	exposed = "172.30.0.200"
	lastOne = "172.30.0.210" // for the HTTP proxies, because people request the first ones by hand
)

// A client outside of the cluster uses the address of a load balancer and that of an Ingress, also after nodes that
// answered there have failed.
func TestLoadBalancerAndIngress(t *testing.T) {
	c := New(t, "nginx:1.12")
	c.startExposed(t)
	c.Outside.Eventually(t, append([]string{"timeout", "60"}, c.kubectl("wait", "ingress/shop", "--timeout=50s",
		"--for=jsonpath={.status.loadBalancer.ingress[0].ip}="+lastOne)...)...)

	c.expectNoLoss(t, []way{c.outside("web", exposed+":80"), c.ingress("web", lastOne+":80")}, func() {
		c.Kubectl(t, "rollout", "restart", "--namespace=kube-system", "daemonset/minato-agent")
		c.waitForAgents(t)
	})
	c.expectRights(t)

	first := c.announcerOf(t, exposed)
	first.Run(t, "ip", "link", "set", "eth0", "down")
	failed := time.Now()
	second := first
	for second == first && time.Since(failed) < time.Minute {
		second = c.announcerOf(t, exposed)
	}
	t.Logf("the address left %s after %s", first.Name, time.Since(failed))
	if time.Since(failed) > 20*time.Second { // its Node becomes NotReady after 40 s at the earliest
		t.Error("the heartbeats have not moved the address")
	}
	c.expectExposed(t)

	second.Run(t, "sh", "-c", "kill $(pidof kubelet)") // its agent goes on
	c.Kubectl(t, "wait", "--for=condition=Ready=Unknown", "node/"+second.Name, "--timeout=3m")
	third := second
	for start := time.Now(); third == second && time.Since(start) < time.Minute; time.Sleep(100 * time.Millisecond) {
		third = c.announcerOf(t, exposed)
	}
	if third == second || third == first {
		t.Errorf("%s has the address, although it is not Ready", third.Name)
	}
	c.expectExposed(t)
}

// startExposed installs minato, and starts a Service and an Ingress with addresses of the nodes' network.
func (c *Cluster) startExposed(t *testing.T) {
	t.Helper()
	c.Kubectl(t, "create", "secret", "generic", "minato-heartbeat", "--namespace=kube-system",
		"--from-literal=key=a secret of the agents")
	c.installAgents(t)
	c.Kubectl(t, "apply", "-f", "../../../deploy/crds.yaml") // the agents run already
	c.Kubectl(t, "wait", "--for=condition=Established", "crd", "--all")
	c.Kubectl(t, "apply", "-f", "testdata/web.yaml", "-f", "testdata/expose.yaml")
	c.Kubectl(t, "scale", "deployment/web", "--replicas=6") // some on each node
	c.Kubectl(t, "rollout", "status", "deployment/web", "--timeout=3m")
	c.expectExposed(t)
}

// expectExposed fetches a page from both addresses.
func (c *Cluster) expectExposed(t *testing.T) {
	t.Helper()
	for _, address := range []string{exposed, lastOne} {
		c.Outside.Eventually(t, "curl", "-sf", "-m", "2", "http://"+address)
	}
}

// announcerOf returns the node to which clients send packets for a load balancer's address.
func (c *Cluster) announcerOf(t *testing.T, address string) *Machine {
	t.Helper()

	// The kernel forgets an entry that is not used for a minute. A datagram makes it ask again.
	const lookUp = "echo >/dev/udp/$0/9; ip neigh show $0 | grep lladdr"
	neighbour := strings.Fields(c.Outside.Eventually(t, "bash", "-c", lookUp, address))
	at := slices.Index(neighbour, "lladdr") + 1
	i := slices.IndexFunc(c.Nodes, func(n *Machine) bool {
		return strings.Contains(n.Run(t, "ip", "link", "show", "eth0"), neighbour[at])
	})
	if i < 0 {
		t.Fatalf("no node has the address: %s", neighbour)
	}
	return c.Nodes[i]
}
