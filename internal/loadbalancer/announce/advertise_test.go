package announce_test

import (
	"slices"
	"testing"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

func in(rack string) func(*model.Node) {
	return func(n *model.Node) { n.Labels = map[string]string{"rack": rack} }
}

func TestL2AdvertisementsSelectNodesInterfacesAndServices(t *testing.T) {
	rack := func(name string) model.Selector { return model.Selector{{Key: "rack", Values: []string{name}}} }
	web := model.Selectors{{{Key: "app", Values: []string{"web"}}}}
	prefer := func(a model.L2Advertisement, weight int, rack model.Selector) model.L2Advertisement {
		a.Preferred = append(slices.Clone(a.Preferred), model.NodePreference{Weight: weight, Nodes: rack})
		return a
	}
	for _, tt := range []struct {
		name       string
		all        []model.L2Advertisement
		node       string // that announces; by hash, it would be node2
		interfaces []string
		why        announce.Reason
		notBy      string
	}{
		{"none", nil, "", nil, announce.NoAdvertisement, ""},
		{"one for everything", []model.L2Advertisement{{}}, "node2", nil, 0, "node1: another node is chosen"},
		{"one for another Service",
			[]model.L2Advertisement{{Services: model.Selectors{{{Key: "app", Values: []string{"db"}}}}}}, "",
			nil, announce.NoAdvertisement, ""},
		{"for some nodes", []model.L2Advertisement{{Services: web, Nodes: model.Selectors{rack("x"), rack("one")}}},
			"node1", nil, 0,
			"node2: no L2Advertisement selects the node"},
		{"for no node", []model.L2Advertisement{{Nodes: model.Selectors{rack("x")}}}, "", nil, 0,
			"node1: no L2Advertisement selects the node"},
		{"for some interfaces",
			[]model.L2Advertisement{{Interfaces: []string{"eth2"}}, {Interfaces: []string{"eth1", "eth2"}},
				{Interfaces: []string{"eth3"}, Nodes: model.Selectors{rack("one")}}}, "node2", []string{"eth1", "eth2"}, 0, ""},
		{"for all interfaces, and for some", []model.L2Advertisement{{Interfaces: []string{"eth2"}}, {}},
			"node2", nil, 0, ""},
		{"with the sum of preferences",
			[]model.L2Advertisement{prefer(prefer(model.L2Advertisement{}, 3, rack("one")), 5, rack("two")),
				prefer(model.L2Advertisement{}, 3, rack("one"))}, "node1", nil, 0, "node2: another node is chosen"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := pools()
			l.Pools[0].RestrictedByAdvertisements, l.Pools[0].L2Advertisements = true, tt.all
			svc := balancer("web", vip, "node1")
			svc.LoadBalancer.Labels = map[string]string{"app": "web"}
			a := announce.New(snapshot(l, []*model.Node{node("node1", in("one")), node("node2", in("two"))}, svc)).Lookup(vip)
			if a.Node != tt.node || !slices.Equal(a.Interfaces, tt.interfaces) || a.Reason != tt.why {
				t.Errorf("announced by %q at %q, because: %s", a.Node, a.Interfaces, a.Reason)
			}
			if tt.notBy != "" && !slices.Contains(reasons(a), tt.notBy) {
				t.Errorf("reasons %q, want %q", reasons(a), tt.notBy)
			}
		})
	}
}
