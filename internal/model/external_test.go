package model

import (
	"net/netip"
	"strings"
	"testing"
)

func TestMayReach(t *testing.T) {
	for addrs, want := range map[string]bool{
		"192.0.2.1 10.96.0.1 192.168.1.9 2001:db8::1 fd00::1 ::ffff:192.0.2.1 64:ff9b::192.0.2.1 2002:c000:201::1": true,

		"127.0.0.1 127.255.0.3 ::1 ::ffff:127.0.0.1 ::ffff:7f00:1 ::127.0.0.1 64:ff9b::127.0.0.1 2002:7f00:1::": false,
		"169.254.0.9 ::ffff:169.254.0.9 64:ff9b::a9fe:9 ::ffff:0:a9fe:9 fe80::1 fe80::1%eth0 2001:db8::1%lo":    false,
		"0.0.0.0 0.0.0.1 :: ::ffff:0.0.0.0 224.0.0.1 239.1.1.1 ff02::1 255.255.255.255 fd00:ec2::1":             false,
	} {
		for a := range strings.FieldsSeq(addrs) {
			if got := IsAllowedUpstreamAddr(netip.MustParseAddr(a)); got != want {
				t.Errorf("%s: %t", a, got)
			}
		}
	}
}
