//go:build linux

package bgp

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// A peer that takes changes at random times ends up with the table that a new session would get.
func TestChangesAddUpToTheWholeTable(t *testing.T) {
	advertisements := []*model.BGPAdvertisement{{AggregationLengthV4: 32},
		{AggregationLengthV4: 30, Communities: []uint32{1}},
		{AggregationLengthV4: 30, Communities: []uint32{2}, LocalPref: 7}}
	for seed := range uint64(50) {
		random, followed := rand.New(rand.NewPCG(seed, 0)), newPeerTable()
		all, peer := newRouteSet(followed.adjustRoute), map[netip.Prefix]attrsHandle{}
		followed.takeChanges(true)
		for range 200 {
			addr, draining := netip.AddrFrom4([4]byte{192, 0, 2, byte(random.IntN(8))}), random.IntN(4) == 0
			var next []announce.Route
			for _, ad := range advertisements {
				if random.IntN(3) == 0 {
					next = append(next,
						announce.Route{Prefix: netip.PrefixFrom(addr, ad.AggregationLengthV4).Masked(), Advertisement: ad,
							Draining: draining})
				}
			}
			all.setPlanned(addr, next, func(announce.Route) bool { return random.IntN(2) == 0 })
			if random.IntN(10) == 0 {
				all.expireDraining(time.Now().Add(drainPeriod))
			}
			if followed.commitChanges(true); random.IntN(3) > 0 {
				continue
			}
			changes, _ := followed.takeChanges(false)
			maps.Copy(peer, changes)
			maps.DeleteFunc(peer, func(_ netip.Prefix, a attrsHandle) bool { return a == attrsHandle{} })
			fresh := newPeerTable()
			for r := range all.allRoutes() {
				fresh.adjustRoute(r, 1)
			}
			fresh.commitChanges(true)
			if want, _ := fresh.takeChanges(true); !maps.Equal(peer, want) {
				t.Fatalf("seed %d: the peer has %v, want %v", seed, peer, want)
			}
		}
	}
}
