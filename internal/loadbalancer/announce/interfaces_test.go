package announce_test

import (
	"net/netip"
	"slices"
	"testing"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// attached gives an agent one interface in a subnet.
func attached(name, subnet string) func(*model.Peer) {
	return func(p *model.Peer) {
		p.ComparesInterfaces = true
		p.Interfaces = &model.LANInterfaces{{Name: name, Networks: []netip.Prefix{netip.MustParsePrefix(subnet)}}}
	}
}

func TestANodeWithAnInterfaceForTheAddressAnnouncesIt(t *testing.T) {
	names := []string{"a", "b", "c"}
	s := snapshot(pools(), nodes(names...), balancer("web", vip, names...))
	byHash := announce.New(s).Lookup(vip).Node
	other := names[(slices.Index(names, byHash)+1)%len(names)]

	listing := pools()
	listing.Pools[0].RestrictedByAdvertisements = true
	listing.Pools[0].L2Advertisements = []model.L2Advertisement{{Interfaces: []string{"vlan7"}}}
	withList := snapshot(listing, nodes(names...), balancer("web", vip, names...))

	elsewhere, inSubnet := attached("eth0", "10.0.0.0/24"), attached("eth0", "192.0.2.0/24")
	ofRelease07 := func(p *model.Peer) { p.ComparesInterfaces, p.Interfaces = false, nil }
	dead := func(p *model.Peer) { p.State, p.Interfaces = model.PeerDead, nil }

	for _, c := range []struct {
		name     string
		snapshot *model.Snapshot
		want     string
	}{
		{"all nodes are in the subnet", heard(s, inSubnet), byHash},
		{"one node is in the subnet", heard(s, elsewhere, only(other, inSubnet)), other},
		{"the pool is routed", heard(s, elsewhere), byHash},
		{"the only node in the subnet is dead", heard(s, elsewhere, only(other, dead)), byHash},
		{"an agent elects by hash alone", heard(s, elsewhere, only(other, inSubnet), only(byHash, ofRelease07)), byHash},
		{"one node has the listed interface", heard(withList, inSubnet, only(other, attached("vlan7", "10.0.0.0/24"))), other},
	} {
		t.Run(c.name, func(t *testing.T) {
			previous := announce.New(heard(c.snapshot, elsewhere, only(other, inSubnet)))
			for _, plan := range []*announce.Plan{announce.New(c.snapshot), previous.Next(c.snapshot)} {
				a := plan.Lookup(vip)
				if a.Node != c.want {
					t.Errorf("%s announces, want %s", a.Node, c.want)
				}
				if got := slices.Contains(reasons(a), byHash+": "+announce.NoInterface.String()); got != (c.want == other) {
					t.Errorf("the reasons are %q", reasons(a))
				}
			}
		})
	}
}
