//go:build linux

package dataplane_test

import (
	"errors"
	"net/netip"
	"syscall"
	"testing"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/test/kit/netnstest"
)

// configure gives the node the settings of minato-agent, or with nil those of `minato up`.
func (w *world) configure(s *model.KubeProxySettings) {
	w.t.Helper()
	if (s == nil) != (w.self.KubeProxy == nil) {
		dp, err := kernel.Open(kernel.Config{Netns: w.node, NodePortsOnAllAddrs: s != nil})
		if err != nil {
			w.t.Fatal(err)
		}
		w.t.Cleanup(func() { dp.Close() })
		w.dp = dp
	}
	self := *w.self
	self.KubeProxy, w.self = s, &self
	w.apply()
}

func TestNodePortsAtAllAddresses(t *testing.T) {
	const floating, external = "172.30.0.77", "203.0.113.5"
	w := newWorld(t)
	w.serve(2, 3, 4)
	w.configure(&model.KubeProxySettings{})
	netnstest.Shell(w.t, w.node, "ip route add local "+floating+" dev lo") // as the guest agents of clouds do
	other := w.service("other", 2, func(s *model.Service) {
		s.Frontends = append(s.Frontends, model.Frontend{Addr: netip.MustParseAddrPort(external + ":30001"),
			Protocol: model.UDP, Kind: model.ExternalIP, PortName: model.UDP.String()})
	}, "10.244.1.4")
	w.apply(w.service("web", 1, nil, "10.244.1.2"), other)
	c, samePort := w.client(t, w.outside, floating+":30001"), w.client(t, w.outside, external+":30001")
	c.expect("10.244.1.2")
	samePort.expect("10.244.1.4")

	w.apply(w.service("web", 1, nil, "10.244.1.3"))
	c.expect("10.244.1.3")
	samePort.expect("10.244.1.4")

	refused := func(when, at string) {
		t.Helper()
		if a, err := netnstest.Echo(w.pod(4), "tcp", at); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s, %s: %v %v, want connection refused", when, at, a, err)
		}
	}
	refused("at another machine", outsideAddr+":30001")
	w.configure(&model.KubeProxySettings{NodePortAddresses: model.NodePortAddresses{Primary: true}})
	netnstest.MustEcho(t, w.outside, "tcp", nodeAddr+":30001")
	refused("with primary", floating+":30001")
	w.self = &model.Node{Name: w.self.Name, KubeProxy: w.self.KubeProxy}
	w.apply()
	for _, at := range []string{nodeAddr, floating} { // kube-proxy has no range then
		netnstest.MustEcho(t, w.outside, "tcp", at+":30001")
	}

	netnstest.Shell(w.t, w.node, "nft list ruleset")
	if d := w.differences(); len(d) > 0 {
		t.Error(d)
	}
}

func TestAgentThatKnowsNothingOfPodsKeepsTheirAddresses(t *testing.T) {
	w := newWorld(t)
	w.serve(2)
	netnstest.ServeTCP(t, w.outside, farPod, farPod+":8080")
	local := w.service("local", 2, func(s *model.Service) { s.ExternalTrafficPolicy = model.Local }, farPod)
	w.configure(&model.KubeProxySettings{})
	w.apply(w.service("web", 1, nil, "10.244.1.2"), local)
	if a := netnstest.MustEcho(t, w.outside, "tcp", "10.96.0.1:80"); a.Peer.String() != outsideAddr {
		t.Errorf("a client that may be a pod is seen as %s", a.Peer)
	}
	if a := netnstest.MustEcho(t, w.pod(2), "tcp", nodeAddr+":30002"); a.Peer.String() != "10.244.1.2" {
		t.Errorf("a pod of the Node's range is seen as %s", a.Peer)
	}

	// The agent also runs on the nodes of `minato up`, whose pod links have names like this one.
	netnstest.Shell(w.t, w.node, "ip link set pod2 down", "ip link set pod2 name pod0123456789ab up",
		"ip route replace 10.244.1.2 dev pod0123456789ab")
	w.configure(&model.KubeProxySettings{DetectLocal: model.LocalByBridge, BridgeInterface: "pod0123456789ab"})
	if a := netnstest.MustEcho(t, w.outside, "tcp", "10.96.0.1:80"); a.Peer.String() != nodeAddr {
		t.Errorf("a client from outside is seen as %s", a.Peer)
	}
	netnstest.Shell(w.t, w.node, "nft list ruleset")
}
