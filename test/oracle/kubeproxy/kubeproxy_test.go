//go:build linux

package kubeproxy

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
	"minato/test/oracle/kubeproxy/upstream"
)

// kubeProxyExceptions are what real packets meet by kube-proxy otherwise than by its tests, which interpret rules.
var kubeProxyExceptions = []exception{
	{test: "TestTracePacket", reason: "it tests upstream's own interpreter of rules, with rules and no Services"},
	{mode: "iptables", test: "TestHealthCheckNodePort", flow: "firewall accepts HealthCheckNodePort", ours: leftAlone,
		reason: "a packet that is accepted goes where it would have gone"},
}

// The control: the same packets, with kube-proxy itself on the node.
func TestPacketsGoWhereKubeProxySendsThemByKubeProxyItself(t *testing.T) {
	testenv.SkipIfShort(t) // it starts kube-proxy once for each of upstream's tests
	bin, err := testenv.BuildShared("k8s.io/kubernetes/cmd/kube-proxy")
	if err != nil {
		t.Fatal(err)
	}
	w := newWorld(t)
	each(t, append(unsendable, kubeProxyExceptions...), func(t *testing.T, b upstream.Block) func(upstream.Flow) outcome {
		w.furnish(t, b)
		netnstest.Run(t, w.node, "nft", "flush", "ruleset")
		w.startKubeProxy(t, bin, b)
		w.forget()
		return w.sent
	})
}

// startKubeProxy runs kube-proxy on the node for one test, with an API that has the objects of the block.
func (w *world) startKubeProxy(t *testing.T, bin string, b upstream.Block) {
	api := fakeapi.New()
	api.Set(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: b.Node},
		Spec: corev1.NodeSpec{PodCIDR: podCIDRs[0].String(), PodCIDRs: []string{podCIDRs[0].String(), podCIDRs[1].String()}},
		Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{
			{Type: corev1.NodeInternalIP, Address: nodeAddr(false)}, {Type: corev1.NodeInternalIP, Address: nodeAddr(true)}}}})
	api.Set(&networkingv1.ServiceCIDR{ObjectMeta: metav1.ObjectMeta{Name: "kubernetes"},
		Spec: networkingv1.ServiceCIDRSpec{CIDRs: []string{serviceCIDRs[0].String(), serviceCIDRs[1].String()}}})
	for _, s := range b.Services {
		api.Set(s.DeepCopy())
	}
	for _, s := range b.Slices {
		api.Set(s.DeepCopy())
	}

	kubeconfig := fakeapi.Serve(t, w.node, "127.0.0.1:0", api).Kubeconfig
	config := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(config, []byte(kubeProxyConfig(b, kubeconfig)), 0o600); err != nil {
		t.Fatal(err)
	}

	netnstest.StartProcess(t, w.node, exec.Command(bin, "--config", config))
	w.waitSynced(t, b)
}

func kubeProxyConfig(b upstream.Block, kubeconfig string) string {
	var pods, nodePorts []string
	if b.KnowsPods {
		pods = []string{podCIDRs[0].String(), podCIDRs[1].String()}
	}
	if !b.NodePortsEverywhere {
		for _, a := range addrs(b.NodePortAddrs...) {
			nodePorts = append(nodePorts, netip.PrefixFrom(a, a.BitLen()).String())
		}
	}
	return fmt.Sprintf(`apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: %s
hostnameOverride: %s
clientConnection: {kubeconfig: %s}
clusterCIDR: %q
nodePortAddresses: [%s]
iptables: {masqueradeAll: %t, localhostNodePorts: %t}
nftables: {masqueradeAll: %t}
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
`, b.Suite, b.Node, kubeconfig, strings.Join(pods, ","), quoted(nodePorts), b.MasqueradeAll, !strings.Contains(b.Test,
		"localhost-nodeports_disabled"), b.MasqueradeAll)
}

func quoted(in []string) string {
	var out []string
	for _, s := range in {
		out = append(out, fmt.Sprintf("%q", s))
	}
	return strings.Join(out, ", ")
}

// waitSynced waits until the proxy says that it has programmed the family of the block.
func (w *world) waitSynced(t *testing.T, b upstream.Block) {
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return w.node.DialContext(ctx, network, addr)
		}}}
	family := "IPv4"
	if b.IPv6 {
		family = "IPv6"
	}
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		resp, err := client.Get("http://127.0.0.1:10249/metrics")
		if err != nil {
			continue
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		for line := range strings.Lines(string(body)) {
			if v, ok := strings.CutPrefix(line, `kubeproxy_sync_proxy_rules_last_timestamp_seconds{ip_family="`+family+
				`"} `); ok && strings.TrimSpace(v) != "0" {
				return
			}
		}
	}
	t.Fatal("the proxy does not come up")
}
