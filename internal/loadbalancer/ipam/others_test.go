package ipam_test

import (
	"net/netip"
	"testing"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

func TestWhichStatusIsLeftToItsAuthor(t *testing.T) {
	lan := pool("lan", "192.0.2.200", "192.0.2.210")
	elsewhere, ofClass, waiting := pools(lan), pools(lan), pools()
	elsewhere.HasPoolsInOtherNamespaces, ofClass.Class, waiting.NoPoolAdvice = true, "example.com/lan", "create a pool"
	const inside, outside = "192.0.2.200", "198.51.100.1"
	for name, c := range map[string]struct {
		pools      *model.LoadBalancing
		author     model.StatusAuthor
		has, class string
		changed    bool
	}{
		"MetalLB":                  {pools(lan), model.AuthorMetalLB, outside, "", true},
		"MetalLB, pools elsewhere": {elsewhere, model.AuthorMetalLB, outside, "", false},
		"MetalLB, no pools":        {waiting, model.AuthorMetalLB, outside, "", false},
		"minato, no pools":         {waiting, model.AuthorMinato, outside, "", true},
		"a cloud, in the pool":     {pools(lan), model.AuthorCloud, inside, "", false},
		"unknown, in the pool":     {pools(lan), model.AuthorUnknown, inside, "", true},
		"unknown":                  {pools(lan), model.AuthorUnknown, outside, "", false},
		"unknown, minato's class":  {pools(lan), model.AuthorUnknown, outside, model.LoadBalancerClass, true},
		"with the chosen class":    {ofClass, model.AuthorMetalLB, outside, ofClass.Class, true},
		"without the chosen class": {ofClass, model.AuthorMetalLB, outside, "", false},
	} {
		web := balancer("web", has(c.has), asks("192.0.2.205"), class(c.class))
		web.LoadBalancer.StatusAuthor = c.author
		all := ipam.Allocate(snapshot(c.pools, web), nil).Decisions
		if changed := len(all) > 0 && all[0].Changed(); changed != c.changed {
			t.Errorf("%s: %+v", name, all)
		}
	}
}

func TestAPoolOnNoLinkIsReportedIfTheNodeMayAnnounceIt(t *testing.T) {
	otherNodes := model.Selectors{{{Key: "rack"}}}
	for name, c := range map[string]struct {
		network  string
		nodes    model.Selectors
		warnings int
	}{
		"on a link":        {"192.0.2.0/24", nil, 0},
		"on no link":       {"198.51.100.0/24", nil, 1},
		"partly on a link": {"192.0.2.200/29", nil, 1},
		"for other nodes":  {"198.51.100.0/24", otherNodes, 0},
	} {
		l := pools(pool("lan", "192.0.2.200", "192.0.2.210"))
		l.Pools[0].RestrictedByAdvertisements, l.Pools[0].L2Advertisements = true, []model.L2Advertisement{{Nodes: c.nodes}}
		l.AllocatorNetworks = &model.NodeNetworks{Node: "node1", Networks: []netip.Prefix{netip.MustParsePrefix(c.network)}}
		if got := ipam.Allocate(snapshot(l), nil).Warnings; len(got) != c.warnings {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
