//go:build linux

package nfnl_test

import (
	"errors"
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
)

func TestAFlowIsFoundByItsReplyAndDeleted(t *testing.T) {
	ns := netnstest.NewNamespace(t, "flows")
	netnstest.Run(t, ns, "ip", "link", "set", "lo", "up")
	netnstest.Run(t, ns, "nft", "add table inet t; add chain inet t c { type nat hook output priority -100; }; "+
		"add rule inet t c udp dport 443 redirect to :8443")
	c, err := nfnl.Open(ns)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, addr := range []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.IPv6Loopback()} {
		asked, target := netip.AddrPortFrom(addr, 443), netip.AddrPortFrom(addr, 8443)
		client, err := ns.DialContext(t.Context(), "udp", asked.String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		if _, err := client.Write([]byte("x")); err != nil {
			t.Fatal(err)
		}
		from := client.LocalAddr().(*net.UDPAddr).AddrPort()
		flow, err := c.FlowOfReply(unix.IPPROTO_UDP, target, from)
		if err != nil || flow.Src != from || flow.Dst != asked || flow.ReplySrc != target {
			t.Fatalf("the flow from %s to %s is %+v, %v", from, asked, flow, err)
		}
		if err := c.DeleteFlow(flow); err != nil {
			t.Fatal(err)
		}
		if _, err := c.FlowOfReply(unix.IPPROTO_UDP, target, from); !errors.Is(err, unix.ENOENT) {
			t.Errorf("after its deletion, the look-up of the flow gives %v", err)
		}
	}
}
