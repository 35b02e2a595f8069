//go:build linux

package kernel_test

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
	"minato/test/kit/testenv"
)

// genShared generates a Service whose port has up to three shares, or none.
func genShared(t *rapid.T) *model.Service {
	s := web("front", 1, "10.244.1.2")
	s.Frontends, s.Shares = s.Frontends[:1], map[string][]model.ServiceShare{}
	s.SessionAffinity = rapid.SampledFrom([]time.Duration{0, 24 * time.Hour}).Draw(t, "affinity")
	for range rapid.IntRange(0, 3).Draw(t, "shares") {
		s.Shares["http"] = append(s.Shares["http"], model.ServiceShare{PortName: "http",
			Share:  model.Share{Weight: rapid.IntRange(0, 5).Draw(t, "weight")},
			Target: web("target", 2, rapid.SliceOfN(rapid.SampledFrom(genPods), 0, 4).Draw(t, "endpoints")...)})
	}
	return s
}

func TestAnySequenceOfSharesRestartsAndFaultsReachesThePlan(t *testing.T) {
	testenv.SkipIfShort(t)
	to := key(model.Outside, "10.96.0.1:80", model.TCP)
	rapid.Check(t, func(t *rapid.T) {
		k := nfnltest.New()
		a, s := open(t, k), snapshot()
		for range rapid.IntRange(1, 4).Draw(t, "changes") {
			svc := genShared(t)
			s, k.NextFault = edited(s, svc), faults(t)
			if _, err := a.Program(context.Background(), s); err == nil && rapid.Bool().Draw(t, "restart") {
				k.NextFault = nil
				a = open(t, k)
			}
			k.NextFault = nil
			apply(t, a, s)
			got, _, found, err := a.LookupInKernel(to, netip.Addr{})
			f, pool, _ := nftables.PlanService(svc, theNode, false).Frontend(to)
			held := nftables.ObservedFrontend{Found: found, Verdict: got.Verdict, Affinity: got.Affinity,
				Endpoints:  got.Endpoints,
				Masquerade: got.Masquerade, Unserved: got.NoBackendFraction}
			if d := held.Diff(f, pool); err != nil || len(d) > 0 {
				t.Fatalf("the kernel %v (%v)", d, err)
			}
			if d, err := a.Diff(context.Background()); err != nil || len(d) > 0 {
				t.Fatalf("differences: %v %v", d, err)
			}
			have := []int{size(t, k, nfnl.IPv4, rules.PoolSlotMap), size(t, k, nfnl.IPv4, rules.EndpointAddrMap)}
			if want := []int{pool.Class.SlotCount, len(pool.Endpoints)}; !slices.Equal(have, want) {
				t.Fatalf("slots and endpoints: %v, want %v", have, want)
			}
		}
	})
}
