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
			{Set: FrontendMap, Key: key, PoolID: 7, Class: Class{SlotCount: 3, AffinitySeconds: 10800, HasSourceRanges: true},
				PoolLabel: "default/dns dns/udp Cluster"},
			{Set: PoolSlotMap, PoolID: 7, Slot: 2, EndpointID: 9},
			{Set: EndpointAddrMap, EndpointID: 9, EndpointAddr: netip.AddrPortFrom(a, 8080)},
			{Set: SourceRangeSet, PoolID: 7, Prefix: netip.PrefixFrom(a, 24).Masked()},
			{Set: MasqueradeSet, Key: key},
			{Set: HairpinSet, Key: nftables.Key{Addr: a}},
			{Set: ClusterIPSet, Key: nftables.Key{Addr: a}},
			{Set: PassthroughIPSet, Key: nftables.Key{Addr: a}},
			{Set: PoolCounterSet, PoolID: 7, Verdict: model.Drop},
			FallbackCounter,
		} {
			enc, dec := Encoder{Family: f}, Encoder{Family: f}
			if got, ok := dec.Decode(e.Set, enc.Encode(e)); !ok || got != e {
				t.Errorf("%s: got %v, %t", e, got, ok)
			}
		}
	}
}
