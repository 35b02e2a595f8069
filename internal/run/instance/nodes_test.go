package instance

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
)

func TestNodesKeepTheirRangesAndFreedOnesAreUsedAgain(t *testing.T) {
	i, c := temp(t), complete(t, Config{Families: []Family{{}, {IPv6: true}}}, 3)
	for _, step := range []struct {
		change, want string // each node with the numbers of its address and its pod range
	}{
		{"+", "node1:11:1 node2:12:2 node3:13:3 node4:14:4"},
		{"-node2", "node1:11:1 node3:13:3 node4:14:4"},
		{"-node1", "node3:13:3 node4:14:4"},
		{"+edge", "edge:11:1 node3:13:3 node4:14:4"},
		{"+", "edge:11:1 node1:12:2 node3:13:3 node4:14:4"},
		{"-node4", "edge:11:1 node1:12:2 node3:13:3"},
	} {
		var err error
		before, shared := fmt.Sprint(c.Nodes), c.Nodes
		if name := step.change[1:]; step.change[0] == '+' {
			c, _, err = c.WithNode(Node{Name: name})
		} else {
			c, err = c.WithoutNode(name)
		}
		if err := errors.Join(err, i.SaveConfig(c)); err != nil {
			t.Fatal(err)
		}
		if c, _, err = i.LoadConfig(); err != nil {
			t.Fatal(err)
		}
		c = complete(t, c, DefaultNodes) // as every start does
		var got []string
		for k, n := range c.Nodes {
			addr, pods := n.Addrs[0].As4()[3], c.NodePodCIDRs(k)[0].Addr().As4()[2]
			got = append(got, fmt.Sprintf("%s:%d:%d", n.Name, addr, pods))
			if have, want := fmt.Sprint(n.Addrs[1], c.NodePodCIDRs(k)[1]),
				fmt.Sprintf("fd00:172:30::%d fd00:10:244:%d::/64", addr, pods); have != want {
				t.Errorf("after %s, %s has %s, want %s", step.change, n.Name, have, want)
			}
		}
		if strings.Join(got, " ") != step.want || c.Version != StateVersion || !c.NodesChanged {
			t.Errorf("after %s: %v in version %d, want %s in %d", step.change, got, c.Version, step.want, StateVersion)
		}
		if fmt.Sprint(shared) != before {
			t.Errorf("%s has changed the former configuration", step.change)
		}
	}
}

// Version 1 has no pod ranges: the position of a node decides.
func TestTheNodesOfStateVersion1KeepTheirRanges(t *testing.T) {
	i, old := temp(t), complete(t, Config{}, 3)
	old.Version = 1
	if err := writeJSON(i.statePath(configFile), old); err != nil {
		t.Fatal(err)
	}

	c, _, err := i.LoadConfig()
	if err == nil {
		c, err = c.WithoutNode("node1")
	}
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(c.NodePodCIDRs(0), c.NodePodCIDRs(1)); got != "[10.244.2.0/24] [10.244.3.0/24]" {
		t.Errorf("node2 and node3 have the pod ranges %s", got)
	}
}

func TestANodeThatDoesNotFitIsRefused(t *testing.T) {
	at := func(addr string) Node { return Node{Name: "a", Addrs: []netip.Addr{netip.MustParseAddr(addr)}} }
	balancers, err := model.ParseRange("172.30.0.100-172.30.0.110")
	if err != nil {
		t.Fatal(err)
	}
	c := complete(t, Config{LoadBalancerRanges: []model.AddrRange{balancers}}, 3)
	small := complete(t, Config{Families: []Family{{PodCIDR: netip.MustParsePrefix("10.244.0.0/22")}}}, 3)
	for _, r := range []struct {
		in   Config
		node Node
		want string
	}{
		{c, Node{Name: "node2"}, "node node2 already exists"},
		{c, Node{Name: "../a"}, "invalid node name"},
		{c, Node{Name: "lan"}, "invalid node name"},
		{c, at("172.30.0.12"), "belongs to node node2"},
		{c, at("172.30.0.1"), "belongs to the host"},
		{c, at("172.30.0.0"), "stands for the whole network"},
		{c, at("172.30.0.255"), "stands for the whole network"},
		{c, at("172.30.0.105"), "is in --lb-range"},
		{c, at("172.31.0.5"), "is not in --node-cidr"},
		{c, at("fd00:172:30::20"), "one address of each IP family"},
		{small, Node{}, "has no /24 for each of 4 nodes"},
		{Config{HostIsNode: true}, Node{}, "this machine is the only node"},
	} {
		if _, _, err := r.in.WithNode(r.node); err == nil || !strings.Contains(err.Error(), r.want) {
			t.Errorf("%v: %v, want %q", r.node, err, r.want)
		}
	}
	if _, err := complete(t, Config{}, 1).WithoutNode("node1"); err == nil {
		t.Error("the only node was removed")
	}
}

func TestAFolderWithoutANodeIsThatOfAFormerNode(t *testing.T) {
	i := temp(t)
	for _, name := range []string{"node1", "node2", "lost+found"} {
		if err := os.MkdirAll(i.NodeDir(name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := i.RemovedNodes(complete(t, Config{}, 1)); err != nil || !slices.Equal(got, []string{"node2"}) {
		t.Errorf("%v, %v", got, err)
	}
}
