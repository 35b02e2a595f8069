//go:build linux

package services

import (
	"fmt"
	"net/netip"
	"testing"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

// world is a node with pods, and a machine outside that has another node's pods as well.
type world struct {
	settings *model.KubeProxySettings // nil, unless minato-agent runs the node

	t             *testing.T
	node, outside netns.NS
	pods          map[string]netns.NS
	api           *fakeapi.Server
	endpoint      *fakeapi.Endpoint
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, node: netnstest.NewNamespace(t, "node"), outside: netnstest.NewNamespace(t, "outside"),
		pods: map[string]netns.NS{}, api: fakeapi.New()}
	netnstest.AddVethPair(t, w.node, "eth0", nodeAddr+"/24", w.outside, "eth0", outsideAddr+"/24")
	netnstest.Shell(t, w.node, "sysctl -qw net.ipv4.ip_forward=1", "ip route add default via "+outsideAddr)
	netnstest.Shell(t, w.outside, "ip route add default via "+nodeAddr, "ip route add 172.30.0.200/29 via "+nodeAddr)
	for _, a := range there {
		netnstest.Shell(t, w.outside, "ip address add "+a+"/32 dev lo")
		w.serve(w.outside, a)
	}
	for i, a := range here {
		w.pods[a] = netnstest.AddPod(t, w.node, fmt.Sprint("pod", i), a, nodeAddr)
		w.serve(w.pods[a], a)
	}
	w.endpoint = fakeapi.Serve(t, w.node, "127.0.0.1:0", w.api)
	return w
}

func (w *world) serve(ns netns.NS, addr string) {
	netnstest.ServeTCP(w.t, ns, addr, addr+":8080")
	netnstest.ServeUDP(w.t, ns, addr, addr+":8080")
}

var serviceCIDRs = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12")}
var podCIDRs = []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}

func (w *world) config(ns netns.NS) kernel.Config {
	return kernel.Config{Netns: ns, ServiceCIDRs: serviceCIDRs, NodePortsOnAllAddrs: w.settings != nil}
}

// look reads what the kernel of a namespace has, as a process does that starts.
func (w *world) look(ns netns.NS) *kernel.Applier {
	w.t.Helper()
	a, err := kernel.Open(w.config(ns))
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { a.Close() })
	return a
}
