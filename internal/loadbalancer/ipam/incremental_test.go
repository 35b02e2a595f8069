package ipam_test

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// anyService is like anyBalancer, but may also have both families, an externalIP or another class.
func anyService(t *rapid.T, name string) *model.Service {
	s := anyBalancer(t, name)
	switch rapid.IntRange(0, 7).Draw(t, "kind") {
	case 0, 1:
		s.ClusterIPs = append(s.ClusterIPs, addr("fd00::1"))
	case 2:
		external := netip.AddrFrom4([4]byte{192, 0, 2, byte(rapid.IntRange(8, 14).Draw(t, "external"))})
		s.Frontends = []model.Frontend{{Kind: model.ExternalIP, Addr: netip.AddrPortFrom(external, 80)}}
	case 3:
		s.LoadBalancer.Class = "another"
	case 4:
		s.LoadBalancer.PreferLastAddress = true
	}
	return s
}

func TestAFollowerDecidesAsIfItStartedAnew(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := anyPools(t)
		l.Pools = append(l.Pools, pool("six", "2001:db8::1", "2001:db8::2"))
		s, follower, decided := snapshot(l), new(ipam.IncrementalAllocator), map[model.ServiceName]ipam.Decision{}
		for range 60 {
			name := balancer(fmt.Sprint("s", rapid.IntRange(0, 9).Draw(t, "service"))).Name
			given, edited := ipam.RecentAssignments{}, ipam.ServiceSet{}
			s = s.Edit(func(e *model.Editor) {
				switch rapid.IntRange(0, 5).Draw(t, "change") {
				case 0:
					e.DeleteService(name)
				case 1, 2:
					next := anyService(t, name.Name)
					if old := s.Service(name); old != nil && rapid.Bool().Draw(t, "edited") {
						next.LoadBalancerAddrs, edited[name] = old.LoadBalancerAddrs, true
					}
					e.SetService(next)
				case 3:
					given[name] = decided[name].Addrs
				default:
					for name, d := range decided {
						next := *s.Service(name)
						next.LoadBalancerAddrs = d.Addrs
						e.SetService(&next)
					}
				}
			})
			got, want := follower.Next(s, given, edited, nil), new(ipam.IncrementalAllocator).Next(s, given, edited, nil)
			maps.DeleteFunc(decided, func(n model.ServiceName, d ipam.Decision) bool {
				return !l.Serves(s.Service(n)) || d.Changed() || d.Problem.Text != "" // these must be repeated
			})
			for _, d := range got.Decisions {
				decided[d.Service] = d
			}
			for _, d := range want.Decisions {
				if !reflect.DeepEqual(decided[d.Service], d) {
					t.Fatalf("got  %+v\nwant %+v", decided[d.Service], d)
				}
			}
			maps.DeleteFunc(got.AssignedCounts, func(_ ipam.PoolFamily, n int) bool { return n == 0 })
			if !maps.Equal(got.AssignedCounts, want.AssignedCounts) {
				t.Fatalf("assigned are %v, want %v", got.AssignedCounts, want.AssignedCounts)
			}
		}
	})
}

func TestAFollowerLooksOnlyAtWhatHasChanged(t *testing.T) {
	l := pools(pool("all", "10.0.0.0", "10.0.255.255"))
	var all []*model.Service
	for i := range 100 { // they would also take an IPv6 address, which no pool has
		all = append(all, balancer(fmt.Sprint("s", i), func(s *model.Service) { s.ClusterIPs = addrs("10.96.0.1", "fd00::1") }))
	}
	s, follower := snapshot(l, written(ipam.Allocate(snapshot(l, all...), nil), all)...), new(ipam.IncrementalAllocator)
	follower.Next(s, nil, nil, nil)
	s = s.Edit(func(e *model.Editor) { e.SetService(balancer("new")) })
	if got := follower.Next(s, nil, nil, nil).Decisions; len(got) != 1 || got[0].Addrs[0] != addr("10.0.0.100") {
		t.Errorf("the decisions are %+v", got)
	}
}
