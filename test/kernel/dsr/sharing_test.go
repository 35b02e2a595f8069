//go:build linux

package dsr

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
)

func (c Client) at(port uint16) Client {
	c.To = netip.AddrPortFrom(c.To.Addr(), port)
	return c
}

func (c Client) expectPods(t *testing.T, want string) {
	t.Helper()
	if got := strings.Join(slices.Sorted(maps.Keys(c.Count(t, 80))), " "); got != want {
		t.Errorf("%s leads to %s, want %s", c.To, got, want)
	}
}

func TestDifferentPodsShareAnAddress(t *testing.T) {
	l := NewLAN(t, 3)
	web, mail := l.Clients[0], l.Clients[0].at(25)
	l.Set(l.Service("mail", "- -r -r", mail.To), nil)
	l.Set(l.web("r - t"), nil)
	mail.expectPods(t, "node2-1 node3-1")
	web.expectPods(t, "node1-0")

	l.Set(l.web("- - t"), nil)
	web.expectPods(t, "node3-0")
}

func TestAnEdgeNodeWithoutAPodAnnounces(t *testing.T) {
	l := NewLAN(t, 4)
	pools := *l.Snapshot.LoadBalancing
	pool := pools.Pools[0]
	pool.RestrictedByAdvertisements, pool.L2Advertisements = true,
		[]model.L2Advertisement{{Nodes: model.Selectors{{{Key: "edge"}}}}}
	pools.Pools = []model.Pool{pool}
	l.Edit(func(e *model.Editor) {
		e.SetLoadBalancing(&pools)
		for _, n := range l.Nodes[:2] {
			edge := *n.Node
			edge.Labels = map[string]string{"edge": ""}
			e.SetNode(&edge)
		}
	})

	l.Set(l.web("- - r r"), nil)
	l.expectPods("node3-0 node4-0")
	conns := append(l.Clients[0].open(t, 20), l.Clients[1].open(t, 20)...)

	l.Set(l.web("r - r r"), nil)
	l.expectPods("node1-0")
	expectAlive(t, "a pod on an edge node", conns)

	l.unplug(l.Nodes[0])
	l.setState(l.Nodes[0], model.PeerDead)
	l.Set(l.web("r - r r"), l.Nodes[0])
	l.expectPods("node3-0 node4-0")
	expectAlive(t, "the death of that node", conns)
	if got := l.Announcer(Addrs[0].Addr()).Name; got != "node2" {
		t.Errorf("%s announces the address, want the other edge node", got)
	}
}
