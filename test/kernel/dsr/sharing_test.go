//go:build linux

package dsr

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/test/kit/directreturn"
)

func atPort(c directreturn.Client, port uint16) directreturn.Client {
	c.To = netip.AddrPortFrom(c.To.Addr(), port)
	return c
}

func expectPods(t *testing.T, c directreturn.Client, want string) {
	t.Helper()
	if got := strings.Join(slices.Sorted(maps.Keys(c.Count(t, 80))), " "); got != want {
		t.Errorf("%s leads to %s, want %s", c.To, got, want)
	}
}

func TestDifferentPodsShareAnAddress(t *testing.T) {
	l := newLAN(t, 3)
	web, mail := l.Clients[0], atPort(l.Clients[0], 25)
	l.Set(l.Service("mail", "- -r -r", mail.To), nil)
	l.Set(l.web("r - t"), nil)
	expectPods(t, mail, "node2-1 node3-1")
	expectPods(t, web, "node1-0")

	l.Set(l.web("- - t"), nil)
	expectPods(t, web, "node3-0")
}

func TestAnEdgeNodeWithoutAPodAnnounces(t *testing.T) {
	l := newLAN(t, 4)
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
	conns := append(open(t, l.Clients[0], 20), open(t, l.Clients[1], 20)...)

	l.Set(l.web("r - r r"), nil)
	l.expectPods("node1-0")
	expectAlive(t, "a pod on an edge node", conns)

	l.unplug(l.Nodes[0])
	l.setState(l.Nodes[0], model.PeerDead)
	l.Set(l.web("r - r r"), l.Nodes[0])
	l.expectPods("node3-0 node4-0")
	expectAlive(t, "the death of that node", conns)
	if got := l.Announcer(directreturn.Addrs[0].Addr()).Name; got != "node2" {
		t.Errorf("%s announces the address, want the other edge node", got)
	}
}
