package ipam_test

import (
	"net/netip"
	"slices"
	"testing"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// A search that tried each address of the pod ranges would never end.
func TestTheSearchSkipsPodRangesInAnIPv6Pool(t *testing.T) {
	for last, want := range map[bool]string{false: "fd00:0:0:1::", true: "fd00:0:0:2:ffff:ffff:ffff:ffff"} {
		s := model.EmptySnapshot().Edit(func(e *model.Editor) {
			e.SetNode(&model.Node{Name: "a", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("fd00::/64")}})
			e.SetNode(&model.Node{Name: "b", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("fd00:0:0:3::/64")}})
			e.SetLoadBalancing(&model.LoadBalancing{Pools: []model.Pool{{Name: "all", AutoAssign: true,
				Ranges: []model.AddrRange{model.RangeFromPrefix(netip.MustParsePrefix("fd00::/62"))}}}})
			e.SetService(&model.Service{Name: model.ServiceName{Namespace: "default", Name: "web"}, Proxied: true,
				Type: model.TypeLoadBalancer, ClusterIPs: []netip.Addr{netip.MustParseAddr("fd96::1")},
				LoadBalancer: model.AddressRequest{PreferLastAddress: last}})
		})
		if d := ipam.Allocate(s, nil).Decisions[0]; !slices.Equal(d.Addrs, []netip.Addr{netip.MustParseAddr(want)}) {
			t.Errorf("got %+v, want %s", d, want)
		}
	}
}
