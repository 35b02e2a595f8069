//go:build linux

package kernel_test

import (
	"net/netip"
	"testing"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
)

func TestNodePortAtAllAddressesTakesOnlyPacketsToTheMachine(t *testing.T) {
	k := nfnltest.New()
	a, err := kernel.Open(kernel.Config{Kernel: k, NodePortsOnAllAddrs: true})
	if err != nil {
		t.Fatal(err)
	}
	n := node1()
	n.KubeProxy = &model.KubeProxySettings{}
	apply(t, a, snapshot(web("web", 1, "10.244.1.5")).ForNode(n))
	const foreign = 0x10001 // bits of other programs
	for _, c := range []struct {
		to    string
		local bool
		want  string
	}{{"192.0.2.1", true, "dnat"}, {"192.0.2.1", false, "accept"}, {"127.0.0.1", true, "accept"},
		{"0.0.0.0", true, "accept"}} {
		p := nfnltest.Packet{Src: netip.MustParseAddrPort("192.0.2.7:40000"), Protocol: uint8(model.TCP), Mark: foreign,
			Dst: netip.MustParseAddrPort(c.to + ":30001"), DstIsLocal: c.local}
		r := k.Run(nfnl.IPv4, kernel.DefaultTable, "prerouting", p)
		if r.Action != c.want {
			t.Errorf("%s, local %t: %s, want %s", c.to, c.local, r.Action, c.want)
		}
		if r.Action == "dnat" {
			p.OriginalDst, p.Dst, p.Mark = p.Dst, r.To, r.Mark
			if r = k.Run(nfnl.IPv4, kernel.DefaultTable, "postrouting", p); r.Action != "snat" {
				t.Errorf("%s is not masqueraded", c.to)
			}
		}
		if r.Mark != foreign {
			t.Errorf("%s leaves with the mark %#x", c.to, r.Mark)
		}
	}
}
