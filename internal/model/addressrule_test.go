package model

import (
	"math/rand/v2"
	"net/netip"
	"testing"
)

func TestListsAdmitTheSameAsTheRulesTheyAreMadeOf(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	addr := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}) }
	for range 500 {
		rules := make([]AddressRule, 1+random.IntN(6))
		for i := range rules {
			if rules[i].Allow = random.IntN(2) == 0; random.IntN(6) > 0 {
				rules[i].Range = netip.PrefixFrom(addr(random.IntN(16)), 28+random.IntN(5)).Masked()
			}
		}
		access := (*AccessControl)(nil).WithAddressRules(rules)
		for n := range 17 {
			if got := access == nil || access.Admits(addr(n)); got == DeniesAddress(rules, addr(n)) {
				t.Fatalf("%v: %s is admitted: %t", rules, addr(n), got)
			}
		}

		listed := &AccessControl{Allow: []netip.Prefix{netip.PrefixFrom(addr(4*random.IntN(4)), 30)}}
		both := listed.WithAddressRules(rules)
		for n := range 17 {
			if got := both.Admits(addr(n)); got != (listed.Admits(addr(n)) && !DeniesAddress(rules, addr(n))) {
				t.Fatalf("%v after the allowlist %v: %s is admitted: %t", rules, listed.Allow, addr(n), got)
			}
		}
	}
}
