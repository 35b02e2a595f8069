//go:build linux

package compare

import (
	"flag"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

var (
	policyCounts = flag.String("policies", "10,1000,10000", "numbers of NetworkPolicies, and of pods, in TestPolicies")
	policyWait   = flag.Duration("policy-wait", 45*time.Second, "how long TestPolicies waits for one change")
)

const (
	localPods  = 100
	collection = 12 * time.Second // until minato has returned its garbage
	gatedPort  = 8082             // the server opens it for pods with the label gate=open
)

func engines() []peer {
	return []peer{
		{name: "minato", args: func(kubeconfig, _ string) []string {
			return []string{program("enforcer"), kubeconfig, podRange}
		}},
		{name: "kube-router", args: func(kubeconfig, _ string) []string {
			return []string{"env", "NODE_NAME=" + nodeName, program("policies"), kubeconfig, serviceRange}
		}},
	}
}

// policyPod returns a pod of the i-th workload. The first is the server, and the second the client.
func policyPod(i int, gate string) *corev1.Pod {
	addr, node, host := serverAddr, nodeName, nodeAddr
	for range i {
		addr = addr.Next()
	}
	if i >= localPods {
		node, host = "node2", "192.0.2.2"
	}
	return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("pod", i),
		Labels: map[string]string{"app": fmt.Sprint(i), "gate": gate}}, Spec: corev1.PodSpec{NodeName: node},
		Status: corev1.PodStatus{Phase: corev1.PodRunning, HostIP: host, PodIP: addr.String(),
			PodIPs: []corev1.PodIP{{IP: addr.String()}}}}
}

// policyAPI has n workloads. The first ones have a policy, which admits the next one and lets it reach the one before.
func policyAPI(n, policies int) *fakeapi.Server {
	api := fakeapi.New()
	api.Set(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "default"}},
		&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: nodeName}, Spec: corev1.NodeSpec{PodCIDR: podRange},
			Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeAddr}}}})
	with := func(label, value string) []networkingv1.NetworkPolicyPeer {
		return []networkingv1.NetworkPolicyPeer{
			{PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{label: value}}}}
	}
	port := func(p corev1.Protocol, number int) []networkingv1.NetworkPolicyPort {
		return []networkingv1.NetworkPolicyPort{{Protocol: &p, Port: new(intstr.FromInt(number))}}
	}
	for i := range n {
		spec := networkingv1.NetworkPolicySpec{PodSelector: *with("app", fmt.Sprint(i))[0].PodSelector,
			PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress},
			Egress:      []networkingv1.NetworkPolicyEgressRule{{To: with("app", fmt.Sprint(max(i-1, 0)))}},
			Ingress: []networkingv1.NetworkPolicyIngressRule{
				{From: with("app", fmt.Sprint(i+1)), Ports: port(corev1.ProtocolTCP, connectionPort)}}}
		if i == 0 {
			spec.Ingress = append(spec.Ingress, networkingv1.NetworkPolicyIngressRule{From: with("gate", "open"),
				Ports: port(corev1.ProtocolUDP, gatedPort)})
		}
		if api.Set(policyPod(i, "shut")); i < policies {
			api.Set(&networkingv1.NetworkPolicy{Spec: spec,
				ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("policy", i)}})
		}
	}
	return api
}

// newPodWorld has links like those of `minato up`.
func newPodWorld(t *testing.T) *world {
	w := newWorldWithLinks(t, "pod000000")
	w.track(t)
	return w
}

// track makes the node track connections, as every node does for its Services.
func (w *world) track(t *testing.T) {
	netnstest.Run(t, w.node, "nft", "add table ip base; add chain ip base out { type nat hook postrouting priority 100; };"+
		"add rule ip base out ip daddr 192.0.2.1 masquerade")
}

// gate sends datagrams of new connections until one arrives, or until none has for a while. It returns the time of the
// arrival, and false if the limit has passed.
func (w *world) gate(t *testing.T, open bool) (time.Time, bool) {
	to := netip.AddrPortFrom(serverAddr, gatedPort).String()
	server, err := w.server.ListenPacket(t.Context(), "udp", to)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	for began := time.Now(); time.Since(began) < *policyWait; {
		c, err := w.client.DialContext(t.Context(), "udp", to)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = c.Write([]byte("?")) // the server notices
		c.Close()
		pause := max(time.Since(began)/50, 50*time.Microsecond)
		if !open {
			pause = 20 * time.Millisecond
		}
		_ = server.SetReadDeadline(time.Now().Add(pause))
		if _, _, err := server.ReadFrom(make([]byte, 1)); (err == nil) == open {
			return time.Now(), true
		} else if err == nil {
			time.Sleep(pause)
		}
	}
	return time.Time{}, false
}

// awaitRest is awaitIdle for a program that starts many others.
func (r *running) awaitRest() {
	for began, before := time.Now(), time.Duration(-1); time.Since(began) < *policyWait && before != r.cpu(); {
		before = r.cpu()
		time.Sleep(100 * time.Millisecond)
	}
}

func TestPolicies(t *testing.T) {
	needPrograms(t)
	fmt.Print("| policies | | first sync | MB | of them for policies | a pod's change p50 | its CPU | a new connection | " +
		"to one without policies (quartiles) |\n|---|---|---|---|---|---|---|---|---|\n")
	for text := range strings.SplitSeq(*policyCounts, ",") {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range engines() {
			if p.wanted() {
				t.Run(text+"/"+p.name, func(t *testing.T) { fmt.Printf("| %d | %s | %s |\n", n, p.name, policyRow(t, p, n)) })
			}
		}
	}
}

func policyRow(t *testing.T, p peer, n int) string {
	w, plain, api := newPodWorld(t), newPodWorld(t), policyAPI(n, n)
	few := plain.start(t, p, policyAPI(n, 2))
	plain.gate(t, false)
	time.Sleep(collection)
	base := few.rss() + few.kernelMemory()
	few.stop()
	plain.track(t)
	r := w.start(t, p, api)
	synced, ok := w.gate(t, false)
	if r.exited() {
		t.Fatal(r.output())
	} else if !ok {
		return fmt.Sprintf("none within %v | | | | | |", *policyWait)
	}
	time.Sleep(collection)
	r.awaitRest()
	memory, cpu := r.rss()+r.kernelMemory(), r.cpu()
	var times []time.Duration
	for began := time.Now(); len(times) < 100 && (len(times) < 3 || time.Since(began) < 10*time.Second); {
		changed := time.Now()
		api.Set(policyPod(1, "open"))
		arrived, opened := w.gate(t, true)
		api.Set(policyPod(1, "shut"))
		if _, shut := w.gate(t, false); !opened || !shut {
			t.Fatalf("a change has not arrived:\n%s", r.output())
		}
		times = append(times, arrived.Sub(changed))
		r.awaitRest()
	}
	cpu = (r.cpu() - cpu) / time.Duration(2*len(times))
	var costs, ratios []float64
	for range 101 {
		var both []time.Duration
		for _, each := range []*world{plain, w} {
			each.onPath(t, func(c *path) error {
				d, err := c.connections(netip.AddrPortFrom(serverAddr, connectionPort), 300)
				both = append(both, d)
				return err
			})
		}
		costs, ratios = append(costs, float64(both[1])/1000), append(ratios, float64(both[1])/float64(both[0]))
	}
	return fmt.Sprintf("%v | %.0f | %.0f | %v | %v | %.1f µs | %.2f (%.2f to %.2f)",
		synced.Sub(r.started).Round(10*time.Millisecond), memory, memory-base,
		median(times).Round(10*time.Microsecond),
		cpu.Round(100*time.Microsecond), median(costs), median(ratios), at(ratios, 0.25), at(ratios, 0.75))
}
