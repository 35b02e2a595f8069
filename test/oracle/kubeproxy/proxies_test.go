//go:build linux

package kubeproxy

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	sysctltest "k8s.io/component-helpers/node/util/sysctl/testing"
	"k8s.io/kubernetes/pkg/proxy/apis/config"
	"k8s.io/kubernetes/pkg/proxy/iptables"
	proxyutil "k8s.io/kubernetes/pkg/proxy/util"
	utiliptables "k8s.io/kubernetes/pkg/util/iptables"

	"minato/test/kit/agenttest"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/oracle/kubeproxy/upstream"
)

// unmonitored keeps the proxier from running iptables in a goroutine of its own, which would be outside of the node.
type unmonitored struct{ utiliptables.Interface }

func (unmonitored) Monitor(utiliptables.Chain, []utiliptables.Table, func(), time.Duration, <-chan struct{}) {
}

// detector is what kube-proxy makes of --detect-local-mode, in getLocalDetectors of cmd/kube-proxy.
func (c *cluster) detector(f family) proxyutil.LocalTrafficDetector {
	switch {
	case c.mode == "NodeCIDR":
		return proxyutil.NewDetectLocalByCIDR(f.nodeCIDR)
	case c.mode == "BridgeInterface":
		return proxyutil.NewDetectLocalByBridgeInterface("cni0")
	case c.mode == "InterfaceNamePrefix":
		return proxyutil.NewDetectLocalByInterfaceNamePrefix("cn")
	case c.noClusterCIDR:
		return proxyutil.NewNoOpLocalDetector()
	}
	return proxyutil.NewDetectLocalByCIDR(f.clusterCIDR)
}

// startKubeProxy lets the proxier of kube-proxy's iptables mode program node1 once. All of it runs on this thread.
func (c *cluster) startKubeProxy() {
	ranges := c.nodePorts
	if len(ranges) == 1 && ranges[0] == "primary" {
		ranges = []string{ipv4.lan + "11/32"}
	}
	cfg := &config.KubeProxyConfiguration{NodePortAddresses: ranges}
	cfg.SyncPeriod.Duration, cfg.MinSyncPeriod.Duration, cfg.Linux.MasqueradeAll = time.Hour, time.Second, c.masqueradeAll
	cfg.IPTables.LocalhostNodePorts, cfg.IPTables.MasqueradeBit = new(false), new(int32(14))
	err := c.node1.Do(func() error {
		for _, f := range c.families {
			p, err := iptables.NewProxier(c.t.Context(), cfg, f.name,
				unmonitored{utiliptables.New(utiliptables.Protocol(f.name))},
				sysctltest.NewFake(), c.detector(f), "node1", net.ParseIP(f.lan+"11"), nil, nil, false)
			if err != nil {
				return err
			}
			for _, s := range c.services {
				p.OnServiceAdd(s)
			}
			for _, s := range c.slices {
				p.OnEndpointSliceAdd(s)
			}
			p.OnServiceSynced()
			p.OnEndpointSlicesSynced()
		}
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
}

// removeKubeProxy removes all rules and chains of kube-proxy.
func (c *cluster) removeKubeProxy() {
	for _, f := range c.families {
		program := map[corev1.IPFamily]string{corev1.IPv4Protocol: "iptables", corev1.IPv6Protocol: "ip6tables"}[f.name]
		netnstest.Shell(c.t, c.node1, "rules=$("+program+"-save | grep -v KUBE-)", `echo "$rules" | `+program+"-restore -w")
	}
}

// agentFlags are the flags of kube-proxy for the setting.
func (c *cluster) agentFlags() []string {
	flags := []string{"--detect-local-mode=" + c.mode, "--pod-bridge-interface=cni0", "--pod-interface-name-prefix=cn",
		"--nodeport-addresses=" + strings.Join(c.nodePorts, ","), fmt.Sprint("--masquerade-all=", c.masqueradeAll)}
	for _, f := range c.families {
		flags = append(flags, "--service-cidr="+netip.MustParsePrefix(f.clusterIPs+"0"+f.bits).String())
		if !c.noClusterCIDR {
			flags = append(flags, "--cluster-cidr="+f.clusterCIDR)
		}
	}
	return flags
}

// startAgent runs minato-agent on node1.
func (c *cluster) startAgent() *netnstest.Process {
	t, api := c.t, fakeapi.New()
	api.Set(c.node())
	for _, s := range c.services {
		api.Set(s.DeepCopy())
	}
	for _, s := range c.slices {
		api.Set(s.DeepCopy())
	}
	dir, err := os.MkdirTemp("", "minato-oracle-") // the path of t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	agent := agenttest.Start(t, c.node1, append(c.agentFlags(), "--components=proxy", "--node-name=node1",
		"--state-dir="+dir, "--kubeconfig="+fakeapi.Serve(t, c.node1, "127.0.0.1:0", api).Kubeconfig)...)
	(&world{node: c.node1}).waitSynced(t, upstream.Block{IPv6: c.dualStack})
	return agent
}
