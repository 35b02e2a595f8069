//go:build linux

package kubelet

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/kubelet/network/dns"
)

func TestPodsGetNameServersThatTheyCanReach(t *testing.T) {
	const stub, missing = "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n", "missing"
	asNode := v1.PodSpec{DNSPolicy: v1.DNSDefault}
	hostNetwork := v1.PodSpec{DNSPolicy: v1.DNSClusterFirst, HostNetwork: true}
	for _, tt := range []struct {
		name, host, resolved string
		pod                  v1.PodSpec
		nodeIsHost           bool
		want                 string
	}{
		{"a router", "nameserver 192.0.2.1\n", missing, asNode, false, "192.0.2.1"},
		{"systemd-resolved", stub, "nameserver 192.0.2.1\nnameserver fe80::1%2\n", asNode, true, "192.0.2.1"},
		{"systemd-resolved without servers", stub, "# No DNS servers known.\n", asNode, false, "10.96.0.10"},
		{"Pi-hole", "nameserver 127.0.0.1\nnameserver ::1\nnameserver 192.0.2.9\n", "nameserver 192.0.2.1\n", asNode,
			false, "10.96.0.10 192.0.2.9"},
		{"only another IP family", "nameserver 2001:db8::1\n", missing, asNode, false, "10.96.0.10"},
		{"an empty file", "", missing, asNode, false, "10.96.0.10"},
		{"no file", missing, missing, asNode, false, "10.96.0.10"},
		{"no file, ClusterFirst", missing, missing, v1.PodSpec{DNSPolicy: v1.DNSClusterFirst}, false, "10.96.0.10"},
		{"BOM, tab and CRLF", "\ufeffnameserver\t192.0.2.1\r\n", missing, asNode, false, "192.0.2.1"},
		{"hostNetwork on a virtual node", stub, missing, hostNetwork, false, "10.96.0.10"},
		{"hostNetwork on the host", stub, missing, hostNetwork, true, "127.0.0.53"},
		{"the pod's own loopback stays", stub, missing, v1.PodSpec{DNSPolicy: v1.DNSDefault,
			DNSConfig: &v1.PodDNSConfig{Nameservers: []string{"127.0.0.1"}}}, false, "10.96.0.10 127.0.0.1"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			write := func(content string) string {
				file := filepath.Join(t.TempDir(), "resolv.conf")
				if content != missing {
					if err := os.WriteFile(file, []byte(content), 0o644); err != nil {
						t.Fatal(err)
					}
				}
				return file
			}
			node := []netip.Addr{netip.MustParseAddr("172.30.0.11")}
			cluster := []netip.Addr{netip.MustParseAddr("10.96.0.10")}
			events := newRecorder("node1")
			r := podDNSConfigurer{dns.NewConfigurer(events, events.node, toNetIPs(node), toNetIPs(cluster), "cluster.local",
				write(tt.host)), write(tt.resolved), cluster, node, tt.nodeIsHost, nil}
			config, err := r.GetPodDNS(t.Context(), &v1.Pod{Spec: tt.pod})
			if got := strings.Join(config.GetServers(), " "); err != nil || got != tt.want {
				t.Errorf("got %q, %v; want %q", got, err, tt.want)
			}
		})
	}
}

func TestPodsDoNotInheritAnUnsafeSearchDomain(t *testing.T) {
	file := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, []byte("nameserver 192.0.2.1\nsearch home.arpa example.com\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	cluster := []netip.Addr{netip.MustParseAddr("10.96.0.10")}
	events := newRecorder("node1")
	r := podDNSConfigurer{
		upstream:       dns.NewConfigurer(events, events.node, nil, toNetIPs(cluster), "cluster.local", file),
		clusterDNS:     cluster,
		isUnsafeDomain: func(domain string) bool { return domain == "home.arpa" },
	}

	for want, requested := range map[string][]string{
		"shop.svc.cluster.local svc.cluster.local cluster.local example.com":           nil,
		"shop.svc.cluster.local svc.cluster.local cluster.local home.arpa example.com": {"home.arpa"},
	} {
		pod := &v1.Pod{Spec: v1.PodSpec{DNSPolicy: v1.DNSClusterFirst, DNSConfig: &v1.PodDNSConfig{Searches: requested}}}
		pod.Namespace = "shop"
		config, err := r.GetPodDNS(t.Context(), pod)
		if got := strings.Join(config.GetSearches(), " "); err != nil || got != want {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
}
