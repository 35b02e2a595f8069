package report

import (
	"fmt"
	"net/netip"
	"testing"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

func TestTheLeaderReportsTheNodesThatAdvertise(t *testing.T) {
	addr := netip.MustParseAddr("192.0.2.1")
	peers := []model.BGPPeer{{Name: "tor", Session: model.BGPSession{Addr: netip.MustParseAddr("10.0.0.254")}}}
	const noPeer = "n0: the node has no BGPPeer for this address and its IP family"
	for name, tt := range map[string]struct {
		nodes int
		peers []model.BGPPeer
		onLAN []model.L2Advertisement
		own   []Address
		want  string
	}{
		"only BGP":   {nodes: 1, peers: peers, want: `"" true "", only true, 1+0 nodes ""`},
		"many nodes": {nodes: 9, peers: peers, want: `"" true "", only true, 6+3 nodes ""`},
		"no peer":    {nodes: 1, want: fmt.Sprintf(`"" false %q, only true, 0+0 nodes %[1]q`, noPeer)},
		"both ways": {nodes: 1, peers: peers, onLAN: []model.L2Advertisement{{}},
			want: `"n0" false "", only false, 1+0 nodes ""`},
		"both ways, by the leader": {nodes: 1, peers: peers, onLAN: []model.L2Advertisement{{}},
			own:  []Address{{Address: addr, Node: "n0", Announced: true}},
			want: `"n0" true "", only false, 1+0 nodes ""`},
	} {
		s := model.EmptySnapshot().Edit(func(e *model.Editor) {
			for i := range tt.nodes {
				e.SetNode(&model.Node{Name: fmt.Sprint("n", i), Ready: true, Addrs: []netip.Addr{addr.Next()}})
			}
			e.SetService(served(addr))
			e.SetLoadBalancing(&model.LoadBalancing{Peers: tt.peers, Pools: []model.Pool{{RestrictedByAdvertisements: true,
				Ranges: []model.AddrRange{{First: addr, Last: addr}}, L2Advertisements: tt.onLAN,
				BGPAdvertisements: []model.BGPAdvertisement{{AggregationLengthV4: 32}}}}})
		})
		rows := MergePlannedAddresses(tt.own, announce.New(s))
		if len(rows) != 1 || rows[0].BGP == nil {
			t.Fatalf("%s: %+v", name, rows)
		}
		a := rows[0]
		if got := fmt.Sprintf("%q %t %q, only %t, %d+%d nodes %q", a.Node, a.Announced, a.Reason, a.BGP.BGPOnly,
			len(a.BGP.Advertisers), a.BGP.OmittedAdvertisers, a.BGP.Reason); got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestAFullPoolIsAnOutageOnlyForServicesThatItWouldServe(t *testing.T) {
	addr := netip.MustParseAddr("192.0.2.1")
	for name, tt := range map[string]struct {
		pool      model.Pool
		asks      string
		clusterIP string
		outage    bool
	}{
		"any pool":                {model.Pool{AutoAssign: true}, "", "10.96.0.2", true},
		"this pool":               {model.Pool{}, "small", "10.96.0.2", true},
		"a pool on request":       {model.Pool{}, "", "10.96.0.2", false},
		"another pool":            {model.Pool{AutoAssign: true}, "other", "10.96.0.2", false},
		"another family":          {model.Pool{AutoAssign: true}, "", "fd00:96::2", false},
		"a pool of its namespace": {model.Pool{AutoAssign: true, Namespaces: []string{"shop"}}, "", "10.96.0.2", true},
		"a pool of other tenants": {model.Pool{AutoAssign: true, Namespaces: []string{"blog"}}, "", "10.96.0.2", false},
		"nobody waits":            {model.Pool{AutoAssign: true}, "", "", false},
	} {
		s := model.EmptySnapshot().Edit(func(e *model.Editor) {
			tt.pool.Name, tt.pool.Ranges = "small", []model.AddrRange{{First: addr, Last: addr}}
			e.SetLoadBalancing(&model.LoadBalancing{Pools: []model.Pool{tt.pool}})
			e.SetService(served(addr))
			if tt.clusterIP != "" {
				second := &model.Service{Name: model.ServiceName{Namespace: "shop", Name: "second"},
					Type: model.TypeLoadBalancer, ClusterIPs: []netip.Addr{netip.MustParseAddr(tt.clusterIP)}}
				second.LoadBalancer.Pool = tt.asks
				e.SetService(second)
			}
		})
		var o Overview
		a := CountAllocation(s, announce.New(s))
		if o.AddAddressOutages(nil, a); len(a.Pools) != 1 || a.Pools[0].Used != 1 ||
			(o.Component(ComponentLoadBalancer) != nil) != tt.outage {
			t.Errorf("%s: pools %+v, jobs %+v; want an outage: %t", name, a.Pools, o.Components, tt.outage)
		}
	}
}

func TestAnAddressIsNotMissedWhileAnotherLoadBalancerRuns(t *testing.T) {
	addr := netip.MustParseAddr("192.0.2.1")
	for _, other := range []string{"", "MetalLB"} {
		s := model.EmptySnapshot().Edit(func(e *model.Editor) {
			e.SetNode(&model.Node{Name: "n0", Ready: true, Addrs: []netip.Addr{addr.Next()}})
			e.SetService(served(addr))
			e.SetLoadBalancing(&model.LoadBalancing{OtherLoadBalancer: other, TakenOverNodes: []string{"n0"},
				Pools: []model.Pool{{
					RestrictedByAdvertisements: true, Ranges: []model.AddrRange{{First: addr, Last: addr}},
					BGPAdvertisements: []model.BGPAdvertisement{{}}}}})
		})
		if rows := PlannedAddresses(announce.New(s)); len(rows) != 1 || rows[0].IsUnreachable() != (other == "") {
			t.Errorf("beside %q: %+v", other, rows)
		}
	}
}

// served returns a Service with a load balancer address and an endpoint.
func served(addr netip.Addr) *model.Service {
	return &model.Service{Name: model.ServiceName{Name: "web"}, Type: model.TypeLoadBalancer,
		LoadBalancerAddrs: []netip.Addr{addr},
		Frontends:         []model.Frontend{{Addr: netip.AddrPortFrom(addr, 80), Kind: model.LoadBalancer}},
		Slices: []*model.BackendSlice{{Backends: []model.Backend{
			{Addr: netip.MustParseAddrPort("10.244.0.2:80"), Ready: true, Serving: true}}}}}
}
