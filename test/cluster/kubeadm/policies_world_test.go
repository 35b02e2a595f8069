//go:build linux

package kubeadm

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/verify/probe"
	"minato/internal/sys/netns"
)

// policyCluster runs testdata/explain.yaml and enforces NetworkPolicies.
type policyCluster struct {
	*Cluster
	api        kubernetes.Interface
	kubeconfig string // for this process
	pods       []corev1.Pod
	services   []corev1.Service
	networks   map[string]netns.NS // by the value of --from
}

func startPolicyCluster(t *testing.T, layout Layout) *policyCluster {
	c := NewWith(t, layout)
	config := c.REST(t)
	p := &policyCluster{Cluster: c, api: kubernetes.NewForConfigOrDie(config),
		networks: map[string]netns.NS{c.Outside.Addr: c.Outside.NS}}
	p.kubeconfig = c.write(t, "relayed.kubeconfig", strings.Replace(readFile(t, c.Kubeconfig("admin")),
		`"https://`+c.Control.Addr+`:6443"`, fmt.Sprintf("%q, tls-server-name: %s", config.Host, config.ServerName), 1))
	c.Kubectl(t, "apply", "--filename=testdata/explain.yaml")
	c.awaitPods(t, time.Time{})
	c.EnforcePolicies(t) // after the pods have started, so that its first rules know them all
	byAddr := map[string]netns.NS{}
	for _, n := range c.Nodes {
		n.Run(t, "sysctl", "-qw", "net.ipv4.icmp_ratemask=0") // refusals are faster than timeouts
		p.networks["node/"+n.Name], byAddr[n.Addr] = n.NS, n.NS
		maps.Copy(byAddr, podNetworks(t, n))
	}
	for _, namespace := range []string{"red", "plain"} {
		pods, podsErr := p.api.CoreV1().Pods(namespace).List(t.Context(), metav1.ListOptions{})
		services, err := p.api.CoreV1().Services(namespace).List(t.Context(), metav1.ListOptions{})
		if podsErr != nil || err != nil {
			t.Fatal(podsErr, err)
		}
		p.pods, p.services = append(p.pods, pods.Items...), append(p.services, services.Items...)
	}
	serveOwnAddress(t, c.Outside.NS, c.Outside.Addr)
	for _, pod := range p.pods {
		network, ok := byAddr[pod.Status.PodIP]
		if !ok {
			t.Fatalf("no network namespace has the address of pod %s", pod.Name)
		}
		p.networks["pod/"+pod.Namespace+"/"+pod.Name] = network
		serveOwnAddress(t, network, pod.Status.PodIP)
		for _, n := range c.Nodes { // kube-proxy names each endpoint in a comment
			if pod.Name != "a2" || pod.Namespace != "plain" { // the only one without a Service
				n.Eventually(t, "sh", "-c", "iptables-save -t nat | grep -qF -- '-> "+pod.Status.PodIP+":808'")
			}
		}
	}
	return p
}

// podNetworks returns the network namespaces of a node's pods, by their addresses.
func podNetworks(t *testing.T, n *Machine) map[string]netns.NS {
	t.Helper()
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root/run/netns/cni-*", n.pid))
	all := map[string]netns.NS{}
	for _, file := range files {
		err := netns.FromPath(file).Do(func() error {
			addrs, err := netns.HostAddrs()
			for _, a := range addrs {
				all[a.String()] = netns.FromPath(file)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return all
}

// serveOwnAddress answers at the ports 8080 and 8081, over TCP and UDP, with the address and the port.
func serveOwnAddress(t *testing.T, network netns.NS, addr string) {
	t.Helper()
	for _, own := range []string{addr + ":8080", addr + ":8081"} {
		tcp, tcpErr := network.Listen(t.Context(), "tcp", own)
		udp, err := network.ListenPacket(t.Context(), "udp", own)
		if tcpErr != nil || err != nil {
			t.Fatal(tcpErr, err)
		}
		t.Cleanup(func() { tcp.Close(); udp.Close() })
		go func() {
			for c, err := tcp.Accept(); err == nil; c, err = tcp.Accept() {
				io.WriteString(c, own)
				c.Close()
			}
		}()
		go func() {
			query := make([]byte, 1)
			for _, peer, err := udp.ReadFrom(query); err == nil; _, peer, err = udp.ReadFrom(query) {
				udp.WriteTo([]byte(own), peer)
			}
		}()
	}
}

// tries is the number of connections for one question. They miss one of two backends once in a billion questions.
const tries = 30

// connect returns the backends that answer a client, in order.
func (p *policyCluster) connect(ctx context.Context, q explain.Query, timeout time.Duration) []string {
	from := p.networks[q.From]
	host, port, _ := net.SplitHostPort(q.To)
	if _, err := netip.ParseAddr(host); err != nil {
		query := probe.Probe{Kind: probe.KindRecords, Network: "udp", Address: p.layout.dns() + ":53", Name: host + ".",
			Type: dns.TypeA}
		seen := probe.Observe(ctx, from.DialContext, slices.Repeat([]probe.Probe{query}, tries), timeout)
		i := slices.IndexFunc(seen, func(o probe.Observation) bool { return len(o.Answers) > 0 })
		if i < 0 {
			return nil
		}
		host = seen[i].Answers[0]
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answers := make([]string, tries)
	var running sync.WaitGroup
	for i := range answers {
		running.Go(func() {
			c, err := from.DialContext(ctx, q.Protocol, net.JoinHostPort(host, port))
			if err != nil {
				return
			}
			defer c.Close()
			defer context.AfterFunc(ctx, func() { c.SetDeadline(time.Now()) })()
			if q.Protocol == "udp" {
				c.Write([]byte("?"))
			}
			answer := make([]byte, 64)
			n, _ := c.Read(answer)
			answers[i] = string(answer[:n])
		})
	}
	running.Wait()
	slices.Sort(answers)
	return slices.DeleteFunc(slices.Compact(answers), func(s string) bool { return s == "" })
}

// forgetUDP deletes the UDP flows of a node. A new client with the port of an old one would pass as established.
func forgetUDP(t *testing.T, n *Machine) {
	t.Helper()
	var udp netlink.ConntrackFilter
	if err := udp.AddProtocol(unix.IPPROTO_UDP); err != nil {
		t.Fatal(err)
	}
	err := n.NS.Do(func() error {
		_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, &udp)
		return err
	})
	if err != nil {
		t.Fatalf("delete the UDP flows of %s: %v", n.Name, err)
	}
}
