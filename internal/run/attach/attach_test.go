package attach

import (
	"net/netip"
	"testing"

	"minato/internal/cluster/nodes"
	"minato/internal/model"
)

func TestNoHostPortTakesWhatTheClusterItselfUses(t *testing.T) {
	a := Attacher{APIAddr: netip.MustParseAddrPort("172.30.0.1:6443"),
		ServiceRanges: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12")}}
	onHost := a
	onHost.HostIsNode = true
	for _, c := range []struct {
		name     string
		attacher Attacher
		protocol model.Protocol
		hostIP   string
		port     uint16
		refused  bool
	}{
		{"an ordinary port", a, model.TCP, "", 8080, false},
		{"the kubelet's", a, model.TCP, "", 10250, true},
		{"the kubelet's number over UDP", a, model.UDP, "", 10250, false},
		{"that of heartbeats", a, model.UDP, "", 10262, true},
		{"that of heartbeats, at one address", a, model.UDP, "172.30.0.11", 10262, true},
		{"the API's number at a node that is not the API's", a, model.TCP, "", 6443, false},
		{"the API's address and port", a, model.TCP, "172.30.0.1", 6443, true},
		{"the API's port on its own host", onHost, model.TCP, "", 6443, true},
		{"the API's port at the loopback of its own host", onHost, model.TCP, "127.0.0.1", 6443, true},
		{"the DNS address", a, model.UDP, "10.96.0.10", 53, true},
	} {
		m := nodes.PortMapping{Protocol: uint8(c.protocol), HostPort: c.port}
		if c.hostIP != "" {
			m.HostAddr = netip.MustParseAddr(c.hostIP)
		}
		if owner := c.attacher.reservedPortOwner(m); (owner != "") != c.refused {
			t.Errorf("%s belongs to %q, want refused=%t", c.name, owner, c.refused)
		}
	}
}
