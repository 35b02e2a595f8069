package announce_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// routed is the pools with a BGPAdvertisement in the place of layer 2, and two peers.
func routed(edits ...func(*model.LoadBalancing)) *model.LoadBalancing {
	l := pools()
	for i := range l.Pools {
		l.Pools[i].RestrictedByAdvertisements, l.Pools[i].BGPAdvertisements = true,
			[]model.BGPAdvertisement{{AggregationLengthV4: 32, AggregationLengthV6: 128}}
	}
	l.Peers = []model.BGPPeer{{Name: "left", Session: model.BGPSession{Addr: addr("192.0.2.1")}},
		{Name: "right", Session: model.BGPSession{Addr: addr("192.0.2.2")}}}
	for _, edit := range edits {
		edit(l)
	}
	return l
}

func routedSnapshot(l *model.LoadBalancing, a *model.Node, services ...*model.Service) *model.Snapshot {
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetLoadBalancing(l)
		e.SetNode(a)
		e.SetNode(node("b", func(n *model.Node) { n.Labels = map[string]string{"rack": "b"} }))
		for _, s := range services {
			e.SetService(s)
		}
	})
}

func TestWhichNodesAdvertiseAnAddress(t *testing.T) {
	const a, b = "a>left,right ", "b>left,right "
	rack := model.Selectors{{{Key: "rack"}}}
	web := func() *model.Service { return balancer("web", vip, "a", "b") }
	for _, tt := range []struct {
		name    string
		config  func(*model.LoadBalancing)
		node    func(*model.Node) // edits node a
		service *model.Service
		want    string
	}{
		{name: "all with policy Cluster", service: balancer("web", vip, "b"), want: a + b},
		{name: "those with an endpoint with policy Local", service: local(balancer("web", vip, "b")),
			want: b + "a: " + announce.NoLocalEndpoint.String()},
		{name: "terminating endpoints drain the node", service: local(terminating(web(), 0)), want: "a>left,right! " + b},
		{name: "but not with policy Cluster", service: terminating(web(), 0, 1), want: a + b},
		{name: "a node that is leaving drains", node: leaving, want: "a>left,right! " + b},
		{name: "none without an endpoint", service: balancer("web", vip), want: announce.NoEndpoint.String()},
		{name: "also one that is not Ready", node: func(n *model.Node) { n.Ready = false }, want: a + b},
		{name: "not one without a network", node: func(n *model.Node) { n.NetworkUnavailable = true },
			want: b + "a: " + announce.NetworkUnavailable.String()},
		{name: "not one that is excluded", node: func(n *model.Node) { n.ExcludedFromLoadBalancers = true },
			want: b + "a: " + announce.ExcludedByLabel.String()},
		{name: "those that the advertisement selects", config: func(l *model.LoadBalancing) {
			l.Pools[0].BGPAdvertisements[0].Nodes = rack
		},
			want: b + "a: " + announce.NotSelectedForBGP.String()},
		{name: "to the peers that select them", config: func(l *model.LoadBalancing) { l.Peers[0].Nodes = rack },
			want: "a>right " + b},
		{name: "to the peers that the advertisement names", config: func(l *model.LoadBalancing) {
			l.Pools[0].BGPAdvertisements[0].Peers, l.Peers[0].Nodes = []string{"left"}, rack
		}, want: "b>left a: " + announce.NoBGPPeer.String()},
		{name: "to the peers that carry the family", service: balancer("web", addr("2001:db8::1"), "a"),
			config: func(l *model.LoadBalancing) { l.Peers[1].Session.DualStack = true }, want: "a>right b>right "},
		{name: "none for a Service that is not selected",
			config: func(l *model.LoadBalancing) {
				l.Pools[0].BGPAdvertisements[0].Services = rack
			}, want: announce.NoAdvertisement.String()},
		{name: "none outside the pools", service: balancer("web", addr("203.0.113.1"), "a"), want: announce.NoPool.String()},
		{name: "none outside the pools while one has an error", service: balancer("web", addr("203.0.113.1"), "a"),
			config: func(l *model.LoadBalancing) { l.Problem = "a mistake" }, want: "and on the LAN"},
		{name: "beside layer 2", want: a + b + "and on the LAN",
			config: func(l *model.LoadBalancing) { l.Pools[0].L2Advertisements = []model.L2Advertisement{{}} }},
		{name: "none beside MetalLB", config: func(l *model.LoadBalancing) { l.OtherLoadBalancer = "MetalLB" },
			want: announce.OtherLoadBalancerActive.String()},
		{name: "but those that were taken over, and only by BGP", config: func(l *model.LoadBalancing) {
			l.OtherLoadBalancer, l.TakenOverNodes, l.Pools[0].L2Advertisements = "MetalLB", []string{"b"},
				[]model.L2Advertisement{{}}
		}, want: b + "a: " + announce.OtherLoadBalancerActive.String()},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l, n := routed(), node("a")
			if tt.config != nil {
				tt.config(l)
			}
			if tt.node != nil {
				tt.node(n)
			}
			if tt.service == nil {
				tt.service = web()
			}
			planned := announce.New(routedSnapshot(l, n, tt.service)).Lookup(tt.service.LoadBalancerAddrs[0])
			entries, leftOut := planned.BGPAdvertisers()
			got := ""
			for _, e := range entries {
				got += e.Node + ">" + strings.Join(e.Peers, ",") + map[bool]string{true: "!"}[e.Draining] + " "
			}
			for _, o := range leftOut {
				got += o.Node + ": " + o.Reason.String()
			}
			if planned.Reason != 0 {
				got += planned.Reason.String()
			}
			if planned.Node != "" {
				got += "and on the LAN"
			}
			if got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestAnAggregateStaysInsideItsRange(t *testing.T) {
	for _, tt := range []struct {
		addr   string
		length int
		want   string
	}{
		{"192.0.2.200", 32, "192.0.2.200/32"}, {"192.0.2.203", 30, "192.0.2.200/30"}, {"192.0.2.203", 24, "192.0.2.200/29"},
		{"192.0.2.230", 0, "192.0.2.224/28"}, {"192.0.2.250", 24, "192.0.2.250/32"},
	} {
		if got := pools().Pools[0].AggregatePrefix(addr(tt.addr), tt.length); got.String() != tt.want {
			t.Errorf("%s with length %d in .200-.250 is %s, want %s", tt.addr, tt.length, got, tt.want)
		}
	}
}

func TestOnlyChangesThatConcernANodeMakeItLookAtRoutes(t *testing.T) {
	var services []*model.Service
	for i := range 20 {
		services = append(services, balancer(fmt.Sprint("s", i), addr(fmt.Sprint("192.0.2.", 200+i)), "a"))
	}
	both := routed(func(l *model.LoadBalancing) { l.Pools[0].L2Advertisements = []model.L2Advertisement{{}} })
	first := routedSnapshot(both, node("a"), services...)
	for name, tt := range map[string]struct {
		edit func(*model.Editor)
		want int
	}{
		"one Service":      {func(e *model.Editor) { e.SetService(balancer("s0", vip, "b")) }, 1},
		"a Service less":   {func(e *model.Editor) { e.DeleteService(services[0].Name) }, 1},
		"another node":     {func(e *model.Editor) { e.SetNode(node("b", leaving)) }, 0},
		"its readiness":    {func(e *model.Editor) { e.SetNode(node("a", func(n *model.Node) { n.Ready = false })) }, 0},
		"it is leaving":    {func(e *model.Editor) { e.SetNode(node("a", leaving)) }, 20},
		"it is gone":       {func(e *model.Editor) { e.DeleteNode("a") }, 20},
		"the peers differ": {func(e *model.Editor) { e.SetLoadBalancing(pools()) }, 20},
	} {
		before, got := announce.New(first), 0
		before.Next(first.Edit(tt.edit)).DiffRoutes(before, "a", func(netip.Addr, *announce.Announcement) { got++ })
		if got != tt.want {
			t.Errorf("%s: %d addresses are looked at, want %d", name, got, tt.want)
		}
	}
}
