package model_test

import (
	"net/netip"
	"testing"

	"minato/internal/model"
)

func TestAnAddressIsUnpluggedIfAllItsLinksAreDown(t *testing.T) {
	in := func(network string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(network)} }
	links := &model.LANInterfaces{{Name: "eth0", Networks: in("10.0.0.0/24")},
		{Name: "wlan0", Down: true, Networks: in("10.0.0.0/24")},
		{Name: "eth1", Down: true, Networks: in("10.1.0.0/24")}, {Name: "vlan7", Down: true}}
	for _, c := range []struct {
		addr    string
		allowed []string
		want    string
	}{
		{"10.0.0.9", nil, ""},
		{"10.0.0.9", []string{"wlan0"}, "wlan0"},
		{"10.1.0.9", nil, "eth1"},
		{"10.1.0.9", []string{"eth0"}, ""},
		{"10.1.0.9", []string{"eth0", "eth1"}, "eth1"},
		{"10.7.0.9", nil, ""},
		{"10.7.0.9", []string{"vlan7", "absent"}, "vlan7"},
		{"10.7.0.9", []string{"vlan7", "eth0"}, ""},
	} {
		if got := links.DownInterface(netip.MustParseAddr(c.addr), c.allowed); got != c.want {
			t.Errorf("%s on %v: got %q, want %q", c.addr, c.allowed, got, c.want)
		}
	}
}
