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
		onLAN []model.Advertisement
		own   []Address
		want  string
	}{
		"only BGP":   {nodes: 1, peers: peers, want: `"" true "", only true, 1+0 nodes ""`},
		"many nodes": {nodes: 9, peers: peers, want: `"" true "", only true, 6+3 nodes ""`},
		"no peer":    {nodes: 1, want: fmt.Sprintf(`"" false %q, only true, 0+0 nodes %[1]q`, noPeer)},
		"both ways": {nodes: 1, peers: peers, onLAN: []model.Advertisement{{}},
			want: `"n0" false "", only false, 1+0 nodes ""`},
		"both ways, by the leader": {nodes: 1, peers: peers, onLAN: []model.Advertisement{{}},
			own:  []Address{{Address: addr, Node: "n0", Announced: true}},
			want: `"n0" true "", only false, 1+0 nodes ""`},
	} {
		s := model.Empty().With(func(e *model.Edit) {
			for i := range tt.nodes {
				e.SetNode(&model.Node{Name: fmt.Sprint("n", i), Ready: true, Addrs: []netip.Addr{addr.Next()}})
			}
			e.SetService(&model.Service{Name: model.ServiceName{Name: "web"}, Type: model.TypeLoadBalancer,
				LoadBalancerAddrs: []netip.Addr{addr},
				Frontends:         []model.Frontend{{Addr: netip.AddrPortFrom(addr, 80), Kind: model.LoadBalancer}},
				Slices: []*model.BackendSlice{{Backends: []model.Backend{
					{Addr: netip.MustParseAddrPort("10.244.0.2:80"), Ready: true, Serving: true}}}}})
			e.SetLoadBalancing(&model.LoadBalancing{Peers: tt.peers, Pools: []model.Pool{{Advertised: true,
				Ranges: []model.AddrRange{{First: addr, Last: addr}}, Advertisements: tt.onLAN,
				BGP: []model.BGPAdvertisement{{Length4: 32}}}}})
		})
		rows := WithPlan(tt.own, announce.New(s))
		if len(rows) != 1 || rows[0].BGP == nil {
			t.Fatalf("%s: %+v", name, rows)
		}
		a := rows[0]
		if got := fmt.Sprintf("%q %t %q, only %t, %d+%d nodes %q", a.Node, a.Announced, a.Reason, a.BGP.Only,
			len(a.BGP.Entries), a.BGP.More, a.BGP.Reason); got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}
