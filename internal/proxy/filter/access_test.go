package filter

import (
	"net/netip"
	"testing"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// TestAZoneHidesNoClient: link-local clients have addresses such as fe80::1%eth0.
func TestAZoneHidesNoClient(t *testing.T) {
	x := &exchange{chain: new(Chain), in: &message.Request{Conn: &message.Conn{Peer: netip.MustParseAddr("fe80::1%eth0")}}}
	identifyClient(x)
	for denied, want := range map[string]bool{"fe80::/10": false, "fd00::/8": true} {
		if got := checkClientAddress(x,
			&model.AccessControl{Deny: []netip.Prefix{netip.MustParsePrefix(denied)}}) == nil; got != want {
			t.Errorf("with %s denied, it is let in: %t", denied, got)
		}
	}
}
