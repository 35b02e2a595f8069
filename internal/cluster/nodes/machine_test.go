//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
)

func TestTheAddressOfTheMachine(t *testing.T) {
	for _, tt := range []struct {
		name string
		// Commands to run first. The machine already has 198.51.100.1 on wan0, with the default route, and no address
		// on lan1.
		setup []string
		ipv6  bool
		keep  string
		want  string // the MachineNetwork, or a part of the error
	}{
		{"on the link of the default route", []string{"ip address add 192.0.2.1/24 dev lan1"}, false, "",
			"{wan0 198.51.100.1/24 [198.51.100.2]}"},
		{
			"by the better of two default routes", []string{
				"ip address add 192.0.2.1/24 dev lan1", "ip route replace default via 198.51.100.2 metric 600",
				"ip route del default via 198.51.100.2 metric 0", "ip route add default via 192.0.2.9 metric 100",
			}, false, "", "{lan1 192.0.2.1/24 [192.0.2.9]}",
		},
		{"the one that was chosen", []string{"ip address add 192.0.2.1/24 dev lan1"}, false, "192.0.2.1",
			"{lan1 192.0.2.1/24 []}"},
		{"another one when the chosen one is gone", nil, false, "192.0.2.1", "{wan0 198.51.100.1/24 [198.51.100.2]}"},
		{
			"the source that the route prefers", []string{
				"ip address add 198.51.100.7/24 dev wan0", "ip route replace default via 198.51.100.2 src 198.51.100.7",
			}, false, "", "{wan0 198.51.100.7/24 [198.51.100.2]}",
		},
		{
			"not that of a tunnel with the default route", []string{
				"ip tuntap add tun1 mode tun",
				"ip address add 10.8.0.2/24 dev tun1", "ip link set tun1 up", "ip route del default via 198.51.100.2",
				"ip route add default dev tun1",
				"ip route add default via 198.51.100.2 metric 100",
			}, false, "", "{wan0 198.51.100.1/24 [198.51.100.2]}",
		},
		{"without a default route, the only one", []string{"ip route del default"}, false, "", "{wan0 198.51.100.1/24 []}"},
		{
			"without a default route, one of several", []string{"ip route del default", "ip address add 192.0.2.1/24 dev lan1"},
			false, "", "several IPv4 addresses (198.51.100.1 on wan0, 192.0.2.1 on lan1); choose one with --node NAME=ADDRESS",
		},
		{"none", []string{"ip address flush dev wan0"}, false, "",
			"has no IPv4 address on an Ethernet or wireless link; connect it to your network first"},
		{"of IPv6, none", nil, true, "", "has no IPv6 address"},
		{
			"of IPv6, one that stays", []string{
				"ip address add 2001:db8::aa/64 dev wan0 preferred_lft 0 valid_lft 1000", "ip address add 2001:db8::1/64 dev wan0",
				"ip route add default via 2001:db8::2",
			}, true, "", "{wan0 2001:db8::1/64 [2001:db8::2]}",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			netnstest.AddVethPair(t, w.Host, "lan1", "", netnstest.NewNamespace(t, "other"), "lan0", "")
			for _, line := range tt.setup {
				netnstest.Run(t, w.Host, strings.Fields(line)...)
			}
			netnstest.WaitForIPv6Addrs(t, w.Host)
			var keep netip.Addr
			if tt.keep != "" {
				keep = netip.MustParseAddr(tt.keep)
			}
			n, err := FindMachineNetwork(w.Host, tt.ipv6, AddrPreference{Addr: keep})
			got := fmt.Sprintf("{%s %s %v}", n.Interface, n.Addr, n.Routers)
			if err != nil {
				got = err.Error()
			}
			if (err != nil) != errors.Is(err, ErrNoNetwork) || !strings.Contains(got, tt.want) {
				t.Errorf("got  %s\nwant %s", got, tt.want)
			}
		})
	}
}

func TestTheNodeStaysWithTheLAN(t *testing.T) {
	const (
		docker = "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0; "
		tap    = "ip tuntap add tap0 mode tap; ip link set tap0 up; ip address add 10.8.0.2/24 dev tap0; "
		card   = "ip address add 192.0.2.1/24 dev lan1; "
		lost   = "ip address flush dev wan0; "
		waits  = "wan0 has no IPv4 address"
	)
	addr := netip.MustParseAddr
	home := AddrPreference{Addr: addr("198.51.100.1"), Interface: "wan0"}
	for _, tt := range []struct {
		name, setup string
		was         AddrPreference
		want        string // the address, or a part of the error
	}{
		{"beside Docker", docker + lost, home, waits},
		{"link down", docker + "ip link set wan0 down", home, waits},
		{"beside a VPN", tap + lost + "ip route add default dev tap0", home, waits},
		{"beside a second card", card + lost + "ip route add default via 192.0.2.9", home, waits},
		{"a fallback address", lost + "ip address add 169.254.7.7/16 dev wan0", home, waits},
		{"a first start before DHCP", docker + lost, AddrPreference{}, "connect it to your network first"},
		{"an older state before DHCP", card + lost, AddrPreference{Addr: home.Addr}, "the link to the LAN has no"},
		{"another subnet", docker + lost + "ip address add 203.0.113.5/24 dev wan0", home, "203.0.113.5/24"},
		{"the same LAN by another card", lost + "ip address add 198.51.100.8/24 dev lan1", home, "198.51.100.8/24"},
		{"the card was replaced", "", AddrPreference{Addr: addr("192.0.2.1"), Interface: "usb0"}, "198.51.100.1/24"},
		{"back from Docker's bridge", docker, AddrPreference{Addr: addr("172.17.0.1")}, "198.51.100.1/24"},
		{"back to the network of --lb-range", card,
			AddrPreference{Addr: addr("192.0.2.1"), LoadBalancerAddrs: []netip.Addr{addr("198.51.100.200")}}, "198.51.100.1/24"},
		{"back to a former address", card, AddrPreference{Addr: addr("192.0.2.1"), Interface: "lan1",
			PreviousAddrs: []netip.Prefix{netip.MustParsePrefix("198.51.100.1/24")}}, "198.51.100.1/24"},
		{"a chosen bridge", docker, AddrPreference{Addr: addr("172.17.0.1"), Pinned: true}, "172.17.0.1/16"},
		{"a chosen address is gone", "", AddrPreference{Addr: addr("192.0.2.1"), Pinned: true}, "does not have the address"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			netnstest.AddVethPair(t, w.Host, "lan1", "", netnstest.NewNamespace(t, "other"), "lan0", "")
			netnstest.Run(t, w.Host, "sh", "-ec", tt.setup)
			n, err := FindMachineNetwork(w.Host, false, tt.was)
			if err == nil && n.Addr.String() != tt.want || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %s, %v; want %s", n.Addr, err, tt.want)
			}
		})
	}
}
