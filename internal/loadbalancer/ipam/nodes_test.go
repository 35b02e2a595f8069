package ipam_test

import (
	"net/netip"
	"testing"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

func TestOnlyNodesThatMoveIntoOrOutOfAPoolMatter(t *testing.T) {
	pool := model.RangeFromPrefix(netip.MustParsePrefix("192.0.2.0/28"))
	l := &model.LoadBalancing{Pools: []model.Pool{{Ranges: []model.AddrRange{pool}}}}
	at := func(a string) *model.Node { return &model.Node{Addrs: []netip.Addr{netip.MustParseAddr(a)}} }
	for name, c := range map[string]struct {
		old, new *model.Node
		matters  bool
	}{
		"new, elsewhere":     {nil, at("192.0.2.16"), false},
		"new, in the pool":   {nil, at("192.0.2.15"), true},
		"moved out":          {at("192.0.2.1"), at("2001:db8::1"), true},
		"stays in the pool":  {at("192.0.2.1"), at("192.0.2.1"), false},
		"deleted, with pods": {&model.Node{PodCIDRs: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}, nil, true},
	} {
		if got := ipam.NodeChangesAffectPlan(l, []model.NodeChange{{Old: c.old, New: c.new}}); got != c.matters {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

// Its labels decide which pools it would announce, and so which ones get a warning.
func TestTheNodeWhoseLinksAreKnownAlwaysMatters(t *testing.T) {
	l := &model.LoadBalancing{AllocatorNetworks: &model.NodeNetworks{Node: "leader"}}
	for name, want := range map[string]bool{"leader": true, "other": false} {
		if got := ipam.NodeChangesAffectPlan(l, []model.NodeChange{{Name: name, New: &model.Node{Name: name}}}); got != want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
