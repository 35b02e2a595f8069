package nftables_test

import (
	"math"
	"math/bits"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
)

// share returns a share whose Service has the endpoints 10.ID.0.1 and so on. Without endpoints, it is invalid.
func share(id, weight, endpoints int, p model.Protocol) model.ServiceShare {
	s := model.ServiceShare{Share: model.Share{Weight: weight}}
	if endpoints == 0 {
		return s
	}
	sl := &model.BackendSlice{}
	for i := range endpoints {
		sl.Backends = append(sl.Backends, model.Backend{Protocol: p, Ready: true, NodeName: "node2",
			Addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(id), 0, byte(i + 1)}), 80)})
	}
	s.Target = &model.Service{InternalTrafficPolicy: model.Local, Slices: []*model.BackendSlice{sl}}
	return s
}

func planShares(p model.Protocol, shares ...model.ServiceShare) *nftables.ServicePlan {
	f := frontend(model.ExternalIP, "192.0.2.1:80")
	f.Protocol = p
	return nftables.PlanService(service(func(s *model.Service) {
		s.ExternalTrafficPolicy, s.Shares = model.Local, map[string][]model.ServiceShare{"http": shares}
	}, f), &model.Node{Name: "node1"}, false)
}

func TestSharesHavePolicyClusterAndAreMasqueraded(t *testing.T) {
	here := share(1, 3, 2, model.TCP)
	here.Target.Slices[0].Backends[0].NodeName = "node1"
	var got strings.Builder
	planShares(model.TCP, here, share(2, 1, 1, model.TCP), share(3, 0, 1, model.TCP), share(4, 4, 0, model.TCP)).
		WriteText(&got)
	const to = "128/256 unserved, else random over 256 of pool http 80/tcp ipv4 Cluster, masquerade"
	if diff := cmp.Diff(`service default/web
  pool http 80/tcp ipv4 Cluster: 128/256 unserved, else random over 256
    endpoint 10.1.0.1:80 probability=0.188 on this node
    endpoint 10.1.0.2:80 probability=0.188
    endpoint 10.2.0.1:80 probability=0.125
  frontend outside 192.0.2.1:80/tcp ExternalIP: `+to+`
  frontend inside 192.0.2.1:80/tcp ExternalIP: `+to+"\n", got.String()); diff != "" {
		t.Error(diff)
	}
}

func TestClassesOfShares(t *testing.T) {
	const tcp, udp = model.TCP, model.UDP
	unready := share(2, 1, 1, tcp)
	unready.Target.Slices[0].Backends[0].Ready = false
	for _, c := range []struct {
		plan *nftables.ServicePlan
		want string
	}{
		{planShares(tcp, share(1, 7, 3, tcp)), "random over 3"},
		{planShares(tcp, share(1, 3, 3, tcp), unready), "64/256 unserved, else random over 3"},
		{planShares(tcp, share(1, 1e6, 1, tcp), share(2, 1, 0, tcp)), "1/256 unserved, else random over 1"},
		{planShares(tcp, share(1, 1, 1, tcp), share(2, 1e6, 0, tcp)), "255/256 unserved, else random over 1"},
		{planShares(tcp, share(1, 1, 16, tcp), share(2, 1, 16, tcp)), "random over 256"},
		{planShares(tcp, share(1, 1, 16, tcp), share(2, 1, 17, tcp)), "random over 512"},
		{planShares(tcp, share(1, 0, 1, tcp)), "reject"},
		{planShares(tcp, unready), "reject"},
		{planShares(udp, share(1, 1, 0, udp)), "drop"},
	} {
		if got := c.plan.Pools[0].Class.String(); got != c.want {
			t.Errorf("got %s, want %s", got, c.want)
		}
	}
}

func TestAnyWeightsAreKeptWithinThreePoints(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		shares, total := []model.ServiceShare{share(0, 1, 1, model.TCP)}, 1
		for id := range rapid.IntRange(1, 40).Draw(t, "shares") {
			weight := rapid.IntRange(0, 1e6).Draw(t, "weight")
			s := share(id+1, weight, rapid.IntRange(0, 60).Draw(t, "endpoints"), model.TCP)
			shares, total = append(shares, s), total+s.Weight
		}
		pool := &planShares(model.TCP, shares...).Pools[0]
		got, slots := make([]float64, len(shares)), 0
		for i, e := range pool.Endpoints {
			got[e.Addr().As4()[1]] += pool.Probability(i)
			slots += pool.SlotCount(i)
		}
		if slots != pool.Class.SlotCount || slices.Contains(pool.SlotsPerEndpoint, 0) ||
			pool.SlotsPerEndpoint != nil && bits.OnesCount(uint(slots)) != 1 {
			t.Fatalf("class %s has the slots %v", pool.Class, pool.SlotsPerEndpoint)
		}
		for id, s := range shares {
			want := float64(s.Weight) / float64(total)
			if s.Target != nil && (math.Abs(got[id]-want) > 0.03 || (got[id] > 0) != (want > 0)) {
				t.Fatalf("share %d gets %f, want %f", id, got[id], want)
			}
		}
	})
}

func TestWeightsThatAKernelHoldsAreComparedWithThePlan(t *testing.T) {
	one, two := netip.MustParseAddrPort("10.0.0.1:80"), netip.MustParseAddrPort("10.0.0.2:80")
	pool := &nftables.Pool{Class: nftables.Class{SlotCount: 3, NoBackendFraction: 64},
		Endpoints:        []netip.AddrPort{one, two},
		SlotsPerEndpoint: []int{1, 2}}
	held := nftables.ObservedFrontend{Found: true, Endpoints: []netip.AddrPort{one, two, one}}
	if diff := cmp.Diff([]string{"has backend 10.0.0.1:80 in 2 of 3 slots, planned is 1 of 3",
		"has backend 10.0.0.2:80 in 1 of 3 slots, planned is 2 of 3",
		"leaves 0 of 256 connections unserved, planned is 64"},
		held.Diff(nftables.Frontend{}, pool)); diff != "" {
		t.Error(diff)
	}
}
