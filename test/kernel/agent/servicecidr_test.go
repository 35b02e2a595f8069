//go:build linux

package agent_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// awaitRanges waits until the data path guards exactly these ranges.
func (w *world) awaitRanges(want ...string) {
	w.t.Helper()
	testenv.RequireBinary(w.t, "nft")
	poll.OK(w.t, func() error {
		sets, err := netnstest.TryRun(w.node, "sh", "-ec", "nft list set ip minato range; nft list set ip6 minato range")
		if got := regexp.MustCompile(`[0-9a-f.:]+/\d+`).FindAllString(sets, -1); err != nil || !slices.Equal(got, want) {
			return fmt.Errorf("the ranges are %v, want %v: %v", got, want, err)
		}
		return nil
	})
}

func cidr(name string, ranges ...string) *networkingv1.ServiceCIDR {
	return &networkingv1.ServiceCIDR{ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: networkingv1.ServiceCIDRSpec{CIDRs: ranges}}
}

func TestARangeIsGuardedUnlessItHoldsAPartOfTheCluster(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	awaitEvent := w.recordEvents()
	w.endpoints(one)
	w.api.Set(cidr("kubernetes", "10.96.0.0/16", "fd00:96::/112"), cidr("pods", "10.244.0.0/16"))
	w.run("--node-name=node1", "--components=proxy", "--service-cidr=172.30.0.0/16,192.168.0.0/16")
	w.awaitRanges("10.96.0.0/16", "192.168.0.0/16", "fd00:96::/112")
	awaitEvent("172.30.0.0/16 of --service-cidr is refused, because it holds the address 172.30.0.11 of node node1")
	awaitEvent("of ServiceCIDR pods is refused")

	late := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "late"},
		Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "fd00:96::7"}}}}
	w.api.Set(late)
	w.awaitRanges("10.96.0.0/16", "192.168.0.0/16")
	w.api.Set(fakeapi.EndpointSlice("kubernetes", 6443, "192.168.1.1"),
		&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "kubernetes"},
			Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.2", Ports: []corev1.ServicePort{{Port: 443}}}})
	w.awaitRanges("10.96.0.0/16")
	w.api.Delete(late, cidr("kubernetes"))
	w.api.Set(cidr("more", "fd00:96::/108"))
	w.awaitRanges("fd00:96::/108")
	w.eventually(one)
}

func TestAProxyInALargeClusterWatchesOtherNodesOnlyForARangeThatHoldsOne(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.api.Selectors = true
	awaitEvent := w.recordEvents()
	w.endpoints(one)
	node := func(name, address string) *corev1.Node {
		return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name},
			Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: address}}}}
	}
	for i := range 300 {
		w.api.Set(node(fmt.Sprint("worker", i), fmt.Sprintf("172.29.%d.%d", i/256, i%256)))
	}
	w.api.Set(node("z-on-the-last-page", "192.168.0.7"))
	w.run("--node-name=node1", "--components=proxy", "--service-cidr=10.96.0.0/16")
	w.awaitRanges("10.96.0.0/16")

	w.api.Set(node("late", "10.96.0.7")) // which the agent does not see
	w.api.Set(cidr("harmless", "10.98.0.0/16"))
	w.awaitRanges("10.96.0.0/16", "10.98.0.0/16")
	w.eventually(one)
	w.awaitRanges("10.96.0.0/16", "10.98.0.0/16")

	w.api.Set(cidr("wrong", "192.168.0.0/16"))
	awaitEvent("of ServiceCIDR wrong is refused, because it holds the address 192.168.0.7 of node z-on-the-last-page")
	w.awaitRanges("10.98.0.0/16")
}

func TestAnAgentRepairsANodeThatARangeHasCutOff(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.endpoints(one)
	netnstest.Run(t, w.pod, "ip", "address", "add", "192.168.1.1/32", "dev", "eth0")
	w.serveAPI(w.pod, "192.168.1.1:6443")
	// These rules stand for those of an earlier version, which has accepted the range.
	netnstest.Run(t, w.node, "nft", strings.Join([]string{"add table ip minato",
		"add set ip minato range { type ipv4_addr; flags interval; elements = { 10.96.0.0/12, 192.168.0.0/16 }; }",
		"add chain ip minato output { type filter hook output priority 0; }",
		"add rule ip minato output ip daddr @range drop"}, "\n"))
	a := w.run("--node-name=node1", "--components=proxy", "--service-cidr=10.96.0.0/12,192.168.0.0/16")
	a.AwaitLog("refused, because it holds the API server 192.168.1.1")
	w.eventually(one)
	w.awaitRanges("10.96.0.0/12")
}
