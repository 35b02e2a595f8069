package announce_test

import (
	"fmt"
	"net/netip"
	"testing"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

func TestExcludedNodesAnnounceAFrontOnlyWhileNoOtherNodeCan(t *testing.T) {
	at := netip.MustParseAddr("192.0.2.80")
	l := &model.LoadBalancing{Peers: []model.BGPPeer{{Name: "top", Session: model.BGPSession{Addr: at.Next()}}},
		Pools: []model.Pool{{Ranges: []model.AddrRange{{First: at, Last: at}},
			BGPAdvertisements: []model.BGPAdvertisement{{AggregationLengthV4: 32}}}}}
	node := func(name string, excluded bool) *model.Node {
		return &model.Node{Name: name, Ready: true, ExcludedFromLoadBalancers: excluded, Addrs: []netip.Addr{at.Prev()}}
	}
	front := func(lastResort bool, hosts ...string) *model.Service {
		slice := new(model.BackendSlice)
		for i, name := range hosts {
			slice.Backends = append(slice.Backends, model.Backend{NodeName: name, Ready: true, Serving: true,
				Protocol: model.TCP, Addr: netip.MustParseAddrPort(fmt.Sprintf("10.244.%d.1:80", i))})
		}
		return &model.Service{Type: model.TypeLoadBalancer, Proxied: true, ExternalTrafficPolicy: model.Local,
			LoadBalancerAddrs: []netip.Addr{at}, LoadBalancer: model.AddressRequest{AllowExcludedNodes: lastResort},
			Slices:    []*model.BackendSlice{slice},
			Frontends: []model.Frontend{{Kind: model.LoadBalancer, Addr: netip.AddrPortFrom(at, 80), Protocol: model.TCP}}}
	}
	s := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetLoadBalancing(l)
		for _, n := range []*model.Node{node("control", true), node("worker", false), node("idle", false)} {
			e.SetNode(n)
		}
	})
	plan, advertised := announce.New(s), false
	for _, step := range []struct {
		name   string
		change func(*model.Editor)
		want   bool
	}{
		{"a pod on each node", func(e *model.Editor) { e.SetService(front(true, "control", "worker")) }, false},
		{"the worker is drained", func(e *model.Editor) { e.SetService(front(true, "control", "control")) }, true},
		{"another Service", func(e *model.Editor) { e.SetService(front(false, "control")) }, false},
		{"the worker is excluded too", func(e *model.Editor) {
			e.SetService(front(true, "control", "worker"))
			e.SetNode(node("worker", true))
		}, true},
		{"the worker is included again", func(e *model.Editor) { e.SetNode(node("worker", false)) }, false},
	} {
		s = s.Edit(step.change)
		next := plan.Next(s)
		next.DiffRoutes(plan, "control", func(_ netip.Addr, a *announce.Announcement) {
			advertised = len(a.Routes("control")) > 0
		})
		plan = next
		onLAN := plan.Lookup(at).Node == "control" || step.want && plan.Lookup(at).Node == "worker"
		if onLAN != step.want || advertised != step.want {
			t.Errorf("%s: %q announces it, and control advertises it: %t", step.name, plan.Lookup(at).Node, advertised)
		}
	}
}
