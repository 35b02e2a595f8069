package node

import (
	"net/netip"
	"testing"

	"minato/internal/model"
)

func TestNodesAndPodsAreMembers(t *testing.T) {
	node := func(name, addr, pods string) *model.Node {
		return &model.Node{Name: name, Addrs: []netip.Addr{netip.MustParseAddr(addr)},
			PodCIDRs: []netip.Prefix{netip.MustParsePrefix(pods)}}
	}
	one, two := node("one", "203.0.113.1", "2001:db8:1::/64"), node("two", "2001:db8::2", "198.51.100.0/24")
	m := newClusterClients(*one)
	expect := func(when string, want map[string]bool) {
		t.Helper()
		for addr, is := range want {
			if got := m.contains(netip.MustParseAddr(addr)); got != is {
				t.Errorf("%s: %s is a member: %t", when, addr, got)
			}
		}
	}
	before := map[string]bool{"203.0.113.1": true, "2001:db8:1::5": true, "203.0.113.2": false, "198.51.100.7": false}
	expect("at the start", before)

	s := model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetNode(two) })
	if err := m.Publish(t.Context(), s, nil); err != nil {
		t.Fatal(err)
	}
	expect("before all nodes are read", before)

	s = s.Edit(func(e *model.Editor) { e.SetNode(one); e.SetComplete() })
	if err := m.Publish(t.Context(), s, nil); err != nil {
		t.Fatal(err)
	}
	expect("with all nodes", map[string]bool{"203.0.113.1": true, "2001:db8:1::5": true, "2001:db8::2": true,
		"198.51.100.7": true, "198.51.101.7": false, "2001:db8:2::5": false, "8.8.8.8": false})

	self := *one
	self.KubeProxy = &model.KubeProxySettings{ClusterCIDRs: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
	if err := m.Publish(t.Context(), s.ForNode(&self), nil); err != nil {
		t.Fatal(err)
	}
	expect("with the range of the cluster", map[string]bool{"192.0.2.7": true, "198.51.100.7": true, "8.8.8.8": false})

	s = s.Edit(func(e *model.Editor) { e.DeleteNode("two") })
	if err := m.Publish(t.Context(), s, nil); err != nil {
		t.Fatal(err)
	}
	expect("after a node has left", map[string]bool{"2001:db8:1::5": true, "198.51.100.7": false})
}
