package model

import (
	"net/netip"
	"testing"
)

// TestProxiesAdmitByFamily: the other family of a node must be no way around the ranges of a Service.
func TestProxiesAdmitByFamily(t *testing.T) {
	v4, v6 := netip.MustParseAddr("10.96.0.9"), netip.MustParseAddr("fd00::9")
	for _, c := range []struct {
		clusterIPs []netip.Addr
		client     string
		want       bool
	}{
		{[]netip.Addr{v4}, "192.0.2.7", true}, {[]netip.Addr{v4}, "2001:db8::7", false},
		{[]netip.Addr{v4, v6}, "198.51.100.7", false}, {[]netip.Addr{v4, v6}, "2001:db8::7", false},
		{[]netip.Addr{v4}, "203.0.113.1", true}, // a node that has the load balancer address connects from there
	} {
		s := EmptySnapshot().Edit(func(e *Editor) {
			e.SetService(&Service{Name: IngressService, ClusterIPs: c.clusterIPs,
				LoadBalancerAddrs: []netip.Addr{netip.MustParseAddr("203.0.113.1")},
				SourceRanges:      []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}})
		})
		if got := s.ProxyServiceAdmits(IngressService, netip.MustParseAddr(c.client)); got != c.want {
			t.Errorf("ClusterIPs %v, client %s: %t", c.clusterIPs, c.client, got)
		}
	}
}
