//go:build linux

package kernel_test

import (
	"fmt"
	"net/netip"
	"testing"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
)

func TestTheUnservedPartIsExact(t *testing.T) {
	s := web("front", 1)
	s.Shares = map[string][]model.ServiceShare{"http": {{Share: model.Share{Weight: 1}},
		{Share: model.Share{Weight: 3}, PortName: "http", Target: web("target", 2, "10.244.1.2")}}}
	k := nfnltest.New()
	apply(t, open(t, k), snapshot(s))
	to, actions := key(model.Outside, "10.96.0.1:80", model.TCP), map[string]int{}
	for i := range uint32(nftables.NoBackendDenominator) {
		actions[k.Run(nfnl.IPv4, kernel.DefaultTable, "prerouting", nfnltest.Packet{Src: client(to),
			Dst: netip.AddrPortFrom(to.Addr, to.Port), Protocol: uint8(to.Protocol),
			Random: func(of uint32) uint32 { return i % of }}).Action]++
	}
	if got, want := fmt.Sprint(actions), "map[dnat:192 reset:64]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
