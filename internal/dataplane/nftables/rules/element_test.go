//go:build linux

package rules

import (
	"net/netip"
	"testing"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
)

func TestElementsSurviveEncoding(t *testing.T) {
	v4, v6 := netip.MustParseAddr("10.96.0.1"), netip.MustParseAddr("fd00:96::1")
	for f, a := range map[*Family]netip.Addr{IPv4: v4, IPv6: v6} {
		key := nftables.Key{Scope: model.Inside, Addr: a, Protocol: model.UDP, Port: 53}
		for _, e := range []Element{
			{Set: SetService, Key: key, Pool: 7, Class: Class{Slots: 3, AffinitySeconds: 10800, HasSourceRanges: true},
				Label: "default/dns dns/udp Cluster"},
			{Set: SetSlot, Pool: 7, Slot: 2, Endpoint: 9},
			{Set: SetEndpoint, Endpoint: 9, Target: netip.AddrPortFrom(a, 8080)},
			{Set: SetSourceRanges, Pool: 7, Prefix: netip.PrefixFrom(a, 24).Masked()},
			{Set: SetMasquerade, Key: key},
			{Set: SetHairpin, Key: nftables.Key{Addr: a}},
			{Set: SetVIP, Key: nftables.Key{Addr: a}},
			{Set: SetPassthrough, Key: nftables.Key{Addr: a}},
			{Set: SetCount, Pool: 7, Verdict: model.Drop},
			FallbackCounter,
		} {
			enc, dec := Encoder{Family: f}, Encoder{Family: f}
			if got, ok := dec.Decode(e.Set, enc.Encode(e)); !ok || got != e {
				t.Errorf("%s: got %v, %t", e, got, ok)
			}
		}
	}
}
