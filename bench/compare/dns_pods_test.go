//go:build linux

package compare

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/dns/server"
)

// TestVerifiedPods prints the memory that "pods verified" adds to a DNS pod.
func TestVerifiedPods(t *testing.T) {
	needPrograms(t)
	const pods = 50_000
	api, addr := size{10, 2}.api(), netip.MustParseAddr("10.128.0.0")
	for i := range pods {
		addr = addr.Next()
		api.Set(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: fmt.Sprint("checkout-7d9f8c6b5d-", i),
			Labels: map[string]string{"app": "checkout", "pod-template-hash": "7d9f8c6b5d"}},
			Spec:   corev1.PodSpec{Containers: []corev1.Container{{Name: "app", Args: []string{strings.Repeat("x", 3000)}}}},
			Status: corev1.PodStatus{Phase: corev1.PodRunning, PodIPs: []corev1.PodIP{{IP: addr.String()}}}})
	}
	last := strings.ReplaceAll(addr.String(), ".", "-") + "." + namespace + ".pod.cluster.local"
	for _, name := range []string{"minato", "CoreDNS"} {
		for _, mode := range []string{"insecure", "verified"} {
			t.Run(name+" "+mode, func(t *testing.T) {
				text := func(option string) string { return strings.Replace(corefile(53, option, ""), "insecure", mode, 1) }
				api.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "coredns"},
					Data: map[string]string{"Corefile": text("")}})
				w := newWorld(t)
				r := w.start(t, peer{name: name, args: func(kubeconfig, dir string) []string {
					if name == "CoreDNS" {
						return []string{program("coredns"), "-conf", write(dir, "Corefile", text("kubeconfig "+kubeconfig))}
					}
					return []string{"env", "POD_IPS=" + nodeAddr, program("minato-agent"), "--workload=dns",
						"--kubeconfig", kubeconfig, fmt.Sprint("--dns-watch-pods=", mode == "verified")}
				}}, api)
				r.await(t, "resolve the last pod", func() error {
					addrs, err := server.LookupAddrs(t.Context(), w.node, netip.MustParseAddrPort(nodeAddr+":53"), last)
					if len(addrs) == 0 {
						return fmt.Errorf("no address (%v)", err)
					}
					return nil
				})
				r.rest()
				t.Logf("%.1f MB resident without files; the peak with files is %.1f MB", r.anonymous(), r.statusMB(t, "VmHWM"))
			})
		}
	}
}
