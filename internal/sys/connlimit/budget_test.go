package connlimit

import (
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
)

func TestNobodyUsesUpABudget(t *testing.T) {
	client := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)}) }
	for name, c := range map[string]struct {
		greedy func(n int) ClaimOwner
		other  ClaimOwner
		want   int // of 192, of which 24 are for anybody
	}{
		"a client": {func(int) ClaimOwner {
			return ClaimOwner{client(1), "a", "x"}
		}, ClaimOwner{client(2), "a", "x"}, 24 + 168/2},
		"a host": {func(n int) ClaimOwner {
			return ClaimOwner{client(n), "a", "x"}
		}, ClaimOwner{client(1), "a", "y"}, 24 + 168*3/4},
		"a namespace": {func(n int) ClaimOwner {
			return ClaimOwner{Namespace: "a", Host: fmt.Sprint(n)}
		}, ClaimOwner{}, 24 + 168*7/8},
	} {
		log := slog.New(slog.DiscardHandler)
		for resource, b := range []*Budget{NewWithCapacity(1024, 1<<40, log).Budget,
			NewWithCapacity(1<<20, 48<<20, log).Budget} {
			free, claims := b.free, []Claim{}
			for n := range 1000 {
				if claim, ok := b.Acquire(c.greedy(n), 0); ok {
					claims = append(claims, claim)
				}
			}
			if got := b.IsMostlyHeldBy(c.greedy(30).Client); got != (name == "a client") {
				t.Errorf("%s: one client holds most of %s: %t", name, resourceNames[resource], got)
			}
			other, ok := b.Acquire(c.other, 0)
			if refused := int(b.refusalCounts[resource].Load()); len(claims) != c.want || !ok || refused != 1000-c.want {
				t.Errorf("%s gets %d claims of %s, want %d; %d refused; another one gets a claim: %t", name, len(claims),
					resourceNames[resource], c.want, refused, ok)
			}
			for _, claim := range append(claims, other) {
				claim.Release()
				claim.Release()
			}
			if b.free != free || b.lockFreeClaimsLeft.Load() != 24 || len(b.usageByHolder) > 0 {
				t.Errorf("%s: %v and %d are free, and %v is held", name, b.free, b.lockFreeClaimsLeft.Load(), b.usageByHolder)
			}
		}
	}
}

func TestAClientWithItsShareGetsNoQuickClaim(t *testing.T) {
	b, greedy := NewWithCapacity(1024, 48<<20, slog.New(slog.DiscardHandler)).Budget,
		ClaimOwner{Client: netip.MustParseAddr("192.0.2.1")}
	b.AcquireMemory(greedy, 12<<20)
	if _, ok := b.Acquire(greedy, 0); ok {
		t.Error("it has got one")
	}
}

func TestOnlyTheNamespaceThatHoldsMuchLosesItsOptionalWork(t *testing.T) {
	b := NewWithCapacity(1024, 48<<20, slog.New(slog.DiscardHandler)).Budget
	if b.AcquireMemory(ClaimOwner{Namespace: "b"}, 12<<20); b.IsOverFairShare("a") || !b.IsOverFairShare("b") {
		t.Errorf("a: %t, b: %t", b.IsOverFairShare("a"), b.IsOverFairShare("b"))
	}
}
