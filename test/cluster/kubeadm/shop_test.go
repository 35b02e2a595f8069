//go:build linux

package kubeadm

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"minato/test/kit/guest"
	"minato/test/kit/shop"
	"minato/test/kit/world"
)

// TestShop checks the dashboard against the faults of test/kit/shop. The chart serves everything but NetworkPolicies,
// which kube-router's engine enforces.
func TestShop(t *testing.T) {
	layout := Default
	layout.Compact = true
	c := NewWith(t, layout)
	image := shop.BuildImage(t)
	for _, n := range c.Nodes {
		n.Run(t, "ctr", "--namespace=k8s.io", "images", "import", image)
	}

	c.pushAgent(t)
	c.installChart(t, "--set=dns.serve=true,dns.clusterIP="+c.layout.dns())
	c.offerGateways(t)
	c.EnforcePolicies(t)

	w := c.attachWorld(t)
	victim := c.Nodes[slices.IndexFunc(c.Nodes, func(n *Machine) bool { return n.Name == shop.VictimNode })]
	setCables := func(state string) string {
		return fmt.Sprintf("ip link set %s %s && ip link set %s %[2]s", victim.port(0), state, victim.port(1))
	}
	target := shop.Cluster{
		World:       w,
		MinatoFlags: []string{"--kubeconfig", w.Kubeconfig()},
		KillNode:    setCables("down"),
		StartNode:   setCables("up"),
		// The agents cannot read the sockets of pods, and see no refused connections, such as those that kube-router denies.
		OnlyWarnsOf: []string{"port", "policy"},
	}
	if *guest.Hold {
		shop.Hold(t, target)
		return
	}
	shop.Run(t, target)
}

// attachWorld returns a world whose host is the router of the cluster's LAN.
func (c *Cluster) attachWorld(t *testing.T) *world.World {
	t.Helper()
	existing, err := json.Marshal(world.Existing{
		Host:       c.network.Host.Path(),
		Internet:   c.network.Internet.Path(),
		Kubeconfig: c.Kubeconfig("admin"),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv(world.ExistingVariable, c.write(t, "existing.json", string(existing)))
	return world.Start(t, world.Config{})
}
